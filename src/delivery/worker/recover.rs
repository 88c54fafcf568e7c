//! Schedules the messages that were found in the spool at startup, or came from another host.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::share::{Author, Party};
use mxfleet_base::system::clock::wall_us;
use mxfleet_base::telemetry::delivery_log::Status;
use mxfleet_spool::{
    EntryId, Message, ReadError, RecipientOutcome, RecoveredDestination, RecoveredEntry,
    StatusUpdate,
};
use mxfleet_state::settings;

use super::{Engine, QueueManager, connection_limit};
use crate::schedule::{Due, Flow, JobState, NewJob, Recipients};

/// Generated mail waits this long at startup if the message that it responds to is still queued.
/// That message is completed first, so that another crash does not generate the mail again.
const GENERATED_PAUSE: Duration = Duration::from_secs(5);

impl QueueManager {
    /// Schedules the messages that were found in the spool, and returns their number.
    pub fn recover(
        &self,
        entries: impl Iterator<Item = Result<RecoveredEntry, ReadError>>,
    ) -> usize {
        let mut recovered = 0;
        for entry in entries {
            match entry {
                Ok(entry) => {
                    self.engine.schedule(&entry);
                    recovered += 1;
                }
                Err(ReadError::Corrupt(id)) => {
                    tracing::error!(%id, "moved a damaged message into the folder `corrupt`");
                }
                Err(ReadError::Io { id, source }) => {
                    tracing::error!(%id, %source, "cannot read a message; trying again later");
                    self.engine.lock().unread.push_back(id);
                }
            }
        }
        recovered
    }

    /// Records the results that a crash kept from reaching the spool. This runs before any delivery
    /// begins.
    pub(super) async fn complete_interrupted(&self) {
        let engine = &self.engine;
        for id in engine.handlers.recovery.incomplete_messages() {
            match engine.read(id).await {
                // A message without jobs stays unscheduled, because another host may have taken it
                // over.
                Ok(Some(message)) => self.recover_message(message, false).await,
                Ok(None) => {}
                Err(error) => tracing::debug!(%id, %error, "reading it again later"),
            }
        }
    }

    /// Tries again to read and schedule the messages that could not be read at startup.
    pub(super) async fn retry_unreadable(&self) {
        let engine = &self.engine;
        let ids = std::mem::take(&mut engine.lock().unread);
        for id in ids {
            match engine.read(id).await {
                Ok(Some(message)) => self.recover_message(message, true).await,
                Ok(None) | Err(ReadError::Corrupt(_)) => {}
                Err(ReadError::Io { .. }) => engine.lock().unread.push_back(id),
            }
        }
    }

    /// Records the results of a message that are missing from the spool. Schedules its remaining
    /// recipients if the message was scheduled before, or `is_new` is set.
    pub async fn recover_message(&self, mut message: Message, is_new: bool) {
        let engine = &self.engine;
        let id = message.id;
        let updates = match engine.is_poison(id) {
            true => Vec::new(),
            false => {
                self.crashes()
                    .run_tracked(id, pin!(engine.handlers.recovery.unrecorded_results(&message)))
                    .await
            }
        };
        for update in &updates {
            let StatusUpdate::Final { recipient, outcome, dsn, reply, .. } = update else {
                continue;
            };
            let status = match outcome {
                RecipientOutcome::Delivered => Status::Sent,
                RecipientOutcome::Failed
                | RecipientOutcome::KeptAfterBounce
                | RecipientOutcome::Removed => Status::Bounced,
                RecipientOutcome::Suppressed
                | RecipientOutcome::Kept
                | RecipientOutcome::Quarantined => Status::Failed,
            };
            engine.log_status(&message, *recipient, (status, *dsn), reply, None);
            if let Some(state) = message.states.get_mut(*recipient as usize) {
                state.outcome = Some(*outcome);
            }
        }
        engine.store_results(id, &message.envelope, updates);
        let destinations = message.envelope.by_destination(|_| true);
        let remaining = message.pending();
        let was_scheduled = engine.update(|state, now| {
            let mut was_scheduled = false;
            for (first, _) in destinations {
                // The jobs of a domain's routes are scheduled together, so both go or both stay.
                let routes = [first.on_second_route(), first];
                let states = routes.each_ref().map(|to| state.schedule.jobs.state(id, to));
                was_scheduled |= states != [None, None];
                if !states.contains(&Some(JobState::Running)) {
                    routes.iter().for_each(|to| _ = state.schedule.remove(id, to, now));
                }
            }
            was_scheduled
        });
        if remaining.destinations.is_empty() {
            engine.handlers.recovery.on_removed(id, &message.envelope);
            engine.host.log.removed(&id.to_string());
        } else if is_new || was_scheduled {
            engine.schedule(&remaining);
        }
    }
}

impl Engine {
    pub(super) fn schedule(self: &Arc<Self>, entry: &RecoveredEntry) {
        if !entry.hold.is_ours() {
            return; // another host delivers it
        }
        self.handlers.recovery.on_found(entry);
        self.clock.skip_to(entry.id.time());
        let view = self.host.cluster.view();
        let now_us = wall_us();
        let retry_max = view.settings().get(settings::queue::RETRY_MAX);
        let original = entry.generated.as_ref().and_then(|generated| generated.id.parse().ok());
        let is_original_queued = original.is_some_and(|id: EntryId| self.host.spool.is_waiting(id));
        let pause = if is_original_queued { GENERATED_PAUSE } else { Duration::ZERO };
        let is_held = entry.hold.is_held() || self.hold_if_poison(entry.id);
        let is_late =
            self.clock.age(entry.id.time()) >= view.settings().get(settings::queue::WARN_AFTER);
        self.update(|state, now| {
            state.late_arrivals.extend(is_late.then_some(entry.id));
            for RecoveredDestination { destination, recipients, due_us } in &entry.destinations {
                let Some(recipients) = Recipients::new(recipients) else { continue };
                if state.schedule.jobs.state(entry.id, &destination.on_second_route()).is_some() {
                    continue; // as for a job on the first route, which `add` leaves alone
                }
                // The wait is capped below, in case the wall clock was turned back.
                let wait = Duration::from_micros(due_us.saturating_sub(now_us));
                let due = match is_held {
                    true => Due::Held,
                    false => Due::At(now + wait.min(retry_max.saturating_mul(2)).max(pause)),
                };
                let (id, bytes, limit) =
                    (entry.id, entry.bytes, connection_limit(&view, destination));
                let is_generated = destination.relayed_domain().is_none();
                let author = Author::new(is_generated, entry.generated.as_ref());
                let arrival = NewJob {
                    id,
                    destination,
                    recipients,
                    bytes,
                    flow: Flow::Recovered,
                    is_reputable: false,
                    due,
                    limit,
                    party: Party::of_mail(destination.owner(), author),
                };
                state.schedule.add(arrival, now);
            }
        });
        let view = self.host.cluster.view();
        let mut rows = entry.destinations.iter().filter_map(|to| to.destination.routed_by(&view));
        if rows.any(|row| view.second_list_version(row).is_some()) {
            self.note_misrouted([entry.id]);
        }
    }
}
