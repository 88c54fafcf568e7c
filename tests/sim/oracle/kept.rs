//! Mail that has failed or was quarantined can be delivered exactly once, until its time is over or
//! its eviction is recorded. What an operator has deleted never returns.
//!
//! `storage.rs` checks that such mail stays on two disks. A requeued message, the *successor*, is
//! checked like any other message.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mxfleet_base::telemetry::delivery_log::Status;
use mxfleet_spool::EntryId;

use super::absence::{absence, check_isolated_requeue};
use super::mail::{MAIL, Mail, Recipient, number_with, submitted};
use super::orders;
use super::storage::{CHECK_EVERY, read_disks};
use super::{Excuse, REPAIR, REPORT, RETRY};
use crate::history::{self, Situation, now, reach};
use crate::host::Host;
use crate::injected::{self, Effect, Injected};
use crate::settings::SETTINGS;

static IS_REQUEUING: AtomicBool = AtomicBool::new(false);

/// What has been done with the kept mail of one recipient.
#[derive(Default)]
pub(super) struct Kept {
    /// The numbers of the messages in which it was queued again.
    successors: Vec<usize>,
    /// Whether one of them is on a disk, or has had an outcome.
    has_successor: bool,
    /// Whether an operator has begun a command that may delete it.
    may_be_deleted: bool,
    /// Whether that was `forget`, which leaves no record.
    may_be_erased: bool,
    /// Which host has first confirmed a deletion, and when.
    deleted: Option<(&'static Host, Duration)>,
}

/// The faults are over, and the operator queues all kept mail again.
pub(crate) fn begin_requeuing() {
    history::note(None, "the operator queues the kept mail again");
    IS_REQUEUING.store(true, Ordering::Relaxed);
}

/// Whether the servers know all recipients of a message.
pub(crate) fn is_known(number: usize) -> bool {
    IS_REQUEUING.load(Ordering::Relaxed)
        || MAIL.lock()[number].root != number && !number.is_multiple_of(3)
}

/// A host replies `550` to a message.
pub(crate) fn filtered(number: usize) {
    MAIL.lock()[number].is_quarantined = true;
}

/// That message is in the quarantine.
pub(crate) fn quarantined(number: usize) {
    let mail = &mut MAIL.lock()[number];
    mail.note("has it in the quarantine");
    (mail.acknowledged, mail.disks) = (Some(now()), vec![mail.accepted_by]);
    reach(Situation::Quarantined);
}

/// A host or a disk has the message `id`, which was requeued for some recipients of `original`.
pub(super) fn found_successor(id: EntryId, (original, positions): &(String, Vec<u32>)) {
    if super::knows(id) {
        return;
    }
    let parent = number_with(original.parse().unwrap());
    let of_parent = |mail: &Mail| {
        let addresses = positions.iter().map(|at| mail.recipients[*at as usize].address.clone());
        (mail.root, mail.accepted_by, Vec::from_iter(addresses))
    };
    let (root, host, addresses) = of_parent(&MAIL.lock()[parent]);
    let number = submitted(host, id, &addresses);
    let all = &mut *MAIL.lock();
    all[parent].note(format!("its successor is #{number}"));
    // It may have been on a disk since the last check.
    (all[number].root, all[number].submitted) = (root, now().saturating_sub(CHECK_EVERY));
    all[number].hosts.clear();
    let is_erased =
        positions.iter().any(|at| all[parent].recipients[*at as usize].kept.may_be_erased);
    all[number].recipients.iter_mut().for_each(|to| to.kept.may_be_erased = is_erased);
    positions
        .iter()
        .for_each(|at| all[parent].recipients[*at as usize].kept.successors.push(number));
}

/// A host has stored a successor of `original`, and answers for it from now on.
pub(crate) fn requeued(host: &'static Host, number: usize, original: EntryId) {
    let original = number_with(original);
    check_isolated_requeue(&MAIL.lock()[original], host);
    let disks = read_disks();
    let mail = &mut MAIL.lock()[number];
    let entries = disks.get(&mail.id).into_iter().flatten();
    mail.disks = entries.map(|(host, _)| *host).collect();
    mail.add_hosts(&mail.disks.clone());
    if !mail.disks.contains(&host) {
        mail.fail("its original is released before it is on stable storage");
    }
    reach(if host == mail.accepted_by {
        Situation::Requeued
    } else {
        Situation::RequeuedByAnotherHost
    });
    (mail.accepted_by, mail.acknowledged, mail.has_copy) =
        (host, Some(now()), mail.disks.len() > 1);
}

/// Note which successors exist. After a crash, one of them may be all that is left of its original.
pub(super) fn follow_successors(all: &mut [Mail], has: impl Fn(&Mail, Option<usize>) -> bool) {
    for parent in 0..all.len() {
        for at in 0..all[parent].recipients.len() {
            let mut successors = all[parent].recipients[at].kept.successors.clone();
            successors.retain(|number| is_sent_on(&all[*number]) || has(&all[*number], None));
            all[parent].recipients[at].kept.has_successor = false;
            let was_owed = is_owed(&all[parent], &all[parent].recipients[at]);
            all[parent].recipients[at].kept.has_successor = !successors.is_empty();
            if let [only] = successors[..]
                && was_owed
                && all[only].acknowledged.is_none()
                && !has(&all[parent], Some(at))
            {
                all[only].acknowledged = Some(now());
            }
        }
    }
}

fn is_sent_on(successor: &Mail) -> bool {
    let has_outcome = |to: &Recipient| to.outcomes().next().is_some();
    successor.acknowledged.is_some() || successor.recipients.iter().any(has_outcome)
}

/// An operator begins to delete a kept message, or to forget its sender.
pub(crate) fn discarding(id: EntryId, is_forgotten: bool) {
    let (number, all) = (number_with(id), &mut *MAIL.lock());
    let root = all[number].root;
    all[number].note(if is_forgotten { "forgets its sender" } else { "deletes it" });
    for mail in all.iter_mut().filter(|it| it.number == number || is_forgotten && it.root == root) {
        for Recipient { kept, .. } in &mut mail.recipients {
            (kept.may_be_deleted, kept.may_be_erased) = (true, kept.may_be_erased || is_forgotten);
        }
    }
}

/// That command has succeeded for a recipient, without a warning.
pub(crate) fn discarded(host: &'static Host, id: EntryId, address: &str) {
    let (number, all) = (number_with(id), &mut *MAIL.lock());
    let at = all[number].position(address);
    all[number].note(format!("confirms the deletion for {address}"));
    all[number].recipients[at].kept.deleted.get_or_insert((host, now()));
    reach(Situation::Discarded);
}

/// Whether a host may log that it has deleted a kept message, with this `text`.
pub(super) fn may_discard(recipient: &Recipient, text: &str) -> bool {
    if text.starts_with("evicted") {
        reach(Situation::Evicted);
        return SETTINGS.evicts;
    }
    recipient.kept.may_be_deleted
}

/// Since when a message is kept for a recipient, at the earliest.
pub(super) fn kept_since(mail: &Mail, recipient: &Recipient) -> Option<Duration> {
    let mut outcomes = recipient.outcomes();
    let failure = outcomes.find(|it| matches!(it.status, Status::Bounced | Status::Failed));
    mail.is_quarantined.then_some(mail.submitted).or(failure.map(|record| record.at))
}

/// Whether a message is kept for a recipient, and nothing has allowed the fleet to delete it.
pub(super) fn is_owed(mail: &Mail, recipient: &Recipient) -> bool {
    let Some(since) = kept_since(mail, recipient) else { return false };
    // The time of a failure is taken from the wall clock, but the age of a message is not.
    let is_skew = |fault: Injected| matches!(fault.effect, Effect::WrongClock(_));
    let since = if injected::during(since..=since).any(is_skew) { mail.submitted } else { since };
    now() + REPORT < since + SETTINGS.keep_failed
        && recipient.outcomes().all(|it| matches!(it.status, Status::Bounced | Status::Failed))
        && !recipient.kept.has_successor
        && !recipient.kept.may_be_erased
}

/// At the end of the run, a recipient was queued again once, unless its mail may be gone.
pub(super) fn check(all: &[Mail], mail: &Mail, recipient: &Recipient) {
    let successors = recipient.kept.successors.iter().map(|number| &all[*number]);
    let sent = Vec::from_iter(successors.filter(|successor| is_sent_on(successor)));
    let (at, address) = (mail.position(&recipient.address), &recipient.address);
    if sent.is_empty() && mail.needed().contains(&at) && is_owed(mail, recipient) {
        mail.fail(format!("kept mail cannot be delivered: {address}"));
    }
    for pair in sent.windows(2) {
        match unreported(mail, pair[0], pair[1]) {
            Some(fault) => Excuse::RequeueNotReported.grant(mail.number, fault),
            None => mail.fail(format!("kept mail is queued twice: {address}")),
        }
    }
    if let Some((host, since)) = recipient.kept.deleted
        && sent.iter().any(|successor| successor.submitted > since)
        && !orders::is_excused(mail, host, since)
    {
        mail.fail(format!("deleted mail has returned: {address}"));
    }
    if mail.is_quarantined && !recipient.deliveries.is_empty() {
        mail.fail(format!("mail in the quarantine is delivered without a release: {address}"));
    }
}

/// The fault that has kept the `first` requeue of a message from the host of the `second` one.
fn unreported(mail: &Mail, first: &Mail, second: &Mail) -> Option<Injected> {
    let is_obstacle = |fault: &Injected| mail.hosts.iter().any(|host| fault.affects(host));
    let began = first.submitted.saturating_sub(RETRY);
    let mut around = injected::during(began..=first.submitted + CHECK_EVERY + REPORT);
    let known = injected::done_at(first.submitted, REPAIR, is_obstacle);
    let erases = |fault: &Injected| {
        matches!(fault.effect, Effect::Erased(snapshot) if snapshot <= known) && is_obstacle(fault)
    };
    let period = began..=second.submitted + CHECK_EVERY;
    let is_erased = injected::during(period.clone()).any(|fault| erases(&fault));
    let had_two_owners = mail.hosts.iter().any(|host| absence(host, period.clone()).is_some());
    let is_interrupted = first.acknowledged.is_none_or(|at| at > first.submitted + CHECK_EVERY);
    let is_unknown = second.submitted <= known && (had_two_owners || is_interrupted);
    around.find(is_obstacle).filter(|_| is_erased || is_unknown)
}
