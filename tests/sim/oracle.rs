//! Compares what senders, servers and operators have seen with the promises of the relay.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::Duration;

use mxfleet_base::telemetry::delivery_log::{Attempt, DuplicateCause, Status};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_spool::EntryId;
use parking_lot::Mutex;

use crate::history::{Situation, fail, note, now, reach};
use crate::host::{Disk, HOSTS, Host};
use crate::servers::{Server, UNKNOWN};

/// A delivery that has begun goes on if its message is put on hold. It takes at most this long.
const DELIVERY_MAX: Duration = Duration::from_secs(40);
/// How the delivery log begins the text of a transfer.
pub(crate) const MOVED: &str = "moved to";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Hold,
    Release,
    Delete,
}

struct Mail {
    id: EntryId,
    accepted_by: IpAddr,
    recipients: BTreeMap<String, Recipient>,
    is_acknowledged: bool,
    /// It was counted as a message without a copy, and the fleet has had no time to make one.
    is_exposed: bool,
    /// Its only disk was lost while it was exposed.
    may_be_lost: bool,
    /// A disk with its copy was lost before its client got the reply.
    has_lost_copy: bool,
    /// See [`lose_evidence`].
    lacks_evidence: bool,
    /// What operators have asked for, and when the command succeeded without a warning.
    orders: Vec<(Order, Option<Duration>)>,
}

#[derive(Default)]
struct Recipient {
    deliveries: usize,
    marks: Vec<DuplicateCause>,
    outcome: Option<Status>,
}

struct Oracle {
    mail: Vec<Mail>,
    without_copy: u64,
    has_host_failed: bool,
}

static ORACLE: Mutex<Oracle> =
    Mutex::new(Oracle { mail: Vec::new(), without_copy: 0, has_host_failed: false });

/// The number of a message is the local part of its sender.
pub(crate) fn number_of(sender: &str) -> usize {
    sender.split('@').next().unwrap().parse().unwrap()
}

fn number_with(id: EntryId) -> usize {
    ORACLE.lock().mail.iter().rposition(|mail| mail.id == id).unwrap()
}

/// Every tenth one is stored and copied in several pieces.
pub(crate) fn text(number: usize) -> String {
    let body = format!("{number:0900}\r\n").repeat(if number % 10 == 9 { 10 } else { 0 });
    format!("Subject: Test\r\n\r\n{body}{}", last_line(number))
}

fn last_line(number: usize) -> String {
    format!("The end of message {number}.\r\n")
}

fn has_stored(host: &Host, number: usize) -> bool {
    host.disk().files.is_durable(last_line(number).as_bytes())
}

/// A sender begins a message. Returns its number.
pub(crate) fn submitted(host: &Host, id: EntryId, recipients: &[String]) -> usize {
    let all = &mut ORACLE.lock().mail;
    note(Some(all.len()), format!("receives it as {id}, for {}", recipients.join(", ")));
    all.push(Mail {
        id,
        accepted_by: host.ip,
        recipients: recipients.iter().map(|to| (to.clone(), Recipient::default())).collect(),
        is_acknowledged: false,
        is_exposed: false,
        may_be_lost: false,
        has_lost_copy: false,
        lacks_evidence: false,
        orders: Vec::new(),
    });
    all.len() - 1
}

/// A `250` means that the message is on two disks, or on one and counted.
pub(crate) fn acknowledged(number: usize, host: &Host) {
    let holders = host.others().into_iter().filter(|other| has_stored(other, number));
    let holders: Vec<&str> = holders.map(|holder| holder.name.as_str()).collect();
    let (oracle, counted) =
        (&mut *ORACLE.lock(), METRICS.messages_accepted_without_copy_total.get());
    // A message is counted before the sync of its own disk has ended.
    let is_counted = counted > oracle.without_copy;
    let mail = &mut oracle.mail[number];
    mail.is_acknowledged = true;
    mail.is_exposed = is_counted && host.node().is_some_and(|node| node.copies.lacks_copy(mail.id));
    note(Some(number), format!("replies 250; other disks with it: {holders:?}"));
    reach(Situation::Acknowledged);
    if !has_stored(host, number) {
        fail(Some(number), "it is acknowledged before it is on stable storage");
    } else if mail.is_exposed {
        oracle.without_copy += 1;
        note(Some(number), "counts it as a message without a copy");
        reach(Situation::AcknowledgedWithoutCopy);
    } else if holders.is_empty() && !mail.has_lost_copy {
        fail(Some(number), "it is acknowledged without a copy, and not counted");
    }
}

