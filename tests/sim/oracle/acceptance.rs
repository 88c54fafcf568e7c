//! The reply to a sender: `250` means two disks in two zones, and anything less needs a fault.
//!
//! A message without a copy is counted if two hosts are in service, and never accepted under
//! `require`. Mail is not refused, and refused mail is not delivered.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mxfleet_base::telemetry::metrics::METRICS;

use super::absence::absence;
use super::mail::{MAIL, Mail};
use super::{Excuse, RECONNECT, REPAIR, RETRY};
use crate::history::{Situation, now, reach};
use crate::host::{HOSTS, Host, names};
use crate::injected::{self, Effect, Injected};
use crate::settings::SETTINGS;

/// A host may give up a copy after this number of other hosts have failed.
const HOLDERS_TRIED: usize = 2;

/// The messages that were acknowledged without a copy.
static WITHOUT_COPY: AtomicU64 = AtomicU64::new(0);

/// A host replies `250`. `lacks_copy`: whether it shows the message as one without a copy.
pub(crate) fn acknowledged(number: usize, lacks_copy: bool) {
    let mail = &mut MAIL.lock()[number];
    // The disk of the holder may have been erased since it confirmed the copy.
    let is_erasure = |fault: &Injected| {
        matches!(fault.effect, Effect::Erased(_)) && mail.hosts.contains(&fault.host)
    };
    let is_erased = injected::during(mail.submitted..=now()).any(|fault| is_erasure(&fault));
    let disks = mail.find_text();
    mail.acknowledged = Some(now());
    mail.note(format!("replies 250; it is on the disks of {}", names(&disks)));
    reach(Situation::Acknowledged);
    // A message is counted before the sync of its own disk has ended.
    let counted = METRICS.messages_accepted_without_copy_total.get();
    if !disks.contains(&mail.accepted_by) {
        mail.fail("it is acknowledged before it is on stable storage");
    } else if disks.len() > 1 && !lacks_copy || is_erased {
        mail.has_copy = !is_erased;
        if !is_erased {
            check_zones(mail, &disks);
        }
    } else if requires_copy(mail) {
        mail.fail("it is acknowledged without the copy that is required");
    } else if !may_be_alone(mail)
        && (!lacks_copy || counted <= WITHOUT_COPY.fetch_add(1, Ordering::Relaxed))
    {
        mail.fail("it is acknowledged without a copy, and not counted");
    } else if let Some(fault) = lack_of_holders(mail) {
        Excuse::NoHolder.grant(number, fault);
        reach(Situation::AcknowledgedWithoutCopy);
    } else {
        mail.fail("it is acknowledged without a copy, although a host could store one");
    }
    mail.disks = if mail.has_copy { disks } else { vec![mail.accepted_by] };
}

/// Whether a drain has left only one host in service. Such a fleet does not count missing copies.
fn may_be_alone(mail: &Mail) -> bool {
    let mut faults = injected::during(mail.submitted.saturating_sub(RETRY)..=now());
    HOSTS.len() == 2
        && faults.any(|fault| fault.effect == Effect::Draining && fault.host != mail.accepted_by)
}

/// The copy of a new message is in another zone, if there is one.
fn check_zones(mail: &Mail, disks: &[&Host]) {
    let is_elsewhere = |host: &&Host| !host.shares_zone(mail.accepted_by);
    if disks.iter().any(is_elsewhere) {
        return;
    }
    match obstacle_to(mail, HOSTS.iter().filter(is_elsewhere).collect()) {
        Some(fault) => Excuse::NoHolder.grant(mail.number, fault),
        None => mail.fail("it is acknowledged in one zone, although another could store a copy"),
    }
    reach(Situation::AcknowledgedInOneZone);
}

/// A host replies `451`.
pub(crate) fn refused(number: usize, reason: &str) {
    let mail = &mut MAIL.lock()[number];
    mail.refused = Some(now());
    mail.note(format!("replies 451: {reason}"));
    reach(Situation::NotAcknowledged);
    let is_own_disk = |fault: &Injected| {
        fault.host == mail.accepted_by
            && (fault.rejects_writes() || fault.effect == Effect::DiskStalled)
    };
    if let Some(fault) = faults_around(mail).find(is_own_disk) {
        Excuse::FailingDisk.grant(number, fault);
    } else if let Some(fault) = lack_of_holders(mail).filter(|_| requires_copy(mail)) {
        Excuse::NoHolder.grant(number, fault);
    } else {
        mail.fail("it is refused, although it could be stored");
    }
}

/// A message that was refused is not delivered, since its sender repeats it.
pub(super) fn check_refusal(mail: &Mail) {
    let deliveries = mail.recipients.iter().flat_map(|to| &to.deliveries);
    let Some((refused, delivered)) = mail.refused.zip(deliveries.map(|one| one.at).min()) else {
        return;
    };
    let host = mail.accepted_by;
    let known = injected::done_at(refused, RETRY, |fault| {
        fault.affects(host) || mail.hosts.contains(&fault.host)
    })
    .min(delivered);
    let end =
        injected::during(refused..=known).find(|fault| fault.host == host && fault.is_downtime());
    // Without a copy, a snapshot from before the refusal leaves no disk that knows of it.
    let erasure = injected::during(mail.submitted..=delivered).find(|fault| {
        matches!(fault.effect, Effect::Erased(at) if (mail.submitted..=refused).contains(&at))
            && fault.host == host
            && mail.hosts.iter().all(|one| *one == host)
    });
    match end.or(erasure).or_else(|| absence(host, mail.submitted..=known)) {
        Some(fault) => Excuse::RefusalNotRecorded.grant(mail.number, fault),
        None => mail.fail("it is delivered, although it was refused"),
    }
}

fn requires_copy(mail: &Mail) -> bool {
    SETTINGS.requires_copies || mail.recipients.iter().any(|to| to.server.requires_copies)
}

fn faults_around(mail: &Mail) -> impl Iterator<Item = Injected> {
    injected::during(mail.submitted.saturating_sub(REPAIR)..=now())
}

/// One of the faults that have kept a new message from its possible holders.
fn lack_of_holders(mail: &Mail) -> Option<Injected> {
    obstacle_to(mail, mail.accepted_by.others())
}

/// One of the faults that have kept a new message from `hosts`, or from as many as must be tried.
fn obstacle_to(mail: &Mail, hosts: Vec<&Host>) -> Option<Injected> {
    let (host, tried) = (mail.accepted_by, HOLDERS_TRIED.min(hosts.len()));
    let obstacle = |other: &Host| {
        let direct = faults_around(mail).find(|fault| fault.separates(host, other));
        direct.or_else(|| obstacle_to_joining(mail, other))
    };
    hosts.into_iter().filter_map(obstacle).nth(tried - 1)
}

/// The fault that has kept the replacement of a host from joining in time for a new message. It
/// needs the leader for that, which may be any other host.
fn obstacle_to_joining(mail: &Mail, host: &Host) -> Option<Injected> {
    if host.node().is_some_and(|node| node.joined + REPAIR < mail.submitted) {
        return None;
    }
    let replaces = |it: &Injected| it.host == host && it.is_departure();
    let start = injected::during(Duration::ZERO..=now()).filter(replaces).last()?.until;
    let hinders = |it: &Injected| host.others().iter().any(|other| it.separates(host, other));
    let due = injected::done_at(start, RECONNECT, hinders);
    faults_around(mail).find(|it| hinders(it) && it.from <= due && it.until >= start)
}
