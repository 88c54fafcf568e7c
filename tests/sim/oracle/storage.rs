//! Checks the disks during the run: what would each host find there after a power loss?
//!
//! A waiting or kept message is always on a disk, and no host deletes its only copy unless it
//! cannot read it. 30 seconds after a fault it is on two disks in two zones, also if one host stays
//! away. Mail for a working server is delivered: also from a full disk, by one of two hosts, and
//! after `spool.isolation_wait` by an isolated host. Only a reverted or unreadable disk raises the
//! alarm for lost data.
//!
//! A zone is not destroyed within those 30 seconds if some mail is only there, and a sector does
//! not fail on a host that has the only text of a message.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_spool::{DurableEntry, EntryId};

use super::absence::{absence, check_failed_disks, isolated_since};
use super::mail::{MAIL, Mail, Recipient, last_line, number_with};
use super::{Excuse, REPAIR, REPORT, kept, orders};
use crate::history::{self, Situation, now};
use crate::host::{HOSTS, Host, names};
use crate::injected::{self, Effect, Injected};
use crate::settings::SETTINGS;

/// Each check recovers all spools that have changed, which is too costly for every tick.
pub(super) const CHECK_EVERY: Duration = Duration::from_secs(2);

/// The entries of one message, with the hosts that have them.
pub(super) type Entries = Vec<(&'static Host, DurableEntry)>;

pub(crate) async fn watch_disks() {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        check_disks();
        check_failed_disks();
    }
}

/// Check all waiting and kept messages. Call this also just before and after a disk is replaced.
pub(crate) fn check_disks() {
    let (mut all, working) = (read_disks(), working_hosts());
    for (_, entry) in all.values().flatten() {
        entry.requeued_from.iter().for_each(|original| kept::found_successor(entry.id, original));
    }
    let is_on_a_disk = |mail: &Mail, recipient: Option<usize>| {
        let mut entries = all.get(&mail.id).into_iter().flatten();
        entries
            .any(|(_, entry)| recipient.is_none_or(|at| entry.is_waiting[at] || entry.is_kept[at]))
    };
    kept::follow_successors(&mut MAIL.lock(), is_on_a_disk);
    for mail in MAIL.lock().iter_mut() {
        let (mut entries, needed) = (all.remove(&mail.id).unwrap_or_default(), mail.needed());
        mail.add_hosts(&hosts_of(&entries));
        if needed.is_empty() {
            continue;
        }
        let waiting = mail.waiting();
        let has =
            |it: &DurableEntry, at| it.is_waiting[at] || it.is_kept[at] && !waiting.contains(&at);
        entries.retain(|(_, entry)| needed.iter().all(|at| has(entry, *at)));
        check_kept(mail, hosts_of(&entries));
        if mail.awaits_repair() {
            continue;
        }
        check_progress(mail, &entries, &working);
        entries.retain(|(host, _)| working.contains(host));
        if !entries.is_empty() {
            check_repaired(mail, &entries, &working);
            orders::check_hold(mail, &entries);
        }
    }
}

/// The last lines of the waiting and kept messages on a host; none if one of them is on no other disk.
pub(crate) fn copied_texts(host: &Host) -> Vec<String> {
    check_disks();
    let all = MAIL.lock();
    // Mail on its way into the quarantine is on no other disk, and may share a sector with a text.
    let is_arriving = |mail: &Mail| {
        let is_unstored = mail.is_quarantined && mail.acknowledged.is_none();
        is_unstored && mail.accepted_by == host && mail.submitted + REPAIR >= now()
    };
    if all.iter().any(is_arriving) {
        return Vec::new();
    }
    let here = all.iter().filter(|mail| !mail.needed().is_empty() && mail.disks.contains(&host));
    let line = |mail: &Mail| (mail.disks.len() > 1).then(|| last_line(mail.root));
    here.map(line).collect::<Option<_>>().unwrap_or_default()
}

/// Whether the fleet has promised to survive the loss of a zone now: all mail is outside it, or no
/// fault has kept it from getting there.
pub(crate) fn must_survive(zone: &[&Host]) -> bool {
    check_disks();
    let is_safe = |mail: &Mail| {
        mail.needed().is_empty() || mail.disks.iter().any(|host| !zone.contains(host))
    };
    injected::recent(REPAIR).next().is_none() || MAIL.lock().iter().all(is_safe)
}

pub(super) fn read_disks() -> BTreeMap<EntryId, Entries> {
    let mut all = BTreeMap::<_, Entries>::new();
    for host in HOSTS.iter() {
        for entry in host.durable_entries() {
            all.entry(entry.id).or_default().push((host, entry));
        }
    }
    all
}