/// A server has accepted a message from a host.
pub(crate) fn delivered(number: usize, to: &str, received: &str, (host, server): (&Host, &Server)) {
    note(Some(number), format!("{to} gets it from {}", host.name));
    let mail = &mut ORACLE.lock().mail[number];
    let is_right = to.ends_with(&server.domain()) && received == text(number);
    let Some(recipient) = mail.recipients.get_mut(to).filter(|_| is_right) else {
        fail(Some(number), "its recipient, its server or its text is wrong");
    };
    recipient.deliveries += 1;
    reach(if recipient.deliveries > 1 { Situation::DeliveredTwice } else { Situation::Delivered });
    if host.ip != mail.accepted_by {
        reach(Situation::DeliveredByAnotherHost);
    }
    let is_forbidden = match mail.orders.last() {
        Some((Order::Hold, Some(since))) => now() > *since + DELIVERY_MAX,
        Some((Order::Delete, Some(_))) => true,
        Some((Order::Release, _) | (_, None)) | None => false,
    };
    if is_forbidden && recipient.marks.is_empty() && !mail.may_be_lost && !mail.lacks_evidence {
        fail(Some(number), "it is delivered against the order of an operator");
    }
}

/// A host has written a line to its delivery log.
pub(crate) fn logged(attempt: &Attempt<'_>) {
    let number = number_of(attempt.envelope.mail_from.as_ref().unwrap().as_str());
    let (to, Attempt { status, reply, duplicate, .. }) = (attempt.to(), *attempt);
    note(Some(number), format!("logs {status:?} for {to}: {reply}"));
    let mail = &mut ORACLE.lock().mail[number];
    let recipient = mail.recipients.get_mut(to).unwrap();
    recipient.marks.extend(duplicate);
    match duplicate {
        Some(DuplicateCause::Unconfirmed) => reach(Situation::MarkedWithoutReply),
        Some(DuplicateCause::Interrupted) => reach(Situation::MarkedAfterCrash),
        Some(DuplicateCause::DiskRollback) => reach(Situation::MarkedAfterRollback),
        Some(DuplicateCause::HostUnreachable) => reach(Situation::MarkedInIsolation),
        Some(DuplicateCause::Takeover) => reach(Situation::MarkedAfterTakeover),
        None if reply.starts_with(MOVED) => reach(Situation::MovedToAnotherHost),
        None => {}
    }
    let is_true = match status {
        Status::Deferred => return,
        // No simulated operator changes kept mail.
        Status::Requeued | Status::Discarded => false,
        Status::Sent => recipient.deliveries > 0,
        Status::Removed => mail.orders.iter().any(|(order, _)| *order == Order::Delete),
        Status::Bounced | Status::Failed => {
            reach(Situation::Rejected);
            to.starts_with(UNKNOWN) // some host can deliver all other mail, so none may expire
        }
    };
    if !is_true {
        fail(Some(number), format!("{status:?} is the wrong outcome for {to}"));
    }
    recipient.outcome = Some(status);
}

/// An operator begins a command. Returns its number for [`confirmed`].
pub(crate) fn ordered(id: EntryId, order: Order) -> usize {
    let number = number_with(id);
    note(Some(number), format!("gets the order {order:?}"));
    let orders = &mut ORACLE.lock().mail[number].orders;
    orders.push((order, None));
    orders.len() - 1
}

