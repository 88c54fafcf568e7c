//! The checks that a host runs on its own disk, clock, certificates, filters, configuration and
//! workers.

use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_base::share::{Party, Resource, limited};
use mxfleet_base::system::clock::{format_time, wall_time};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;
use mxfleet_util::workers::times_without_progress;
use tokio::time::timeout;

use super::port::Ports;
use super::{CHECK_TIMEOUT, Examination, Parts, outbound, with_check_timeout};
use crate::health::Severity::Degraded;
use crate::health::local::RESOLVER_REMEDY;
use crate::health::{Check, NetworkPath, Problem};

/// The clock skew above which a problem is reported. The thresholds in this file match the alerts.
const SKEW_MAX: Duration = Duration::from_secs(5);
/// A certificate for 45 days is renewed when 15 are left.
const CERTIFICATE_EXPIRY_WARNING: Duration = days(10);
/// The free space for mail below which a problem is reported, as a multiple of
/// `disk_reserve_bytes`.
const FREE_SPACE_FACTOR_MIN: u64 = 3;

/// Runs all checks of this host concurrently.
pub(super) fn examine(parts: &Parts) -> BoxFuture<'_, Examination> {
    Box::pin(async move {
        let local = parts.health.local();
        let (disk, filters, files, lists, mut found) = tokio::join!(
            with_check_timeout(Check::Disk, "a write to the disk", local.test_disk()),
            with_check_timeout(Check::Filter, "the test of the filters", local.test_filters(true)),
            with_check_timeout(
                Check::Configuration,
                "reading the configuration",
                local.test_files()
            ),
            with_check_timeout(
                Check::Filter,
                "the test of the DNS lists",
                local.filters.failing_lists()
            ),
            dns_checks(parts),
        );
        let mut problems = parts.health.own_health().problems;
        let late =
            [disk.err(), filters.err(), files.err(), lists.clone().err()].into_iter().flatten();
        let list = |why| {
            Degraded.problem(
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
        let state = parts.host.cluster.view();
        let describe = |(resource, party): (Resource, Party)| {
            format!("{} ({})", party.name(&state), resource.as_str())
        };
        found.shares = limited::recent().into_iter().map(describe).collect();
        found.paths = NetworkPath::all(&parts.host.cluster);
        found
    })
}

/// Runs the checks that need no waiting, and omits problems that the host's health already reports.
pub(super) fn quick_checks(parts: &Parts) -> Vec<Problem> {
    let known = parts.health.own_health().problems;
    let is_new = |new: &Problem| known.iter().all(|known| known.check != new.check);
    let found = check_disk_space(parts).into_iter().chain(check_smtp_address(parts)).filter(is_new);
    found
        .chain(check_certificates(parts))
        .chain(check_clock(parts))
        .chain(check_workers(parts))
        .collect()
}

fn check_workers(parts: &Parts) -> impl Iterator<Item = Problem> {
    let timeout = parts.host.limits.worker_stall_timeout;
    let stalled = times_without_progress().into_iter().filter(move |(_, time)| *time >= timeout);
    stalled.map(|(name, time)| {
        let cause =
            format!("the worker {name} has made no progress for {} seconds", time.as_secs());
        Degraded.problem(Check::Cluster, cause, "Follow the runbook MxfleetNodeDown.")
    })
}

/// Runs the checks that need DNS. If no name server answers, only that is reported, because their
/// results would mislead.
async fn dns_checks(parts: &Parts) -> Examination {
    let responds = timeout(CHECK_TIMEOUT, parts.host.dns.is_responsive());
    match tokio::join!(responds, outbound::examine(parts)) {
        (Ok(true), found) => found,
        (Ok(false) | Err(_), _) => Examination {
            problems: vec![Degraded.problem(
                Check::Resolver,
                "no name server answers",
                RESOLVER_REMEDY,
            )],
            omissions: vec!["addresses and routes, which need the resolver".to_owned()],
            ..Examination::default()
        },
    }
}

fn check_smtp_address(parts: &Parts) -> Option<Problem> {
    let cause = "senders cannot find this host: it has no address, and does not listen on port 25";
    let remedy = "Add port 25 to `[smtp] listen`. Behind a load balancer or NAT, state the public \
                  address with `mxfleet host set NAME --address ADDRESS`.";
    Ports::own(parts)?.addresses.is_empty().then(|| Degraded.problem(Check::Port, cause, remedy))
}

fn check_disk_space(parts: &Parts) -> Option<Problem> {
    let room_bytes = parts.host.spool.room_bytes();
    let cause = format!("the disk has room for only {} MiB of mail", room_bytes >> 20);
    let remedy = "Free space in node.data_dir, or enlarge its file system.";
    (room_bytes < parts.host.limits.disk_reserve_bytes.saturating_mul(FREE_SPACE_FACTOR_MIN))
        .then(|| Degraded.problem(Check::Disk, cause, remedy))
}

fn check_clock(parts: &Parts) -> Option<Problem> {
    let now = wall_time();
    let agreed = parts.host.cluster.clock(now).agreed().time();
    let (skew, side) = (now.abs_diff(agreed), if now > agreed { "ahead of" } else { "behind" });
    let cause = format!("the clock is {} seconds {side} the other hosts", skew.as_secs());
    let remedy = "Let the host follow a time server: `timedatectl set-ntp true`.";
    (skew > SKEW_MAX).then(|| Degraded.problem(Check::Clock, cause, remedy))
}

fn check_certificates(parts: &Parts) -> Vec<Problem> {
    let cluster = &parts.host.cluster;
    let now = cluster.clock(wall_time()).agreed().time();
    let expiring = |what: &str, ends_at: Option<UnixTime>, remedy: &str| {
        let ends_at = ends_at.filter(|ends_at| *ends_at - now < CERTIFICATE_EXPIRY_WARNING)?;
        let verb = if ends_at > now { "expires" } else { "expired" };
        Some(Degraded.problem(
            Check::Tls,
            format!("{what} {verb} on {}", format_time(ends_at)),
            remedy,
        ))
    };
    let smtp =
        parts.tls.earliest_expiry().map(|ends| UnixTime::from_secs(ends.max(0).unsigned_abs()));
    let own = cluster.gauges().ok().and_then(|gauges| gauges.certificate_ends_at);
    let renew = "Renew its file. For that of an MX name, see `mxfleet name cert list`.";
    let missing = (!parts.tls.has_certificate()).then(|| {
        let remedy = "Add `[[smtp.certificates]]` to the configuration, or get certificates for \
                      the MX names by ACME.";
        Degraded.problem(
            Check::Tls,
            "the only certificate is self-signed, which senders that verify it refuse",
            remedy,
        )
    });
    let all = [
        missing,
        check_client_certificate(parts),
        expiring("a certificate for SMTP", smtp, renew),
        expiring("the certificate for the cluster", own, "Follow the runbook CertificateExpiring."),
    ];
    all.into_iter().flatten().collect()
}

fn check_client_certificate(parts: &Parts) -> Option<Problem> {
    if parts.tls.has_client_certificate() {
        return None;
    }
    let state = parts.host.cluster.view();
    let domain = state.domains().iter().find(|domain| domain.options.client_certificate)?;
    let cause = format!(
        "{} has --client-certificate, but no certificate of this host is valid for clients",
        domain.name
    );
    let remedy = "Add one with the key usage clientAuth to `[[smtp.certificates]]`. Those of \
                  Let's Encrypt lack it, so servers that verify the purpose refuse them.";
    Some(Degraded.problem(Check::Tls, cause, remedy))
}
