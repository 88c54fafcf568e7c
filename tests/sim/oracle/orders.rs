//! An order of an operator binds all hosts once its command has succeeded without a warning.
//!
//! A confirmed hold, release or deletion is on two disks, and binds each later owner. An attempt
//! that is under way may finish. A command that ends with a warning or a crash may or may not have
//! its effect. After such a deletion, the message needs an outcome, but no disk.

use std::time::Duration;

use mxfleet_spool::{DurableEntry, EntryId};

use super::absence::absence;
use super::mail::{MAIL, Mail, Recipient, Transaction, number_with};
use super::storage::{Entries, read_disks, working_hosts};
use super::{Excuse, RETRY};
use crate::history::{Situation, now, reach};
use crate::host::{HOSTS, Host};
use crate::injected::{self, Effect, Injected};

/// An attempt that is under way goes on if its message is put on hold. It usually reaches MAIL
/// within this time.
const ATTEMPT: Duration = Duration::from_secs(5);
/// The same if its server hangs twice.
const ATTEMPT_MAX: Duration = Duration::from_mins(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Hold,
    Release,
    Delete,
}

/// What a command shows to the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    Done,
    /// It has not reached all copies.
    Warning,
    /// It has changed nothing.
    Error,
}

/// An order that may have had an effect.
pub(super) struct Command {
    pub(super) order: Order,
    host: &'static Host,
    /// When its answer was [`Answer::Done`].
    confirmed: Option<Duration>,
}

/// The operator begins a command, after the last one has ended.
pub(crate) fn ordered(host: &'static Host, id: EntryId, order: Order) {
    let number = number_with(id);
    let mail = &mut MAIL.lock()[number];
    mail.note(format!("gets the order {order:?}"));
    mail.commands.push(Command { order, host, confirmed: None });
}

/// The last command for a message has ended.
pub(crate) fn answered(id: EntryId, answer: Answer) {
    let number = number_with(id);
    let mail = &mut MAIL.lock()[number];
    mail.note(format!("answers the operator: {answer:?}"));
    match answer {
        Answer::Error => drop(mail.commands.pop()),
        Answer::Warning => {}
        Answer::Done => {
            let command = mail.commands.last_mut().unwrap();
            command.confirmed = Some(now());
            let order = command.order;
            check_stored(mail, order);
        }
    }
}

/// In a working fleet, a confirmed order is on two disks.
fn check_stored(mail: &Mail, order: Order) {
    match order {
        Order::Hold => reach(Situation::Held),
        Order::Delete => reach(Situation::Deleted),
        Order::Release => {}
    }
    if working_hosts().len() < HOSTS.len() || mail.acknowledged.is_none() || mail.awaits_repair() {
        return;
    }
    let lacks_order = |entry: &DurableEntry| match order {
        Order::Delete => entry.is_waiting.contains(&true),
        Order::Hold | Order::Release => entry.is_held != (order == Order::Hold),
    };
    let entries = read_disks().remove(&mail.id).unwrap_or_default();
    let lacking = entries.iter().filter(|(_, entry)| lacks_order(entry)).count();
    let is_stored = match order {
        // Each host beyond two may have a surplus copy.
        Order::Delete => lacking <= mail.hosts.len().saturating_sub(2),
        Order::Hold | Order::Release => entries.len() - lacking >= 2 || mail.waiting().is_empty(),
    };
    if !is_stored {
        mail.fail("an order is confirmed before it is on two disks");
    }
}

/// The command that binds all hosts now, and since when.
fn in_force(mail: &Mail) -> Option<(&Command, Duration)> {
    let is_final = |one: &&Command| one.order == Order::Delete && one.confirmed.is_some();
    let command = mail.commands.iter().find(is_final).or(mail.commands.last())?;
    Some((command, command.confirmed?))
}

