//! The state of one recipient, as operators see it.

use std::time::Instant;

use mxfleet_base::system::clock;
use mxfleet_spool::{Message, RecipientOutcome};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schedule::JobState;
use crate::worker::QueueManager;

/// The delivery state of one recipient of a message.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecipientView {
    /// The address to which the message is delivered.
    pub address: String,
    pub state: RecipientStatus,
    /// Whether the sender has received a bounce, and so may have sent the message again.
    pub bounced: bool,
    /// The number of delivery attempts so far.
    pub attempts: u32,
    /// The time until the next attempt, if the recipient is deferred.
    pub due_seconds: Option<u64>,
    /// The enhanced status code of the last attempt, such as `4.4.1`.
    pub dsn: Option<String>,
    /// The server's last reply for this recipient, or else the error of its destination.
    pub last_reply: Option<String>,
}

/// What a recipient waits for, or its outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RecipientStatus {
    Due,
    /// The recipient waits for the time of its next attempt.
    Waiting,
    Held,
    Running,
    Delivered,
    Failed,
    Suppressed,
    /// Delivery failed, and the message can be queued again.
    Kept,
    /// The message was rejected after its text, and can be released.
    Quarantined,
    Removed,
}

impl RecipientView {
    /// Returns the recipient's state for display, with the names that the trace uses.
    pub fn state_name(&self) -> &'static str {
        match self.state {
            RecipientStatus::Due | RecipientStatus::Waiting if self.attempts == 0 => "queued",
            RecipientStatus::Due | RecipientStatus::Waiting => "deferred",
            RecipientStatus::Held => "held",
            RecipientStatus::Running => "delivering",
            RecipientStatus::Delivered => "delivered",
            RecipientStatus::Failed => "bounced",
            RecipientStatus::Suppressed => "failed",
            RecipientStatus::Kept if self.bounced => "kept, bounced",
            RecipientStatus::Kept => "kept",
            RecipientStatus::Quarantined => "quarantined",
            RecipientStatus::Removed => "removed",
        }
    }

    /// Returns whether the recipient has no final outcome yet.
    pub fn is_waiting(&self) -> bool {
        use RecipientStatus::{Due, Held, Running, Waiting};
        matches!(self.state, Due | Waiting | Held | Running)
    }
}

/// Describes the recipient at `index` in the envelope of `message`.
pub(super) fn recipient(
    queue: &QueueManager,
    message: &Message,
    index: usize,
) -> Option<RecipientView> {
    let recipient = message.envelope.recipients.get(index)?;
    let state = message.states.get(index)?;
    let destination = message.envelope.routed(&queue.state(), recipient);
    let (job, error) = queue.with_schedule(|schedule| {
        let error = schedule.last_error(&destination);
        (schedule.jobs.state(message.id, &destination), error)
    });
    let name = match (state.outcome, job) {
        (Some(RecipientOutcome::Delivered), _) => RecipientStatus::Delivered,
        (Some(RecipientOutcome::Failed), _) => RecipientStatus::Failed,
        (Some(RecipientOutcome::Suppressed), _) => RecipientStatus::Suppressed,
        (Some(RecipientOutcome::Kept | RecipientOutcome::KeptAfterBounce), _) => {
            RecipientStatus::Kept
        }
        (Some(RecipientOutcome::Quarantined), _) => RecipientStatus::Quarantined,
        (Some(RecipientOutcome::Removed), _) => RecipientStatus::Removed,
        (None, Some(JobState::Waiting(_))) => RecipientStatus::Waiting,
        (None, Some(JobState::Held)) => RecipientStatus::Held,
        (None, Some(JobState::Running)) => RecipientStatus::Running,
        (None, Some(JobState::Due) | None) => RecipientStatus::Due,
    };
    let due = match job {
        Some(JobState::Waiting(due)) if state.outcome.is_none() => Some(due),
        _ => None,
    };
    Some(RecipientView {
        address: recipient.address.to_string(),
        state: name,
        bounced: matches!(
            state.outcome,
            Some(RecipientOutcome::Failed | RecipientOutcome::KeptAfterBounce)
        ),
        attempts: state.attempts,
        due_seconds: due.map(|due| until(due, clock::now())),
        dsn: state.dsn.map(|dsn| dsn.to_string()),
        last_reply: state.last_reply.clone().or(error.filter(|_| state.outcome.is_none())),
    })
}

/// Returns the seconds from `now` to `then`.
pub(super) fn until(then: Instant, now: Instant) -> u64 {
    then.saturating_duration_since(now).as_secs()
}
