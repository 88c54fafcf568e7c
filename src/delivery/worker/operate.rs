//! Actions of operators on queued messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use mxfleet_base::smtp::{Destination, Enhanced, Failure};
use mxfleet_base::system::clock::wall_us;
use mxfleet_base::telemetry::delivery_log::Status;
use mxfleet_spool::{
    EntryId, Message, ReadError, RecipientOutcome, RecoveredEntry, SpoolError, StatusUpdate,
};
use mxfleet_state::OwnerId;

use super::maintenance::current_maintenance;
use super::state::QueueState;
use super::{Engine, QueueManager};
use crate::attempt::{Attempt, LoadedMessage, RecipientResult};
use crate::matcher::Matcher;
use crate::verdict::{Reason, Verdict};

pub(super) const REMOVED_BY_OPERATOR: &str = "removed by an operator";
const CANCELED_BY_OPERATOR: &str = "canceled by an operator";

/// Why an operator's action on a message failed.
#[derive(Debug, thiserror::Error)]
pub enum OperateError {
    /// This host has no such message, or none of its recipients matches the request.
    #[error(
        "message {0} is not in this host's queue; `mxfleet trace {0}` shows what happened to it"
    )]
    NotFound(EntryId),
    /// The message is being delivered, or another request is changing it.
    #[error("message {0} is being delivered; try again in a moment")]
    Running(EntryId),
    /// The message is being transferred, or another host may have taken it over.
    #[error(
        "message {0} is being transferred to another host, or waits until its host has contact \
         with the fleet; try again later"
    )]
    InTransfer(EntryId),
    /// A rule forbids this request for the kept message, for the given reason.
    #[error("message {0} {1}")]
    Refused(EntryId, String),
    /// The message cannot be read from the spool.
    #[error(transparent)]
    Unreadable(#[from] ReadError),
    /// The bounce could not be stored.
    #[error("message {0} is unchanged: {1}")]
    NotReported(EntryId, String),
    /// The change could not be stored.
    #[error(transparent)]
    NotStored(#[from] SpoolError),
    /// The node is stopping.
    #[error("the node is stopping; try again later")]
    Stopping,
}

impl OperateError {
    /// Returns whether a command for many messages goes on without this one, because it has left the
    /// queue since its ID was listed, or is damaged.
    pub fn is_skippable(&self) -> bool {
        match self {
            Self::NotFound(_) => true,
            Self::Unreadable(error) => error.is_damage(),
            Self::Running(_)
            | Self::InTransfer(_)
            | Self::Refused(..)
            | Self::NotReported(..)
            | Self::NotStored(_)
            | Self::Stopping => false,
        }
    }
}

/// The numbers of messages that a retry has found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retried {
    /// The messages whose delivery is attempted now.
    pub due: usize,
    pub held: usize,
    /// The messages that go on waiting, because their server is in maintenance.
    pub in_maintenance: usize,
}

impl QueueManager {
    fn is_in_maintenance(&self, destination: &Destination) -> bool {
        current_maintenance(&self.engine.host.cluster, destination).is_some()
    }

    /// Makes all waiting messages due.
    pub fn retry_all(&self, by: &str) -> Retried {
        self.engine.host.log.operator_action(None, "retry of everything", by);
        self.retry_where(|_| true)
    }

    /// Makes the waiting messages of one customer due.
    pub fn retry_owner(&self, owner: OwnerId, by: &str) -> Retried {
        self.engine.host.log.operator_action(None, "retry of a customer's mail", by);
        let view = self.state();
        self.retry_where(|to| to.row(&view).is_some_and(|row| row.owner == owner))
    }

    /// Makes the waiting messages of one destination due.
    pub fn retry_destination(&self, destination: &Destination, by: &str) -> Retried {
        let what = format!("retry of {}", destination.with_owner(None));
        self.engine.host.log.operator_action(None, &what, by);
        if destination.is_pattern() {
            return self.retry_where(|other| destination.includes(other));
        }
        let (due, held) =
            self.engine.update(|state, now| state.schedule.retry_destination(destination, now));
        match self.is_in_maintenance(destination) {
            true => Retried { due: 0, held, in_maintenance: due },
            false => Retried { due, held, in_maintenance: 0 },
        }
    }

    fn retry_where(&self, is_meant: impl Fn(&Destination) -> bool) -> Retried {
        let retry = |waits: bool| {
            let is_meant = |to: &Destination| is_meant(to) && self.is_in_maintenance(to) == waits;
            self.engine.update(|state, now| state.schedule.retry_where(is_meant, now))
        };
        let ((due, held), (in_maintenance, also_held)) = (retry(false), retry(true));
        Retried { due, held: held + also_held, in_maintenance }
    }

