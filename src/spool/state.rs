//! The state of entries and recipients, as callers see it.

use std::sync::Arc;

use bytes::Bytes;
use mxfleet_base::smtp::{Destination, Enhanced, Envelope, FailureKind, Generated};
use mxfleet_base::system::queue_clock::QueueTime;
use serde::{Deserialize, Serialize};

use super::{EntryId, Hold, Ownership};

/// The outcome of a recipient. Each accepted recipient gets one, and only a kept one can change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecipientOutcome {
    /// The next hop accepted the message.
    Delivered,
    /// Delivery failed, and a bounce was sent or will be.
    Failed,
    /// Delivery failed without a bounce; the trace has the reason.
    Suppressed,
    /// An operator removed the message from the queue.
    Removed,
    /// Delivery failed without a bounce, and the message stays in the spool for this recipient
    /// until [`super::Spool::release_kept`] changes the outcome to `Suppressed`.
    Kept,
    /// The same as `Kept`, but the sender has received a bounce.
    KeptAfterBounce,
    /// The same as `Kept`, but the message was rejected after its text, and was never queued.
    Quarantined,
}

impl RecipientOutcome {
    /// Returns whether the message stays in the spool for a recipient with this outcome.
    pub fn is_kept(self) -> bool {
        matches!(self, Self::Kept | Self::KeptAfterBounce | Self::Quarantined)
    }
}

/// Why a message is in the spool, the most urgent reason first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// At least one recipient waits for its delivery.
    Waiting,
    /// The message is kept, because its delivery has failed.
    Failed,
    Quarantined,
}

/// A change in the state of a recipient or an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StatusUpdate {
    /// The recipient has its outcome. Later updates are ignored, unless it is kept.
    Final {
        /// The index of the recipient in the envelope.
        recipient: u32,
        outcome: RecipientOutcome,
        /// The enhanced status code of the last reply, such as 2.0.0.
        dsn: Enhanced,
        /// The text of the last reply.
        reply: String,
        /// When the outcome was reached, in Unix microseconds.
        at_us: u64,
    },
    /// The recipient is deferred, and there will be another attempt.
    Deferred {
        /// The index of the recipient in the envelope.
        recipient: u32,
        /// The number of delivery attempts so far.
        attempts: u32,
        /// Time of the next attempt: microseconds since 1970, UTC. After a restart it is rounded to
        /// seconds.
        due_us: u64,
        /// The enhanced status code of the last reply, such as 4.2.2.
        dsn: Enhanced,
        /// The text of the last reply.
        reply: String,
        /// When the recipient was deferred, in Unix microseconds.
        at_us: u64,
        /// How the last attempt failed, or `None` if no attempt was made.
        failure: Option<FailureKind>,
        /// Whether the sender has been notified of the delay.
        warned: bool,
    },
    /// This version of the message's ownership is merged into the entry's current one.
    Ownership(Ownership),
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RecipientState {
    /// The recipient's final outcome, or `None` while it is still queued.
    pub outcome: Option<RecipientOutcome>,
    /// The number of delivery attempts so far, reset to 0 by the final outcome.
    pub attempts: u32,
    /// Time of the next attempt: microseconds since 1970, UTC; 0 means at once.
    pub due_us: u64,
    /// The enhanced status code of the last reply, or `None` before the first attempt.
    pub dsn: Option<Enhanced>,
    /// The text of the last reply; `None` before the first attempt.
    pub last_reply: Option<String>,
    /// Time of the last reply: microseconds since 1970, UTC.
    pub at_us: Option<u64>,
    /// How the last attempt failed, or `None` before the first attempt and after the final outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<FailureKind>,
    /// Whether the sender has been notified of the delay. The final outcome resets the flag.
    pub warned: bool,
}

impl RecipientState {
    /// Applies an update to this recipient, unless it already has an outcome.
    pub(super) fn apply(&mut self, update: &StatusUpdate) {
        match update {
            _ if self.outcome.is_some() => {}
            StatusUpdate::Final { outcome, dsn, reply, at_us, .. } => {
                // The retry state is reset, because the updates that hold it will be removed from
                // disk.
                (self.outcome, self.attempts, self.due_us) = (Some(*outcome), 0, 0);
                (self.failure, self.warned) = (None, false);
                self.set_reply(*dsn, reply, *at_us);
            }
            StatusUpdate::Deferred {
                attempts, due_us, dsn, reply, at_us, failure, warned, ..
            } => {
                self.failure = *failure;
                (self.attempts, self.due_us, self.warned) = (*attempts, *due_us, *warned);
                self.set_reply(*dsn, reply, *at_us);
            }
            StatusUpdate::Ownership(_) => {}
        }
    }

