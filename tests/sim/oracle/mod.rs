//! Compares what senders, servers, operators and disks show with the promises of the relay.
//!
//! **Invariant:** only an injected fault excuses anything. What a node logs can make a check
//! stricter, but never weaker.
//!
//! **Invariant:** no check knows a call between hosts, or the state of `copies`.
//!
//! The fleet has 30 seconds after a fault. Until then, new copies and progress are not demanded,
//! and orders are checked only by their effect. One host that stays away is the exception. A drain
//! or a stop counts as a fault for as long as it takes.

mod absence;
mod acceptance;
mod duplicates;
mod kept;
mod mail;
mod orders;
mod outcomes;
mod storage;
mod verdicts;

use std::time::Duration;

pub(crate) use absence::{declared_lost, gave_up};
pub(crate) use acceptance::{acknowledged, refused};
pub(crate) use kept::{
    begin_requeuing, discarded, discarding, filtered, is_known, quarantined, requeued,
};
pub(crate) use mail::{Transaction, knows, number_for, number_of, submitted, text};
pub(crate) use orders::{Answer, Order, answered, may_be_held, ordered};
pub(crate) use outcomes::{RecordId, delivered, logged, rejected, replied, written};
pub(crate) use storage::{check_disks, copied_texts, fail_stuck, must_survive, watch_disks};
pub(crate) use verdicts::{Excuse, is_documented};

/// A reply of a server has reached the host, and the kernel has the result, after this time.
const WRITE: Duration = Duration::from_millis(200);
/// A result is on stable storage after this time.
const SYNC: Duration = Duration::from_millis(1500);
/// A result is on stable storage of a second host after this time.
const REPORT: Duration = Duration::from_secs(5);
/// A host that starts, or whose link is repaired, answers calls after this time.
pub(crate) const RECONNECT: Duration = Duration::from_secs(4);
/// This long after a fault, the calls that it has broken have timed out and were repeated.
const RETRY: Duration = Duration::from_secs(10);
/// This long after a fault, the fleet has a leader, its hosts agree, and all mail has a copy.
pub(crate) const REPAIR: Duration = Duration::from_secs(30);
/// A host whose spool cannot be written has begun to stop after this time.
pub(crate) const GIVE_UP: Duration = Duration::from_secs(20);

/// The checks that need the whole history of a message.
pub(crate) fn check_all() {
    storage::check_alarms();
    let all = mail::MAIL.lock();
    for mail in all.iter() {
        acceptance::check_refusal(mail);
        for recipient in &mail.recipients {
            outcomes::check_recorded(mail, recipient);
            duplicates::check(mail, recipient);
            kept::check(&all, mail, recipient);
        }
    }
}