    /// Retries a route at the request of a client (ETRN). Anybody can ask, so unconfirmed
    /// deliveries, which could become duplicates, are not retried early.
    pub fn retry_for_client(&self, domain: &str, by: &str) {
        self.engine.host.log.operator_action(None, &format!("retry of {domain}"), by);
        let destination = Destination::for_domain(&self.state(), domain);
        self.engine.update(|state, now| state.schedule.retry_for_client(&destination, now));
    }

    /// Makes one message due at all its destinations.
    ///
    /// # Errors
    ///
    /// Fails if the message is not in this host's queue, cannot be read, or is being transferred.
    pub async fn retry(&self, id: EntryId, by: &str) -> Result<Retried, OperateError> {
        let is_attempted = AtomicBool::new(false);
        let each = |state: &mut QueueState, to: &Destination, now| {
            is_attempted.fetch_or(!self.is_in_maintenance(to), Ordering::Relaxed);
            state.schedule.retry(id, to, now)
        };
        if !self.engine.for_each_destination(id, None, each).await? {
            return Ok(Retried { held: 1, ..Retried::default() });
        }
        self.log(id, "made due", by);
        let due = is_attempted.into_inner().into();
        Ok(Retried { due, held: 0, in_maintenance: 1 - due })
    }

    /// Puts a message on hold until it is released, even across restarts. Returns `false` if it was
    /// already held.
    ///
    /// # Errors
    ///
    /// Fails if the message is not in this host's queue, cannot be read, or is being transferred.
    pub async fn hold(&self, id: EntryId, by: &str) -> Result<bool, OperateError> {
        let each = |state: &mut QueueState, to: &Destination, _| {
            state.evict_cached(id);
            state.schedule.jobs.hold(id, to)
        };
        let is_changed = self.engine.for_each_destination(id, Some(true), each).await?;
        if is_changed {
            self.log(id, "held", by);
        }
        Ok(is_changed)
    }

    /// Returns whether the spool has the message on hold.
    pub fn is_held(&self, id: EntryId) -> bool {
        self.spool().hold_of(id).is_some_and(|hold| hold.is_held())
    }

    /// Releases a held message. Returns `false` if it was not held.
    ///
    /// # Errors
    ///
    /// Fails if the message is not in this host's queue, cannot be read, or is being transferred.
    pub async fn release(&self, id: EntryId, by: &str) -> Result<bool, OperateError> {
        let each = |state: &mut QueueState, to: &Destination, now| {
            self.crashes().release(id);
            state.schedule.release(id, to, now)
        };
        let is_changed = self.engine.for_each_destination(id, Some(false), each).await?;
        if is_changed {
            self.log(id, "released", by);
        }
        Ok(is_changed)
    }

    /// Deletes a message for the recipients that match `meant`, without notifying anybody.
    ///
    /// # Errors
    ///
    /// Returns [`OperateError::NotFound`] if the message is not queued here for a matching
    /// recipient. Also fails if it cannot be read, or is being delivered or transferred.
    pub async fn delete(&self, id: EntryId, meant: &Matcher, by: &str) -> Result<(), OperateError> {
        let (message, recipients, others) = self.engine.remove_jobs(id, meant).await?;
        let text = format!("{REMOVED_BY_OPERATOR}: {by}");
        for recipient in &recipients {
            self.engine.log_status(
                &message,
                *recipient,
                (Status::Removed, Enhanced(5, 0, 0)),
                &text,
                None,
            );
        }
        let update = |recipient| StatusUpdate::Final {
            recipient,
            outcome: RecipientOutcome::Removed,
            dsn: Enhanced(5, 0, 0),
            reply: REMOVED_BY_OPERATOR.to_owned(),
            at_us: wall_us(),
        };
        self.engine.finish_recipients(
            &message,
            recipients.into_iter().map(update).collect(),
            &others,
        );
        Ok(())
    }