    fn set_reply(&mut self, dsn: Enhanced, reply: &str, at_us: u64) {
        (self.dsn, self.last_reply, self.at_us) = (Some(dsn), Some(reply.to_owned()), Some(at_us));
    }
}

/// A message that was just stored, with what is needed to schedule its delivery.
#[derive(Debug, Clone)]
pub struct Queued {
    /// The message's queue ID.
    pub id: EntryId,
    /// The size of the message text.
    pub bytes: u64,
    pub envelope: Arc<Envelope>,
    /// The text, for delivery from memory; `None` if it is large or the memory is used up.
    pub text: Option<Bytes>,
    /// The delivery state of each recipient, in envelope order.
    pub states: Vec<RecipientState>,
    /// What keeps this host from delivering the message, if anything.
    pub hold: Hold,
}

/// A message transferred from another host, without its text.
#[derive(Debug, Clone)]
pub struct MessageCopy {
    pub envelope: Envelope,
    /// The delivery state of each recipient, in envelope order.
    pub states: Vec<RecipientState>,
    /// Which host delivers the message, and which host holds its copy.
    pub ownership: Ownership,
}

/// A recovered entry with the data that scheduling needs. [`super::Spool::load`] reads the rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredEntry {
    /// The message's queue ID.
    pub id: EntryId,
    /// What keeps this host from delivering the message, if anything.
    pub hold: Hold,
    /// The size of the message text.
    pub bytes: u64,
    /// The details of mail that the relay wrote in response to another message, or `None` for other
    /// mail.
    pub generated: Option<Generated>,
    /// The undelivered recipients by destination.
    pub destinations: Vec<RecoveredDestination>,
}

/// The undelivered recipients of a recovered entry that share one destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredDestination {
    /// Where the mail for these recipients goes next.
    pub destination: Destination,
    /// The indexes of the recipients in the envelope. The list is never empty.
    pub recipients: Vec<u32>,
    /// The earliest next attempt among the recipients, in Unix microseconds rounded to whole
    /// seconds; 0 means at once.
    pub due_us: u64,
}

/// Returns the status updates that recreate these recipient states.
pub(super) fn updates_for(states: &[RecipientState]) -> Vec<StatusUpdate> {
    let update = |(recipient, state): (u32, &RecipientState)| {
        let (dsn, at_us) = (state.dsn.unwrap_or(Enhanced(4, 0, 0)), state.at_us.unwrap_or(0));
        let reply = state.last_reply.clone().unwrap_or_default();
        match state.outcome {
            Some(outcome) => Some(StatusUpdate::Final { recipient, outcome, dsn, reply, at_us }),
            None if state.attempts == 0 && state.due_us == 0 => None,
            None => {
                let (attempts, due_us, warned) = (state.attempts, state.due_us, state.warned);
                Some(StatusUpdate::Deferred {
                    recipient,
                    attempts,
                    due_us,
                    dsn,
                    reply,
                    at_us,
                    failure: state.failure,
                    warned,
                })
            }
        }
    };
    (0..).zip(states).filter_map(update).collect()
}

/// The counts and sizes of a spool's contents. Each entry is in one of the first five counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// The number of messages that this host has to deliver.
    pub messages: u64,
    /// The number of copies of messages that other hosts have to deliver.
    pub copies: u64,
    /// The number of this host's messages that have failed, and are kept.
    pub kept: u64,
    /// The number of this host's messages in the quarantine.
    pub quarantined: u64,
    /// The number of copies of other hosts' failed and quarantined messages.
    pub kept_copies: u64,
    /// The number of recipients that this host still has to deliver to.
    pub recipients: u64,
    /// The number of messages that an operator has put on hold.
    pub held: u64,
    /// The total size of the texts of this host's queued messages.
    pub bytes: u64,
    /// When the oldest queued message arrived, or `None` if the queue is empty.
    pub oldest: Option<QueueTime>,
    /// Number of segment files.
    pub segments: u64,
    /// Size of all segment files.
    pub segment_bytes: u64,
    /// Number of files in the folder `corrupt`.
    pub corrupt: u64,
}

impl Stats {
    /// Returns the number of all messages and copies, whether queued or kept.
    pub fn entries(&self) -> u64 {
        self.messages + self.copies + self.kept + self.quarantined + self.kept_copies
    }
}
