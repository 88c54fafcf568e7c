//! The only way in which a check can fail without ending the run.

use std::fmt::Display;

use strum::{EnumIter, IntoEnumIterator as _};

use crate::history::{count, note};

const DOCUMENT: &str = include_str!("../../README.md");

/// Why an injected fault may break a promise for one message. `DOCUMENT` states what each excuse
/// permits, and the comments here state its condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumIter)]
pub(crate) enum Excuse {
    /// Within the last 30 seconds, faults have stood between the host and two possible holders, or
    /// the only one. A fault also stands before a replacement that it has kept from joining: it
    /// separated that host from another one before the host had 4 seconds without a fault, and the
    /// host has not been in the fleet for 30 seconds.
    NoHolder,
    /// Within the last 30 seconds, the disk of the host was full, failing or stalled.
    FailingDisk,
    /// Before its hosts had 10 seconds without a fault, the first one went down or was silent for
    /// `host.lost_after`. Or the only disk with the message was reverted to a time before the
    /// refusal.
    RefusalNotRecorded,
    /// Its holder is drained, and all other possible holders are absent.
    LastHolderDrained,
    /// It had no copy because of an earlier fault, and its disk is destroyed or reverted before a
    /// new one is due.
    OnlyDiskErased,
    /// The attempt may have begun before, and a slow server or a fault has delayed it.
    AttemptDelayed,
    /// The server closed the connection or hung after the final dot, or the link to it was cut, or
    /// the reply came after `shutdown_timeout`.
    ReplyLost,
    /// The host was killed within 0.2 seconds after the reply, or lost power within 1.5. A stalled
    /// disk extends these times. With a full or failing disk, it crashed within 5 seconds, or the
    /// message had no copy, or a second fault stood between the host and the copy. After a kill, a
    /// power loss counts until 10 seconds after the start.
    ResultNotSynced,
    /// A fault separated the host from another one with the message, between 10 seconds before the
    /// delivery and 5 after it. One of them was silent for `host.lost_after`, was removed, or lost
    /// its disk. They have not been in contact for 30 seconds since, or the result was erased.
    ResultNotReported,
    /// A snapshot has brought the message back. It had no copy, or a host that had it cannot be
    /// asked after the start.
    ResultErased,
    /// The condition of `ResultErased`.
    MarkImpossible,
    /// Its host crashed within 1.5 seconds. If that destroyed the disk, a working holder must have
    /// the outcome.
    RecordNotSynced,
    /// The disk was full.
    RecordDropped,
    /// At the time of the order, another host with the message was absent, and a fault separated
    /// the two afterward.
    OrderNotReported,
    /// A disk with the message was reverted to a time before the order.
    OrderErased,
    /// A clock was wrong by that much, and by a minute at most.
    ClockSkew,
    /// A fault affected a host with the message between 10 seconds before the first requeue and 5
    /// after it. Either a disk with the message was then erased, or its hosts have not had 30
    /// seconds without a fault since, and one was absent or the first requeue was interrupted.
    RequeueNotReported,
}

impl Excuse {
    pub(super) fn grant(self, message: usize, fault: impl Display) {
        note(Some(message), format!("EXCUSED as {self:?}, by {fault}"));
        count(format!("excuse: {self:?}"));
    }
}

/// Whether the design document lists each excuse. Prints those that it lacks.
pub(crate) fn is_documented() -> bool {
    let names = Excuse::iter().map(|one| format!("`{one:?}`"));
    let missing = names.filter(|name| !DOCUMENT.contains(&format!("| {name} |")));
    missing.inspect(|name| println!("FAILED: tests/README.md does not list {name}")).count() == 0
}
