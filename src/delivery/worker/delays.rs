//! Finds messages that have been queued for longer than `queue.warn_after`.
//!
//! Queue IDs are timestamps, so a cursor follows them through the spool, and visits each message
//! once. Mail that comes from another host may be behind the cursor, and is visited on arrival. The
//! spool records which senders were notified, so that a restart does not notify them again.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::system::clock::{self, wall_us};
use mxfleet_spool::{EntryId, ReadError};
use mxfleet_state::settings;
use mxfleet_util::Ticks;
use mxfleet_util::workers::is_stopping;

use super::Engine;
use super::delivery::LoadError;
use super::interface::{DelayReport, DelayedRecipients};
use super::state::Job;
use crate::attempt::Attempt;
use crate::schedule::JobState;

/// How often the cursor advances.
const INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of delayed messages that are processed in each interval. Each must be read
/// from the spool.
const MESSAGES_MAX: usize = 200;

/// The background task that finds the messages that need a delay warning.
pub(super) struct DelaySearch(pub(super) Arc<Engine>);

impl DelaySearch {
    /// Reports delayed messages every second, until the stop.
    pub(super) async fn run(self) {
        let (spool, mut ticks) = (&self.0.host.spool, Ticks::new(INTERVAL));
        // `due` also has the messages that were being delivered, or could not be reported.
        let (mut cursor, mut due) = (None, VecDeque::new());
        while ticks.tick().await {
            let after = self.0.host.cluster.view().settings().get(settings::queue::WARN_AFTER);
            let newest = self.0.clock.timeline().cutoff_for_age(after);
            let arrived = std::mem::take(&mut self.0.lock().late_arrivals);
            due.extend(arrived.into_iter().filter(|id| Some(*id) <= cursor));
            while let Some(id) = spool.next_id(cursor).filter(|id| id.time() <= newest) {
                cursor = Some(id);
                due.extend(spool.is_queued(id).then_some(id));
            }
            for _ in 0..due.len().min(MESSAGES_MAX) {
                let Some(id) = due.pop_front().filter(|_| !is_stopping()) else { break };
                if !self.0.crashes.run_tracked(id, pin!(self.report_message(id))).await {
                    due.push_back(id);
                }
            }
        }
    }

    /// Reports the delay of a message at each of its destinations, unless it is on hold. Returns
    /// `false` if that must be repeated.
    async fn report_message(&self, id: EntryId) -> bool {
        let message = match self.0.read(id).await {
            Ok(Some(message)) => message,
            Ok(None) | Err(ReadError::Corrupt(_)) => return true,
            Err(ReadError::Io { .. }) => return false,
        };
        let mut is_done = true;
        for destination in message.envelope.possible_destinations() {
            let taken = self.0.update(|state, now| {
                let jobs = &mut state.schedule.jobs;
                is_done &= jobs.state(id, &destination) != Some(JobState::Running);
                let ticket = jobs.take_waiting(id, &destination)?;
                Some((state.job(ticket, now), state.schedule.last_error(&destination)))
            });
            if let Some((job, error)) = taken {
                is_done &= self.report(job, error).await;
            }
        }
        is_done
    }

    /// Reports the delay of a job, and returns the job to the schedule. Returns `false` if the
    /// report must be retried.
    async fn report(&self, mut job: Job, error: Option<String>) -> bool {
        let engine = &self.0;
        let message = match engine.load(&mut job).await {
            Ok(message) => message,
            Err(LoadError::Gone) => {
                engine.update(|state, now| state.schedule.finish(job.ticket, None, now));
                return true;
            }
            Err(LoadError::Unreadable | LoadError::NoPermit | LoadError::Misrouted) => {
                self.return_to_wait(job);
                return false;
            }
        };
        let id = job.ticket.id;
        let attempt = Attempt::without_server(id, message, engine.clock.age(id.time()));
        let wait = job.ticket.due.saturating_duration_since(clock::now());
        let due_us = wall_us().saturating_add(clock::micros(wait));
        let late =
            DelayedRecipients { recipients: job.ticket.recipients.as_slice(), due_us, error };
        let report = engine.handlers.reporter.report_delay(&attempt, late).await;
        if let Some(DelayReport { updates, .. }) = &report {
            engine.host.spool.record(id, updates.clone());
        }
        self.return_to_wait(job);
        let is_reported = report.is_some();
        report.and_then(|report| report.generated).into_iter().for_each(|dsn| engine.accept(dsn));
        is_reported
    }

    fn return_to_wait(&self, job: Job) {
        self.0.update(|state, now| state.schedule.restore(job.ticket, now));
    }
}
