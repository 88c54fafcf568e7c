//! Finds messages that have been queued for longer than `queue.warn_after`.
//!
//! The queue is searched continuously, a part of it each second. One pass covers the messages that
//! became old enough since the previous pass. The spool records which senders were notified, so
//! that a restart does not notify them again.

use std::collections::HashSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::system::clock::{self, wall_us};
use mxfleet_spool::EntryId;
use mxfleet_state::settings;
use mxfleet_util::Ticks;
use tokio_util::sync::CancellationToken;

use super::Engine;
use super::delivery::LoadError;
use super::interface::{DelayReport, DelayedRecipients};
use super::state::Job;
use crate::attempt::Attempt;

/// How often a part of the queue is searched for delayed messages.
const INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of jobs that are checked each time the queue is locked.
const JOBS_PER_LOCK: usize = 4096;
/// The maximum number of times that the search locks the queue in each interval.
const LOCKS_PER_INTERVAL: usize = 64;
/// The maximum number of delayed messages that are processed in each interval. Each must be read
/// from the spool.
const MESSAGES_MAX: usize = 200;

/// The messages that one pass through the queue considers for a delay warning.
#[derive(Debug, Default)]
struct SearchPass {
    /// The exclusive lower bound for the arrival time of the messages in this pass.
    after_us: u64,
    /// The inclusive upper bound for the arrival time of the messages in this pass.
    up_to_us: u64,
    /// The messages left over from earlier passes, because they were being delivered or their delay
    /// could not be reported.
    missed: HashSet<EntryId>,
}

impl SearchPass {
    fn covers(&self, id: EntryId) -> bool {
        (id.micros() > self.after_us && id.micros() <= self.up_to_us) || self.missed.contains(&id)
    }

    fn next(&mut self, newest_us: u64) {
        self.after_us = self.up_to_us;
        self.up_to_us = self.up_to_us.max(newest_us);
    }
}

/// The background task that searches the queue for messages that need a delay warning.
pub(super) struct DelaySearch(pub(super) Arc<Engine>);

impl DelaySearch {
    /// Searches for delayed messages every second, until `stop` is canceled.
    pub(super) async fn run(self, stop: CancellationToken) {
        let mut ticks = Ticks::new(INTERVAL);
        let mut pass = SearchPass::default();
        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            self.search(&mut pass, &stop).await;
        }
    }

    async fn search(&self, pass: &mut SearchPass, stop: &CancellationToken) {
        let engine = &self.0;
        let warn_after = engine.parts.cluster.view().settings().get(settings::queue::WARN_AFTER);
        let newest_us = engine.parts.clock.timeline().cutoff_for_age(warn_after).us;
        let mut left = MESSAGES_MAX;
        for _ in 0..LOCKS_PER_INTERVAL {
            if left == 0 || stop.is_cancelled() {
                return;
            }
            let (jobs, running, is_end) = engine.update(|state, now| {
                let swept = state.schedule.jobs.sweep(|id| pass.covers(id), JOBS_PER_LOCK, left);
                let job = |(destination, ticket)| {
                    let error = state.schedule.last_error(&destination);
                    (state.job(ticket, now), error)
                };
                let jobs: Vec<_> = swept.taken.into_iter().map(job).collect();
                (jobs, swept.running, swept.is_end)
            });
            left = left.saturating_sub(jobs.len());
            for (job, error) in jobs {
                let id = job.ticket.id;
                pass.missed.remove(&id);
                if !engine.parts.crashes.run_tracked(id, pin!(self.report(job, error))).await {
                    pass.missed.insert(id);
                }
            }
            pass.missed.extend(running);
            if is_end {
                // No pass finds a message again that was delivered in the meantime.
                pass.missed.retain(|id| engine.parts.spool.owns(*id));
                return pass.next(newest_us);
            }
        }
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
            Err(LoadError::Unreadable | LoadError::NoPermit) => {
                self.return_to_wait(job);
                return false;
            }
        };
        let id = job.ticket.id;
        let attempt = Attempt::without_server(id, message, engine.parts.clock.age(id.time()));
        let wait = job.ticket.due.saturating_duration_since(clock::now());
        let due_us = wall_us().saturating_add(clock::micros(wait));
        let late =
            DelayedRecipients { recipients: job.ticket.recipients.as_slice(), due_us, error };
        let report = engine.parts.reporter.report_delay(&attempt, late).await;
        if let Some(DelayReport { updates, .. }) = &report {
            engine.parts.spool.record(id, updates.clone());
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
