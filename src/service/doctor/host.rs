//! The checks that a host runs on its own disk, clock, certificates, filters and configuration.

use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_base::system::clock::{moment, wall_time};
use mxfleet_cluster::UnixTime;
use mxfleet_cluster::duration::days;
use tokio::time::timeout;

use super::port::Ports;
use super::{CHECK_TIMEOUT, Examination, Parts, in_time, outbound};
use crate::health::Severity::Degraded;
use crate::health::local::RESOLVER;
use crate::health::{Check, NetworkPath, Problem};

/// The clock skew above which a problem is reported. The thresholds in this file match the alerts.
const SKEW_MAX: Duration = Duration::from_secs(5);
const CERTIFICATE_NOTICE: Duration = days(21);
/// The free space for mail below which a problem is reported, as a multiple of
/// `disk_reserve_bytes`.
const ROOM_MIN: u64 = 3;

/// Runs all checks of this host concurrently.
pub(super) fn examine(parts: &Parts) -> BoxFuture<'_, Examination> {
    Box::pin(async move {
        let local = parts.health.local();
        let (disk, filters, files, lists, mut found) = tokio::join!(
            in_time(Check::Disk, "a write to the disk", local.test_disk()),
            in_time(Check::Filter, "the test of the filters", local.test_filters(true)),
            in_time(Check::Configuration, "reading the configuration", local.test_files()),
            in_time(
                Check::Filter,
                "the test of the DNS lists",
                local.parts.filters.failing_lists()
            ),
            with_resolver(parts),
        );
        let mut problems = parts.health.own().problems;
        let late =
            [disk.err(), filters.err(), files.err(), lists.clone().err()].into_iter().flatten();
        let list = |why| {
            Degraded.of(
                Check::Filter,
                why,
                "Check the terms of the list; most refuse public resolvers.",
            )
        };
        let others: Vec<_> = late
            .chain(found.problems.extract_if(.., |problem| problem.check == Check::Resolver))
            .filter(|new| problems.iter().all(|known| known.check != new.check))
            .collect();
        problems.extend(others);
        problems.extend(lists.unwrap_or_default().into_iter().map(list));
        problems.extend(quick_checks(parts));
        found.problems.extend(problems);
        found.problems.sort();
        found.paths = NetworkPath::all(&local.parts.cluster);
        found
    })
}

/// Runs the checks that need no waiting, and omits problems that the host's health already reports.
pub(super) fn quick_checks(parts: &Parts) -> Vec<Problem> {
    let known = parts.health.own().problems;
    let is_new = |new: &Problem| known.iter().all(|known| known.check != new.check);
    let found = room(parts).into_iter().chain(ports(parts)).filter(is_new);
    found.chain(certificates(parts)).chain(clock(parts)).collect()
}

/// Runs the checks that need DNS. If no name server answers, only that is reported, because their
/// results would mislead.
async fn with_resolver(parts: &Parts) -> Examination {
    let responds = timeout(CHECK_TIMEOUT, parts.health.local().parts.dns.responds());
    match tokio::join!(responds, outbound::examine(parts)) {
        (Ok(true), found) => found,
        (Ok(false) | Err(_), _) => Examination {
            problems: vec![Degraded.of(Check::Resolver, "no name server answers", RESOLVER)],
            omissions: vec!["addresses and routes, which need the resolver".to_owned()],
            ..Examination::default()
        },
    }
}

fn ports(parts: &Parts) -> Option<Problem> {
    let cause = "senders cannot find this host: it has no address, and does not listen on port 25";
    let remedy = "Add port 25 to `[smtp] listen`. Behind a load balancer or NAT, state the public \
                  address with `mxfleet host set NAME --address ADDRESS`.";
    Ports::own(parts)?.addresses.is_empty().then(|| Degraded.of(Check::Port, cause, remedy))
}

fn room(parts: &Parts) -> Option<Problem> {
    let room_bytes = parts.health.local().parts.spool.room_bytes();
    let cause = format!("the disk has room for only {} MiB of mail", room_bytes >> 20);
    let remedy = "Free space in node.data_dir, or enlarge its file system.";
    (room_bytes < parts.reserve_bytes.saturating_mul(ROOM_MIN))
        .then(|| Degraded.of(Check::Disk, cause, remedy))
}

fn clock(parts: &Parts) -> Option<Problem> {
    let now = wall_time();
    let agreed = parts.mailer.cluster.clock(now).agreed().time();
    let (skew, side) = (now.abs_diff(agreed), if now > agreed { "ahead of" } else { "behind" });
    let cause = format!("the clock is {} seconds {side} the other hosts", skew.as_secs());
    let remedy = "Let the host follow a time server: `timedatectl set-ntp true`.";
    (skew > SKEW_MAX).then(|| Degraded.of(Check::Clock, cause, remedy))
}

fn certificates(parts: &Parts) -> Vec<Problem> {
    let cluster = &parts.mailer.cluster;
    let now = cluster.clock(wall_time()).agreed().time();
    let expiring = |what: &str, ends_at: Option<UnixTime>, remedy: &str| {
        let ends_at = ends_at.filter(|ends_at| *ends_at - now < CERTIFICATE_NOTICE)?;
        let verb = if ends_at > now { "expires" } else { "expired" };
        Some(Degraded.of(Check::Tls, format!("{what} {verb} on {}", moment(ends_at)), remedy))
    };
    let smtp = parts.tls.first_end().map(|ends| UnixTime::from_secs(ends.max(0).unsigned_abs()));
    let own = cluster.gauges().ok().and_then(|gauges| gauges.certificate_ends_at);
    let renew = "Renew its file. For that of an MX name, see `mxfleet name cert list`.";
    let missing = (!parts.tls.is_ready()).then(|| {
        let remedy = "Add `[[smtp.certificates]]` to the configuration, or get certificates for \
                      the MX names by ACME.";
        Degraded.of(Check::Tls, "STARTTLS is not offered, because there is no certificate", remedy)
    });
    let all = [
        missing,
        expiring("a certificate for SMTP", smtp, renew),
        expiring("the certificate for the cluster", own, "Follow the runbook CertificateExpiring."),
    ];
    all.into_iter().flatten().collect()
}
