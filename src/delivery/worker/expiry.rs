//! Expires messages that have been queued for longer than `queue.lifetime`.
//!
//! **Invariant:** a message expires only if it, or its server, has just failed after its lifetime.
//! Age alone causes a last attempt. So nothing expires while this host withholds the attempt, for
//! whatever reason.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::share::{Resource, limited};
use mxfleet_base::smtp::Destination;
use mxfleet_base::system::clock::{self, wall_time, wall_us};
use mxfleet_spool::EntryId;
use mxfleet_state::settings;
use mxfleet_util::Ticks;
use mxfleet_util::workers::is_stopping;
use tokio::task::JoinSet;

use super::Engine;
use super::delivery::LoadError;
use super::maintenance::current_maintenance;
use super::state::Job;
use crate::attempt::{Attempt, LoadedMessage};
use crate::schedule::{DeferredBy, DeferredJob};

/// How often the queue is searched for expired messages.
const INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of destinations and jobs that are checked each time the queue is locked. Those
/// that have expired are ended in parallel, because their bounces may wait for silent name servers.
const CHECKS_PER_LOCK: usize = 256;
/// How often one search may lock the queue without expiring anything. A node with very many
/// destinations needs several searches.
const LOCKS_PER_SEARCH: usize = 64;
/// How long an expired message that cannot be read is left alone.
const UNREADABLE_PAUSE: Duration = Duration::from_mins(1);
/// How long a failure counts as evidence that a server is still failing. This is longer than a
/// search of all destinations takes.
const EVIDENCE_AGE_MAX: Duration = Duration::from_secs(10);

/// The background task that searches the queue for expired messages.
pub(super) struct ExpirySearch(pub(super) Arc<Engine>);

impl Engine {
    /// Reports gathered failures and limited parties every second, until the stop.
    pub(super) async fn report_periodically(self: Arc<Self>) {
        let mut ticks = Ticks::new(INTERVAL);
        while ticks.tick().await {
            self.report_all_gathered();
            for party in self.lock().schedule.limited_parties() {
                limited::note(Resource::Connections, party);
            }
        }
    }
}

impl ExpirySearch {
    /// Expires queued mail every second, until the stop.
    pub(super) async fn run(self) {
        let mut ticks = Ticks::new(INTERVAL);
        while ticks.tick().await {
            self.search().await;
        }
    }

    async fn search(&self) {
        let engine = &self.0;
        let view = engine.host.cluster.view();
        let lifetime = view.settings().get(settings::queue::LIFETIME);
        engine.update(|state, now| state.drop_stale(now));
        // The queue clock must catch up with the fleet: a message's age follows from its ID, and
        // the local clock may be years behind.
        engine.clock.catch_up(engine.host.cluster.clock(wall_time()).agreed());
        engine.host.spool.skip_ids_to(engine.clock.now());
        if !engine.host.cluster.is_current() {
            return; // the fleet may have extended the lifetime meanwhile
        }
        let timeline = engine.clock.timeline();
        let newest = timeline.cutoff_for_age(lifetime);
        if engine.host.spool.stats().oldest.is_some_and(|oldest| oldest > newest) {
            return;
        }
        let is_expired = |destination: &Destination, id: EntryId| {
            // A domain's own lifetime is never shorter than `queue.lifetime`, so it is looked up
            // only for mail older than that.
            let lifetime = || view.incidents().queue_lifetime(destination.row(&view));
            id.time() <= newest
                && id.time() <= timeline.cutoff_for_age(lifetime())
                && current_maintenance(&engine.host.cluster, destination).is_none()
        };
        let mut locks = engine
            .lock()
            .schedule
            .counts()
            .destinations
            .div_ceil(CHECKS_PER_LOCK)
            .min(LOCKS_PER_SEARCH);
        while locks > 0 && !is_stopping() {
            locks -= 1;
            let expired = engine.update(|state, now| {
                let expired = state.schedule.take_expired(is_expired, CHECKS_PER_LOCK).into_iter();
                expired.map(|ticket| state.job(ticket, now)).collect()
            });
            // If some jobs have expired, there may be more, so this round is not counted. Jobs that
            // could not be ended are found again by the next search.
            locks += usize::from(self.expire_all(expired).await > 0);
        }
    }

    /// Expires `jobs` in parallel, and returns how many of them have ended.
    async fn expire_all(&self, jobs: Vec<Job>) -> usize {
        let start = |job| expire(Arc::clone(&self.0), job);
        let running: JoinSet<bool> = jobs.into_iter().map(start).collect();
        mxfleet_util::results_of(running).await.into_iter().filter(|ended| *ended).count()
    }
}

/// Ends a job that has exceeded its lifetime, or gives it a last attempt. Returns whether the job
/// has ended.
async fn expire(engine: Arc<Engine>, mut job: Job) -> bool {
    let message = match engine.load(&mut job).await {
        Ok(message) => message,
        Err(error) => {
            let is_gone = matches!(error, LoadError::Gone);
            engine.update(|state, now| {
                let rest = (!is_gone).then(|| DeferredJob {
                    recipients: job.ticket.recipients.clone(),
                    due: now + UNREADABLE_PAUSE,
                    deferred_by: DeferredBy::Message,
                });
                state.schedule.finish(job.ticket, rest, now);
            });
            return is_gone;
        }
    };
    let (id, destination) = (job.ticket.id, job.ticket.destination.clone());
    let age = engine.clock.age(id.time());
    let view = engine.host.cluster.view();
    let lifetime = view.incidents().queue_lifetime(destination.row(&view));
    let window = age.saturating_sub(lifetime).min(EVIDENCE_AGE_MAX);
    let destination_error = engine.update(|state, now| {
        let failed = state.schedule.last_failure(&destination)?;
        state.schedule.last_error(&destination).filter(|_| now.duration_since(failed) <= window)
    });
    if destination_error.is_none() && !was_deferred_within(window, &job, &message) {
        engine.update(|state, now| {
            state.schedule.restore(job.ticket, now);
            state.schedule.retry(id, &destination, now)
        });
        return false;
    }
    let attempt = Attempt::without_server(id, Arc::clone(&message), age);
    // The last reply about the recipient explains more than an error of the destination.
    let error = |recipient: u32| {
        let reply = message.state(recipient).and_then(|state| state.last_reply.clone());
        reply.or_else(|| destination_error.clone()).unwrap_or_default()
    };
    engine.crashes.run_tracked(id, pin!(engine.expire_recipients(job.ticket, attempt, error))).await
}

/// Returns whether an attempt has failed for each recipient of a job within the last `window`.
fn was_deferred_within(window: Duration, job: &Job, message: &LoadedMessage) -> bool {
    let period_us = wall_us().saturating_sub(clock::micros(window))..=wall_us();
    job.ticket.recipients.as_slice().iter().all(|recipient| {
        let state = message.state(*recipient).filter(|state| state.attempts > 0);
        state.and_then(|state| state.at_us).is_some_and(|at_us| period_us.contains(&at_us))
    })
}