pub(crate) fn confirmed(id: EntryId, turn: usize) {
    let number = number_with(id);
    let (order, since) = &mut ORACLE.lock().mail[number].orders[turn];
    note(Some(number), format!("confirms the order {order:?}"));
    *since = Some(now());
    match order {
        Order::Hold => reach(Situation::Held),
        Order::Delete => reach(Situation::Deleted),
        Order::Release => {}
    }
}

/// A host has failed, so from now on there may be duplicates with a mark.
pub(crate) fn allow_duplicates() {
    ORACLE.lock().has_host_failed = true;
}

/// The disk of a host is about to be destroyed or reverted.
pub(crate) fn lose_disk(host: &Host) {
    for (number, mail) in ORACLE.lock().mail.iter_mut().enumerate() {
        mail.may_be_lost |= mail.is_exposed && mail.accepted_by == host.ip;
        mail.has_lost_copy |= !mail.is_acknowledged && has_stored(host, number);
    }
}

/// A host is reverted to a snapshot. That undoes the holds since then, as documented.
pub(crate) fn revert(host: &Host, snapshot: Duration) {
    lose_disk(host);
    for (number, mail) in ORACLE.lock().mail.iter_mut().enumerate() {
        if let Some((Order::Hold, since)) = mail.orders.last_mut()
            && has_stored(host, number)
        {
            since.take_if(|since| *since >= snapshot);
        }
    }
}

/// The numbers of the messages on a disk.
pub(crate) fn stored_on(disk: &Disk) -> Vec<usize> {
    let all = 0..ORACLE.lock().mail.len();
    all.filter(|number| disk.files.is_durable(last_line(*number).as_bytes())).collect()
}

/// These messages are in a snapshot, and another host fails before the reverted one has asked it.
/// As documented, they may then be delivered again without a mark.
pub(crate) fn lose_evidence(numbers: &[usize]) {
    numbers.iter().for_each(|number| ORACLE.lock().mail[*number].lacks_evidence = true);
}

/// Whether a server has failed to confirm a message twice, after which its retries are far apart.
pub(crate) fn is_backing_off(id: EntryId) -> bool {
    let number = number_with(id);
    let is_unconfirmed = |cause: &&DuplicateCause| **cause == DuplicateCause::Unconfirmed;
    let mail = &ORACLE.lock().mail[number];
    mail.recipients.values().any(|to| to.marks.iter().filter(is_unconfirmed).count() >= 2)
}

/// The fleet has had the time to replace all missing copies.
pub(crate) fn expect_copies() {
    ORACLE.lock().mail.iter_mut().for_each(|mail| mail.is_exposed = false);
}

/// Each recipient has an outcome, and each duplicate a mark and a cause.
pub(crate) fn check_all() {
    let oracle = ORACLE.lock();
    for (number, mail) in oracle.mail.iter().enumerate() {
        for (to, Recipient { deliveries, marks, outcome }) in &mail.recipients {
            let unconfirmed = marks.iter().filter(|cause| **cause == DuplicateCause::Unconfirmed);
            if outcome.is_none() && mail.is_acknowledged && !mail.may_be_lost {
                fail(Some(number), format!("it is lost: no host has an outcome for {to}"));
            } else if *deliveries > 1 + marks.len() + usize::from(mail.lacks_evidence) {
                fail(Some(number), format!("a duplicate has no mark, for {to}"));
            } else if *deliveries > 1 + unconfirmed.count() && !oracle.has_host_failed {
                fail(
                    Some(number),
                    format!("no host has failed, but there is a duplicate for {to}"),
                );
            }
        }
    }
}

/// Fail with the history of the oldest message that is still in a spool.
pub(crate) fn fail_stuck(why: impl Display) -> ! {
    let mut oldest = None;
    for (host, node) in HOSTS.iter().filter_map(|host| Some((host, host.node()?))) {
        host.note(&format!("has {} messages and copies left", node.remaining()));
        for (id, hold) in node.spool.with_hold(|_| true) {
            let number = number_with(id);
            note(Some(number), format!("{} still has it, with the hold {hold:?}", host.name));
            oldest = Some(oldest.unwrap_or(number).min(number));
        }
    }
    fail(oldest, why)
}