    /// Returns a message to its sender now, as if it had expired for the recipients that match
    /// `meant`.
    ///
    /// # Errors
    ///
    /// Returns [`OperateError::NotReported`] if the bounce cannot be stored; the message then stays
    /// queued. Also fails if the message is not queued here for a matching recipient, cannot be
    /// read, or is being delivered or transferred.
    pub async fn bounce(&self, id: EntryId, meant: &Matcher, by: &str) -> Result<(), OperateError> {
        let (message, recipients, others) = self.engine.remove_jobs(id, meant).await?;
        let failure = Failure::local(Enhanced(5, 0, 0), CANCELED_BY_OPERATOR);
        let verdict = Verdict::Fail { reason: Reason::Operator, failure };
        let result = |recipient: &u32| RecipientResult::new(*recipient, verdict.clone());
        let results = recipients.iter().map(result).collect();
        let loaded = Arc::new(LoadedMessage::from_spool(message.clone()));
        let age = self.engine.clock.age(id.time());
        let attempt = Attempt::without_server(id, loaded, age);
        let (results, generated) = self.engine.report_one(&attempt, results).await;
        let failed = results.iter().find(|result| result.outcome().is_none());
        if let Some(failed) = failed {
            self.engine
                .schedule(&retain_recipients(message.pending(), &[recipients, others].concat()));
            return Err(OperateError::NotReported(id, failed.verdict.text()));
        }
        self.log(id, "returned", by);
        let updates = results.iter().filter_map(|result| {
            self.engine.log(&attempt, result);
            let (recipient, dsn) = (result.recipient, result.verdict.enhanced_status());
            let (reply, at_us) = (result.verdict.text(), wall_us());
            let outcome = result.outcome()?;
            Some(StatusUpdate::Final { recipient, outcome, dsn, reply, at_us })
        });
        let updates = updates.collect();
        self.engine.finish_recipients(&message, updates, &others);
        generated.into_iter().for_each(|message| self.accept(message));
        Ok(())
    }

    fn log(&self, id: EntryId, action: &str, by: &str) {
        self.engine.host.log.operator_action(Some(&id.to_string()), action, by);
    }
}

impl Engine {
    async fn find(&self, id: EntryId) -> Result<Message, OperateError> {
        let message = self.read(id).await?.filter(|message| !message.hold.is_copy());
        message.ok_or(OperateError::NotFound(id))
    }

    /// Applies `each` to the message's job at every destination, and stores `is_held` in the spool
    /// if it is given. Returns whether any job changed.
    ///
    /// **Invariant:** a message without jobs is not this host's to change: it is being transferred.
    async fn for_each_destination(
        self: &Arc<Self>,
        id: EntryId,
        is_held: Option<bool>,
        each: impl Fn(&mut QueueState, &Destination, Instant) -> bool,
    ) -> Result<bool, OperateError> {
        let message = self.find(id).await?;
        let destinations = message.envelope.possible_destinations();
        self.update(|state, now| {
            if destinations.iter().all(|to| state.schedule.jobs.state(id, to).is_none()) {
                return Err(OperateError::InTransfer(id));
            }
            let changed = destinations.iter().filter(|to| each(state, to, now)).count();
            if let Some(is_held) = is_held {
                // The hold is stored under the queue lock, so that any later transfer sees it.
                self.host.spool.set_held(id, is_held);
            }
            Ok(changed > 0)
        })
    }

    /// Removes all jobs of a message from the schedule. Returns the message, its pending recipients
    /// that match `meant`, and its other pending recipients.
    ///
    /// **Invariant:** only the task that removes a job from the schedule records the outcome of its
    /// recipients.
    async fn remove_jobs(
        self: &Arc<Self>,
        id: EntryId,
        meant: &Matcher,
    ) -> Result<(Message, Vec<u32>, Vec<u32>), OperateError> {
        let message = self.find(id).await?;
        let removed = self.update(|state, now| state.remove_message(&message, now));
        let removed = removed.ok_or(OperateError::Running(id))?;
        if removed.is_empty() {
            return Err(if self.host.spool.is_queued(id) {
                OperateError::InTransfer(id)
            } else {
                OperateError::NotFound(id)
            });
        }
        let (envelope, view) = (&*message.envelope, self.host.cluster.view());
        let is_meant = |at: &u32| {
            envelope
                .recipients
                .get(*at as usize)
                .is_some_and(|to| meant.includes(&view, envelope, to))
        };
        let (meant, others): (Vec<u32>, Vec<u32>) = removed.into_iter().partition(is_meant);
        if meant.is_empty() {
            self.schedule(&retain_recipients(message.pending(), &others));
            return Err(OperateError::NotFound(id));
        }
        Ok((message, meant, others))
    }

    /// Records the final outcomes in `updates`, and reschedules the remaining recipients, `others`.
    fn finish_recipients(
        self: &Arc<Self>,
        message: &Message,
        updates: Vec<StatusUpdate>,
        others: &[u32],
    ) {
        self.store_results(message.id, &message.envelope, updates);
        if !others.is_empty() {
            return self.schedule(&retain_recipients(message.pending(), others));
        }
        self.note_removed(message.id, &message.envelope);
    }
}

/// Returns `entry` reduced to the given recipients.
fn retain_recipients(mut entry: RecoveredEntry, recipients: &[u32]) -> RecoveredEntry {
    for destination in &mut entry.destinations {
        destination.recipients.retain(|recipient| recipients.contains(recipient));
    }
    entry.destinations.retain(|destination| !destination.recipients.is_empty());
    entry
}
