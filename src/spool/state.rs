//! The state of entries and recipients, as callers see it.

use std::sync::Arc;

use bytes::Bytes;
use mxfleet_base::smtp::{Destination, Enhanced, Envelope, FailureKind, Generated};
use mxfleet_base::system::queue_clock::QueueTime;
use serde::{Deserialize, Serialize};

use super::{EntryId, Hold, Ownership};

/// The final outcome of a recipient. Each accepted recipient gets exactly one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The next hop accepted the message.
    Delivered,
    /// Delivery failed, and a bounce was sent or will be.
    Failed,
    /// Delivery failed without a bounce; the trace has the reason.
    Suppressed,
    /// An operator removed it.
    Removed,
    /// Like `Suppressed`, and the message stays in the spool for this recipient until
    /// [`super::Spool::release_kept`] changes the outcome to `Suppressed`.
    Kept,
}

/// A change in the state of a recipient or an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StatusUpdate {
    /// The recipient has its outcome. Later updates are ignored.
    Final {
        /// Index into the envelope's recipients.
        recipient: u32,
        outcome: Outcome,
        /// The status code of the last reply.
        dsn: Enhanced,
        /// The text of the last reply.
        reply: String,
        /// Wall time, microseconds since 1970.
        at_us: u64,
    },
    /// There will be another attempt.
    Deferred {
        /// Index into the envelope's recipients.
        recipient: u32,
        /// Attempts so far.
        attempts: u32,
        /// Time of the next attempt: microseconds since 1970, UTC. After a restart it is rounded to
        /// seconds.
        due_us: u64,
        /// The status code of the last reply.
        dsn: Enhanced,
        /// The text of the last reply.
        reply: String,
        /// Wall time, microseconds since 1970.
        at_us: u64,
        /// How the last attempt failed; `None` if there was none.
        failure: Option<FailureKind>,
        /// The sender was notified of the delay.
        warned: bool,
    },
    /// A version of the ownership, which is merged into that of the entry.
    Ownership(Ownership),
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RecipientState {
    /// The outcome; `None` before the end.
    pub outcome: Option<Outcome>,
    /// Attempts so far; 0 after the end.
    pub attempts: u32,
    /// Time of the next attempt: microseconds since 1970, UTC; 0 means at once.
    pub due_us: u64,
    /// The status code of the last reply.
    pub dsn: Option<Enhanced>,
    /// The text of the last reply; `None` before the first attempt.
    pub last_reply: Option<String>,
    /// Time of the last reply: microseconds since 1970, UTC.
    pub at_us: Option<u64>,
    /// How the last attempt failed; `None` before the first attempt and after the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<FailureKind>,
    /// The sender was notified of the delay; `false` after the end.
    pub warned: bool,
}

impl RecipientState {
    /// Apply an update of this recipient.
    pub(super) fn apply(&mut self, update: &StatusUpdate) {
        match update {
            _ if self.outcome.is_some() => {}
            StatusUpdate::Final { outcome, dsn, reply, at_us, .. } => {
                // Earlier updates are no longer needed and will be removed.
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

/// A message that was just stored.
#[derive(Debug, Clone)]
pub struct Queued {
    /// Its queue ID.
    pub id: EntryId,
    /// Size of its text.
    pub bytes: u64,
    pub envelope: Arc<Envelope>,
    /// The text, for delivery from memory; `None` if it is large or the memory is used up.
    pub text: Option<Bytes>,
    /// The state of each recipient.
    pub states: Vec<RecipientState>,
    /// Why it is not delivered at the moment.
    pub hold: Hold,
}

/// A message transferred from another host, without its text.
#[derive(Debug, Clone)]
pub struct MessageCopy {
    pub envelope: Envelope,
    /// The state of each recipient.
    pub states: Vec<RecipientState>,
    /// Its owner and its holder.
    pub ownership: Ownership,
}

/// A recovered entry with the data that scheduling needs. [`super::Spool::load`] reads the rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredEntry {
    /// Its queue ID.
    pub id: EntryId,
    /// Why it is not delivered at the moment.
    pub hold: Hold,
    /// Size of its text.
    pub bytes: u64,
    /// Set on mail that the relay wrote in response to another message.
    pub generated: Option<Generated>,
    /// The undelivered recipients by destination.
    pub destinations: Vec<RecoveredDestination>,
}

/// The recipients of a recovered entry in one queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredDestination {
    /// The destination of the queue.
    pub destination: Destination,
    /// Indexes into the envelope's recipients. There is at least one.
    pub recipients: Vec<u32>,
    /// Time of their next attempt: microseconds since 1970, UTC, in whole seconds; 0 means at once.
    pub due_us: u64,
}

/// The updates that lead to these states.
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

/// Statistics of the spool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Number of messages. Copies of other hosts' messages are not included here and below.
    pub messages: u64,
    /// Copies of other hosts' messages.
    pub copies: u64,
    /// Messages that have ended, and stay only for recipients with [`Outcome::Kept`]. The other
    /// figures about messages do not include them.
    pub kept: u64,
    /// Undelivered recipients.
    pub recipients: u64,
    /// Messages held by an operator.
    pub held: u64,
    /// Size of all texts.
    pub bytes: u64,
    /// Arrival of the oldest message: microseconds since 1970, UTC.
    pub oldest: Option<QueueTime>,
    /// Number of segment files.
    pub segments: u64,
    /// Size of all segment files.
    pub segment_bytes: u64,
    /// Number of files in the quarantine.
    pub quarantined: u64,
}
