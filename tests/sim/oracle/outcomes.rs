//! Each acknowledged recipient gets an outcome that is true, and that is recorded on a disk.
//!
//! Only mail that no host can deliver expires, and not early. A record that was synced counts even
//! if its disk is erased later, because trace logs are not simulated.

use std::time::Duration;

use mxfleet_base::system::queue_clock::DRIFT_MAX as SKEW_MAX;
use mxfleet_base::telemetry::delivery_log::{Attempt, DuplicateCause, Status};

use super::mail::{Delivery, MAIL, Mail, Recipient, Record, Transaction, number_for, text};
use super::orders::{self, Order};
use super::{Excuse, SYNC, absence, kept};
use crate::history::{Situation, now, reach};
use crate::host::Host;
use crate::injected::{self, Effect, Injected};
use crate::mailboxes;
use crate::servers::Server;
use crate::settings::SETTINGS;

/// The only change of a message that has been in the quarantine.
const RELEASE_FIELD: &str = "X-Spam-Status: No, released from the quarantine\r\n";

/// Names a line of the delivery log.
#[derive(Clone, Copy, serde::Serialize, serde::Deserialize)]
pub(crate) struct RecordId {
    message: usize,
    recipient: usize,
    record: usize,
}

/// A server has accepted a message.
pub(crate) fn delivered(transaction: &Transaction, received: &str, server: &Server) {
    let Transaction { number, host, began, .. } = *transaction;
    let mut all = MAIL.lock();
    let root = all[number].root;
    let release = if all[root].is_quarantined { RELEASE_FIELD } else { "" };
    let (mail, expected) = (&mut all[number], format!("{release}{}", text(root)));
    mail.find_text();
    for to in &transaction.recipients {
        mail.note(format!("{to} gets it from {}", host.name));
        let at = mail.position(to);
        let recipient = &mail.recipients[at];
        let is_under_way = |at| orders::may_be_under_way(mail, recipient, transaction, at);
        if !mailboxes::last_assigned(host, to, server).is_some_and(is_under_way)
            || received != expected
        {
            mail.fail("its server or its text is wrong");
        }
        if recipient.server.address != server.address {
            reach(Situation::DeliveredOnSecondRoute);
        }
        orders::check_delivery(mail, recipient, transaction);
        let deliveries = &mut mail.recipients[at].deliveries;
        reach(if deliveries.is_empty() { Situation::Delivered } else { Situation::DeliveredTwice });
        deliveries.push(Delivery {
            host,
            began,
            at: now(),
            replied: None,
            had_copy: mail.has_copy,
        });
        if host != mail.accepted_by {
            reach(Situation::DeliveredByAnotherHost);
        }
    }
    absence::check_isolation(mail, transaction);
}

/// A server sends its `250` after a message.
pub(crate) fn replied(transaction: &Transaction) {
    let mail = &mut MAIL.lock()[transaction.number];
    for to in mail.recipients.iter_mut().filter(|to| transaction.recipients.contains(&to.address)) {
        let is_meant =
            |one: &&mut Delivery| (one.host, one.began) == (transaction.host, transaction.began);
        to.deliveries.iter_mut().filter(is_meant).for_each(|one| one.replied = Some(now()));
    }
}

/// A server replies that a recipient does not exist.
pub(crate) fn rejected(number: usize, address: &str) {
    let mail = &mut MAIL.lock()[number];
    let at = mail.position(address);
    mail.recipients[at].is_rejected = true;
}

