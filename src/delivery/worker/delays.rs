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
use mxfleet_cluster::{Ticks, settings};
use mxfleet_spool::EntryId;
use tokio_util::sync::CancellationToken;

use super::Engine;
use super::delivery::LoadError;
use super::interface::{DelayReport, Delayed};
use super::state::Job;
use crate::attempt::Attempt;

/// How often a part of the queue is searched.
const INTERVAL: Duration = Duration::from_secs(1);
/// Jobs that are checked under one lock.
const CHECKED_MAX: usize = 4096;
/// Locks in each interval.
const LOCKS_MAX: usize = 64;
/// Messages that are processed in each interval. Each must be read.
const MESSAGES_MAX: usize = 200;

/// One pass through the queue.
#[derive(Debug, Default)]
struct Pass {
    /// It covers messages that are newer than this,
    after_us: u64,
    /// but not newer than this,
    up_to_us: u64,
    /// and those of earlier passes that were being delivered or could not be reported.
    missed: HashSet<EntryId>,
}

impl Pass {
    fn covers(&self, id: EntryId) -> bool {
        (id.micros() > self.after_us && id.micros() <= self.up_to_us) || self.missed.contains(&id)
    }

    fn next(&mut self, newest_us: u64) {
        self.after_us = self.up_to_us;
        self.up_to_us = self.up_to_us.max(newest_us);
    }
}

/// Searches the queue for delayed messages.
pub(super) struct DelaySearch(pub(super) Arc<Engine>);

impl DelaySearch {
    /// Search until `stop`.
    pub(super) async fn run(self, stop: CancellationToken) {
        let mut ticks = Ticks::new(INTERVAL);
        let mut pass = Pass::default();
        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            self.search(&mut pass, &stop).await;
        }
    }

    async fn search(&self, pass: &mut Pass, stop: &CancellationToken) {
        let engine = &self.0;
        let warn_after = engine.parts.cluster.view().settings().get(settings::queue::WARN_AFTER);
        let newest_us = engine.parts.clock.timeline().before(warn_after).us;
        let mut left = MESSAGES_MAX;
        for _ in 0..LOCKS_MAX {
            if left == 0 || stop.is_cancelled() {
                return;
            }
            let (jobs, running, is_end) = engine.update(|state, now| {
                let swept = state.schedule.jobs.sweep(|id| pass.covers(id), CHECKED_MAX, left);
                let job = |(destination, ticket)| {
                    let error = state.schedule.error_of(&destination);
                    (state.job(ticket, now), error)
                };
                let jobs: Vec<_> = swept.taken.into_iter().map(job).collect();
                (jobs, swept.running, swept.is_end)
            });
            left = left.saturating_sub(jobs.len());
            for (job, error) in jobs {
                let id = job.ticket.id;
                pass.missed.remove(&id);
                if !engine.parts.crashes.watch(id, pin!(self.report(job, error))).await {
                    pass.missed.insert(id);
                }
            }
            pass.missed.extend(running);
            if is_end {
                return pass.next(newest_us);
            }
        }
    }

    /// Returns `false` if this must be repeated.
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
        let late = Delayed { recipients: job.ticket.recipients.as_slice(), due_us, error };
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