fn hosts_of(entries: &Entries) -> Vec<&'static Host> {
    entries.iter().map(|(host, _)| *host).collect()
}

/// The hosts that have had the time to repair everything: all, or all but one that is gone, or
/// none.
pub(super) fn working_hosts() -> Vec<&'static Host> {
    let matters = |fault: &Injected| fault.affects(fault.host);
    let Some(Injected { host, .. }) = injected::recent(REPAIR).find(matters) else {
        return HOSTS.iter().collect();
    };
    let time = SETTINGS.lost_after + REPAIR;
    let downtime = injected::recent(Duration::ZERO).find(Injected::is_downtime);
    let down_since = failed_since(host).or(downtime.map(|fault| fault.from));
    let gone_since = down_since.or_else(|| isolated_since(host));
    // A host that returns while another one is away waits for spool.isolation_wait.
    let was_away =
        |since| host.others().iter().any(|other| absence(other, since..=now()).is_some());
    let is_gone = gone_since.is_some_and(|since| since + time <= now() && !was_away(since));
    let is_alone = injected::recent(time).filter(matters).all(|fault| fault.host == host);
    if is_gone && is_alone { host.others() } else { Vec::new() }
}

/// When a host first went down with a spool that still cannot be written. It stays away from then
/// on, however often it is started.
fn failed_since(host: &Host) -> Option<Duration> {
    let mut lasting = injected::recent(Duration::ZERO).filter(|fault| fault.host == host);
    let failure = lasting.find(|fault| fault.effect == Effect::WritesFail)?;
    let mut later = injected::during(failure.from..=now());
    Some(later.find(|fault| fault.host == host && fault.is_downtime())?.from)
}

/// A message is always on a disk, and no host gives up its second one.
fn check_kept(mail: &mut Mail, disks: Vec<&'static Host>) {
    let mut before = std::mem::replace(&mut mail.disks, disks);
    if before == mail.disks {
        return;
    }
    mail.note(format!("it is on the disks of {}", names(&mail.disks)));
    let is_erasure = |fault: &Injected| matches!(fault.effect, Effect::Erased(_));
    let erasure = injected::recent(Duration::ZERO).filter(is_erasure).last();
    before.retain(|host| erasure.is_none_or(|fault| fault.host != *host));
    let is_unreadable = |fault: Injected| {
        let is_current = fault.effect == Effect::BadSector || fault.until + REPAIR >= now();
        let has_left = before.contains(&fault.host) && !mail.disks.contains(&fault.host);
        fault.rejects_reads() && is_current && has_left
    };
    match (mail.disks.len(), erasure) {
        (1.., _) if injected::during(Duration::ZERO..=now()).any(is_unreadable) => {
            history::reach(Situation::GivenUpUnread);
            (mail.has_copy, mail.given_up) = (false, Some(now()));
        }
        (0, Some(fault)) if before.is_empty() && !mail.has_copy => {
            Excuse::OnlyDiskErased.grant(mail.number, fault);
            mail.is_destroyed = true;
        }
        (0, _) => mail.fail("it is lost: no disk has it"),
        (1, Some(fault)) if mail.hosts.contains(&fault.host) => mail.has_copy = false,
        (1, None) if mail.has_copy && before.len() > 1 => check_deleted_copy(mail, &before),
        _ => {}
    }
}

/// A message that was on the disks of the hosts `before` is only on one of them now.
fn check_deleted_copy(mail: &mut Mail, before: &[&Host]) {
    let is_drain = |fault: &Injected| fault.effect == Effect::Draining;
    let drain = injected::recent(CHECK_EVERY).find(|it| is_drain(it) && before.contains(&it.host));
    let mut others = HOSTS
        .iter()
        .filter(|host| drain.is_some_and(|it| it.host != *host) && *host != mail.disks[0]);
    if let Some(drain) = drain.filter(|_| others.all(|host| absence(host, now()..=now()).is_some()))
    {
        Excuse::LastHolderDrained.grant(mail.number, drain);
        mail.has_copy = false;
    } else {
        mail.fail("its only copy is deleted");
    }
}

/// Two of the working hosts have a message, in two zones if they are in two.
fn check_repaired(mail: &mut Mail, entries: &Entries, working: &[&Host]) {
    let spans_zones = |hosts: &[&Host]| hosts.iter().any(|host| !host.shares_zone(hosts[0]));
    if working.len() < 2 {
        return;
    } else if entries.len() < 2 {
        mail.fail("it has no copy, although a host could store one");
    } else if spans_zones(working) && !spans_zones(&hosts_of(entries)) {
        mail.fail("it is in one zone, although another could store a copy");
    }
    mail.has_copy = true;
}

