//! Ends deliveries after `queue.lifetime`.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_cluster::settings;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::Engine;
use super::delivery::LoadError;
use super::state::Job;
use crate::base::smtp::Destination;
use crate::base::system::clock::{self, wall_ms};
use crate::delivery::attempt::Attempt;
use crate::delivery::schedule::{DeferredBy, Rest};
use crate::spool::EntryId;

/// How often the queue is searched.
const INTERVAL: Duration = Duration::from_secs(1);
/// Destinations and jobs that are checked under one lock.
const CHECKED_MAX: usize = 256;
/// Locks in one search. A node with more destinations needs several searches.
const LOCKS_MAX: usize = 64;
/// Messages that expire in parallel, since reports may need DNS lookups.
const PARALLEL_MAX: usize = 16;
/// How long an expired message that cannot be read is left alone.
const UNREADABLE_PAUSE: Duration = Duration::from_mins(1);

/// Searches the queue for expired messages.
pub(super) struct Expiry(pub(super) Arc<Engine>);

impl Expiry {
    /// Search until `stop`.
    pub(super) async fn run(self, stop: CancellationToken) {
        let mut ticks = clock::ticks(INTERVAL);
        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            self.search(&stop).await;
        }
    }

    async fn search(&self, stop: &CancellationToken) {
        let engine = &self.0;
        let view = engine.parts.cluster.view();
        let lifetime = view.settings().get(settings::queue::LIFETIME);
        engine.update(|state, now| state.drop_stale(now));
        // The age of a message is in its ID, and the local clock may be years behind.
        engine.parts.clock.catch_up(engine.parts.cluster.clock(wall_ms()).agreed());
        engine.parts.spool.skip_ids_to(engine.parts.clock.now());
        if !engine.parts.cluster.is_current() {
            return; // the fleet may have extended the lifetime meanwhile
        }
        let timeline = engine.parts.clock.timeline();
        let newest = timeline.before(lifetime);
        let is_expired = |destination: &Destination, id: EntryId| {
            // A domain's own lifetime is never shorter.
            let lifetime = || view.incidents().lifetime(destination.relayed_domain());
            id.time() <= newest && id.time() <= timeline.before(lifetime())
        };
        let mut locks =
            engine.lock().schedule.counts().destinations.div_ceil(CHECKED_MAX).min(LOCKS_MAX);
        while locks > 0 && !stop.is_cancelled() {
            locks -= 1;
            let expired = engine.update(|state, now| {
                let expired = state.schedule.expired(is_expired, CHECKED_MAX).into_iter();
                let jobs = expired.map(|(destination, ticket)| {
                    let error = state.schedule.error_of(&destination);
                    (error, ticket)
                });
                let jobs: Vec<_> = jobs.collect();
                jobs.into_iter().map(|(error, ticket)| (state.job(ticket, now), error)).collect()
            });
            // Where some expired there may be more. Those that could not be ended are found again
            // in the next search.
            locks += usize::from(self.expire_all(expired).await > 0);
        }
    }

    /// Returns the number of jobs that ended.
    async fn expire_all(&self, jobs: Vec<(Job, Option<String>)>) -> usize {
        let mut running = JoinSet::new();
        let mut ended = 0;
        for (job, error) in jobs {
            if running.len() >= PARALLEL_MAX {
                ended += usize::from(matches!(running.join_next().await, Some(Ok(true))));
            }
            running.spawn(expire(Arc::clone(&self.0), job, error));
        }
        ended
            + mxfleet_cluster::results_of(running).await.into_iter().filter(|ended| *ended).count()
    }
}

/// `destination_error`: the last error of the destination itself. Returns `false` if this must
/// be repeated.
async fn expire(engine: Arc<Engine>, mut job: Job, destination_error: Option<String>) -> bool {
    let message = match engine.load(&mut job).await {
        Ok(message) => message,
        Err(error) => {
            let is_gone = matches!(error, LoadError::Gone);
            engine.update(|state, now| {
                let rest = (!is_gone).then(|| Rest {
                    recipients: job.ticket.recipients.clone(),
                    due: now + UNREADABLE_PAUSE,
                    deferred_by: DeferredBy::Message,
                });
                state.schedule.finish(job.ticket, rest, now);
            });
            return is_gone;
        }
    };
    let id = job.ticket.id;
    let age = engine.parts.clock.age(id.time());
    let attempt = Attempt::without_server(id, Arc::clone(&message), age);
    // The last reply about the recipient explains more than an error of the destination.
    let error = |recipient: u32| {
        let reply = message.state(recipient).and_then(|state| state.last_reply.clone());
        reply
            .or_else(|| destination_error.clone())
            .unwrap_or_else(|| "delivery was never attempted".to_owned())
    };
    engine.expire_recipients(job.ticket, attempt, error).await
}