/// Whether a fault has kept a confirmed command from the hosts that have its message now.
pub(super) fn is_excused(mail: &Mail, by: &Host, since: Duration) -> bool {
    let undoes = |fault: &Injected| {
        matches!(fault.effect, Effect::Erased(snapshot) if !snapshot.is_zero() && snapshot <= since)
            && mail.hosts.contains(&fault.host)
    };
    let erasure = injected::during(since..=now()).find(undoes);
    let unreported = || {
        let mut others = mail.hosts.iter().filter(|host| **host != by);
        others.find_map(|host| {
            absence(host, since..=since)?;
            let mut later = injected::during(since..=now());
            later.find(|fault| fault.separates(host, by))
        })
    };
    let excuse = erasure.map(|fault| (Excuse::OrderErased, fault));
    let excuse = excuse.or_else(|| Some((Excuse::OrderNotReported, unreported()?)));
    excuse.map(|(excuse, fault)| excuse.grant(mail.number, fault)).is_some()
}

/// No host delivers a message that is held or deleted.
pub(super) fn check_delivery(mail: &Mail, recipient: &Recipient, transaction: &Transaction) {
    let Some((command, since)) = in_force(mail) else { return };
    let is_restart = |fault: Injected| fault.host == command.host && fault.is_downtime();
    let is_allowed = match command.order {
        Order::Release => true,
        Order::Delete => false,
        Order::Hold => {
            transaction.host == command.host
                && recipient.records.iter().all(|record| record.at <= since || record.is_mark)
                && !injected::during(since..=transaction.began).any(is_restart)
                && may_be_under_way(mail, recipient, transaction, since)
        }
    };
    if !is_allowed && !is_excused(mail, command.host, since) {
        mail.fail(format!("it is delivered against an order: {:?}", command.order));
    }
}

/// Whether the attempt of a transaction can have begun before a hold, or the move of a mailbox.
pub(super) fn may_be_under_way(
    mail: &Mail,
    recipient: &Recipient,
    transaction: &Transaction,
    held: Duration,
) -> bool {
    let Transaction { host, began, .. } = *transaction;
    if !(held + ATTEMPT..held + ATTEMPT_MAX).contains(&began) {
        return began < held + ATTEMPT;
    }
    let mut faults = injected::during(held.saturating_sub(RETRY)..=began);
    let fault =
        faults.find(|fault| fault.host == host || mail.hosts.iter().any(|one| fault.affects(one)));
    let server =
        || recipient.server.has_delayed(host, &(held..=began)).then(|| "its server".to_owned());
    let cause = fault.map(|fault| fault.to_string()).or_else(server);
    cause.map(|cause| Excuse::AttemptDelayed.grant(mail.number, cause)).is_some()
}

/// Since when no order keeps a message from its delivery, if that is certain.
pub(super) fn free_since(mail: &Mail) -> Option<Duration> {
    let release = in_force(mail).filter(|(command, _)| command.order == Order::Release);
    release.map(|(_, since)| since).or(mail.commands.is_empty().then_some(mail.submitted))
}

/// A hold or a release survives each change of the owner. `entries`: those on working hosts.
pub(super) fn check_hold(mail: &mut Mail, entries: &Entries) {
    let Some((command, since)) = in_force(mail) else { return };
    let is_held = command.order == Order::Hold;
    if entries.iter().any(|(_, entry)| entry.is_owned && entry.is_held != is_held) {
        if !is_excused(mail, command.host, since) {
            mail.fail(format!("its owner has lost an order: {:?}", command.order));
        }
        mail.commands.last_mut().unwrap().confirmed = None;
    }
}

/// Whether the operator has a reason to release a message. Any other hold leaves it stuck.
pub(crate) fn may_be_held(id: EntryId) -> bool {
    let number = number_with(id);
    let mail = &MAIL.lock()[number];
    let is_undone = |(command, since): (&Command, _)| {
        command.order == Order::Hold || is_excused(mail, command.host, since)
    };
    mail.was_ordered(Order::Hold) && in_force(mail).is_none_or(is_undone)
}