/// Mail for a server that has never misbehaved is delivered as soon as a host may do so.
fn check_progress(mail: &Mail, entries: &Entries, working: &[&Host]) {
    let Some(free) = orders::free_since(mail) else { return };
    let limits = SETTINGS.limits();
    let retry = SETTINGS.retry_max.max(limits.probe_pause_max) + limits.final_reply_timeout;
    // After a lost reply, the next attempt may come later than `retry`.
    let waiting = mail.waiting().into_iter().map(|at| &mail.recipients[at]);
    // A rejection is recorded with the bounce, which waits for the servers of the other recipients.
    let is_awaited = |to: &Recipient| {
        let has_ended = to.outcomes().any(|outcome| outcome.at + REPORT < now());
        !to.is_rejected && !has_ended && to.server.reliable_since() != Some(Duration::ZERO)
    };
    let bounce_waits = mail.recipients.iter().any(is_awaited);
    let is_due = |to: &&Recipient| to.deliveries.is_empty() && !(to.is_rejected && bounce_waits);
    for to in waiting.filter(is_due) {
        // The time for which a host is down does not count for the age of its mail.
        let age_max = SETTINGS.lifetime + retry;
        if free + age_max < now() && injected::recent(age_max).next().is_none() {
            mail.fail("it still waits after queue.lifetime");
        }
        let Some(since) = to.server.reliable_since() else { continue };
        let is_undisturbed = since.is_zero() && injected::during(since..=now()).next().is_none();
        if since.max(free) + if is_undisturbed { REPORT } else { retry } > now() {
            continue;
        }
        if working.len() == HOSTS.len() && injected::recent(REPAIR + retry).next().is_none() {
            mail.fail("it is not delivered, although its server and all hosts work");
        }
        let faults = injected::recent(REPAIR + retry);
        let is_full =
            |host| faults.clone().all(|it| it.host == host && it.effect == Effect::DiskFull);
        // Without a quorum, a host must not take a rejection as final if the mailbox may have moved.
        let needs_quorum = to.is_rejected && to.server.has_second_route();
        // A host with a full disk does not vote, so a quorum takes at least two others.
        let can_proceed = !needs_quorum || HOSTS.len() > 2;
        if can_proceed && faults.clone().next().is_some_and(|first| is_full(first.host)) {
            mail.fail("it is not delivered, although only one disk is full");
        }
        if needs_quorum {
            continue;
        }
        // One of two hosts needs no quorum.
        let spares_owner = |fault: Injected| fault.host != mail.accepted_by && fault.is_downtime();
        let is_owner = entries.iter().any(|(host, it)| *host == mail.accepted_by && it.is_owned);
        if HOSTS.len() == 2 && is_owner && faults.clone().all(spares_owner) {
            mail.fail("it is not delivered while the other one of two hosts is down");
        }
        let wait = SETTINGS.isolation_wait + retry;
        for (host, _) in entries.iter().filter(|(_, entry)| entry.is_owned) {
            let is_cut = |fault: Injected| fault.peer().is_some_and(|ip| Host::at(ip).is_some());
            if isolated_since(host).is_some_and(|since| since + wait <= now())
                && injected::recent(wait).filter(|fault| fault.host == *host).all(is_cut)
            {
                mail.fail("an isolated host withholds it after spool.isolation_wait");
            }
        }
    }
}

/// Fail with the history of the oldest message that is still on a disk.
pub(crate) fn fail_stuck(why: impl Display) -> ! {
    check_disks();
    let oldest = read_disks().pop_first().map(|(id, entries)| {
        for (host, entry) in entries {
            history::note(Some(number_with(id)), format!("{} still has {entry:?}", host.name));
        }
        number_with(id)
    });
    history::fail(oldest, why)
}

/// No host reports that its disk has lost data, unless a disk was reverted or could not be read.
pub(super) fn check_alarms() {
    let is_cause = |fault: Injected| {
        matches!(fault.effect, Effect::Erased(snapshot) if !snapshot.is_zero())
            || fault.rejects_reads()
    };
    if METRICS.disk_rollbacks_total.get() > 0
        && !injected::during(Duration::ZERO..=now()).any(is_cause)
    {
        history::fail(None, "a host reports a rollback of its disk without a cause");
    }
}