/// A host has added a line to its delivery log.
pub(crate) fn logged(host: &'static Host, attempt: &Attempt<'_>) -> RecordId {
    let message = number_for(attempt.id.parse().unwrap(), attempt.envelope);
    let (to, Attempt { status, reply, duplicate, .. }) = (attempt.to(), *attempt);
    let mail = &mut MAIL.lock()[message];
    mail.note(format!("logs {status:?} for {to}: {reply}"));
    match duplicate {
        Some(DuplicateCause::Unconfirmed) => reach(Situation::MarkedWithoutReply),
        Some(DuplicateCause::Interrupted) => reach(Situation::MarkedAfterCrash),
        Some(DuplicateCause::DiskRollback) => reach(Situation::MarkedAfterRollback),
        Some(DuplicateCause::HostUnreachable) => reach(Situation::MarkedInIsolation),
        Some(DuplicateCause::Takeover) => reach(Situation::MarkedAfterTakeover),
        None => {}
    }
    let recipient = mail.position(to);
    if !is_true(mail, &mail.recipients[recipient], status, reply) {
        mail.fail(format!("an outcome is wrong: {status:?} for {to}"));
    }
    let (records, is_mark) = (&mut mail.recipients[recipient].records, duplicate.is_some());
    records.push(Record { host, at: now(), status, is_mark, written: None });
    RecordId { message, recipient, record: records.len() - 1 }
}

/// The trace has written a line to stable storage.
pub(crate) fn written(id: RecordId) {
    MAIL.lock()[id.message].recipients[id.recipient].records[id.record]
        .written
        .get_or_insert(now());
}

fn is_true(mail: &Mail, recipient: &Recipient, status: Status, text: &str) -> bool {
    match status {
        Status::Deferred => true,
        Status::Requeued => kept::kept_since(mail, recipient).is_some(),
        Status::Discarded => {
            kept::kept_since(mail, recipient).is_some() && kept::may_discard(recipient, text)
        }
        Status::Sent => recipient.deliveries.iter().any(|one| one.replied.is_some()),
        Status::Removed => mail.was_ordered(Order::Delete),
        Status::Bounced | Status::Failed if recipient.is_rejected => {
            reach(Situation::Rejected);
            true
        }
        // Some host can deliver to every other server before the lifetime is over.
        Status::Bounced | Status::Failed => {
            reach(Situation::Expired);
            recipient.server.is_dead() && is_old(mail)
        }
    }
}

/// Whether `queue.lifetime` is over. A host follows a clock that is only slightly wrong.
fn is_old(mail: &Mail) -> bool {
    let rest = (mail.submitted + SETTINGS.lifetime).saturating_sub(now() + SYNC);
    let explains = |fault: &Injected| matches!(fault.effect, Effect::WrongClock(skew) if (rest..=SKEW_MAX).contains(&skew));
    let grant = |fault| Excuse::ClockSkew.grant(mail.number, fault);
    rest.is_zero() || injected::during(mail.submitted..=now()).find(explains).map(grant).is_some()
}

/// At the end of the run, an acknowledged recipient has an outcome on a disk.
pub(super) fn check_recorded(mail: &Mail, recipient: &Recipient) {
    let is_written = recipient.outcomes().any(|record| record.written.is_some());
    if is_written || mail.acknowledged.is_none() || mail.is_quarantined || mail.is_destroyed {
        return;
    }
    match recipient.outcomes().find_map(loss_of) {
        Some(fault) if needs_witness(mail, &fault) => {
            mail.fail(format!("a copy was deleted without its outcome: {}", recipient.address))
        }
        Some(fault) if fault.is_crash() => Excuse::RecordNotSynced.grant(mail.number, fault),
        Some(fault) => Excuse::RecordDropped.grant(mail.number, fault),
        None => mail.fail(format!("no disk has an outcome: {}", recipient.address)),
    }
}

/// Whether a crash has destroyed the disk, and the holder has had no fault. The holder then either
/// delivers the message, or has got its outcome.
fn needs_witness(mail: &Mail, crash: &Injected) -> bool {
    let around = || injected::during(crash.from.saturating_sub(SYNC)..=crash.from + SYNC);
    mail.has_copy
        && around().any(|fault| fault.effect == Effect::Erased(Duration::ZERO))
        && around().all(|fault| fault.host == crash.host && !fault.hinders_disk())
}

/// The fault that has kept a record from the disk.
pub(super) fn loss_of(record: &Record) -> Option<Injected> {
    let is_here = |fault: &Injected| fault.host == record.host;
    let due = injected::done_at(record.at, SYNC, |fault| is_here(fault) && fault.hinders_disk());
    let mut faults = injected::during(record.at..=due).filter(is_here);
    faults.find(|fault| fault.is_crash() || fault.effect == Effect::DiskFull)
}
