//! The queue manager, which delivers queued messages.
//!
//! [`QueueManager::accept`] takes a message that was just stored, [`QueueManager::recover`] those
//! that were found at startup. [`QueueManager::run`] delivers them until each recipient has a final
//! outcome. `delivery.rs` shows the path of a delivery from top to bottom, and `results.rs` what
//! happens with its results. The queue manager knows nothing of bounces, customers or operators:
//! see `interface.rs`.
//!
//! **Invariant:** a result is recorded in the spool before the schedule forgets the job, so that a
//! crash in between repeats an attempt but loses nothing.
//!
//! **Invariant:** the lock on the queue's state is not held during I/O or an `await`.

mod arrival;
mod bounce;
mod crashes;
mod delays;
mod delivery;
mod expiry;
mod follow;
mod gathered;
mod interface;
mod kept;
mod maintenance;
mod offer;
mod operate;
mod outages;
mod poison;
mod recover;
mod requeue;
mod results;
mod servers;
mod state;
mod suspended;
mod sweep;
#[cfg(feature = "testing")]
pub mod testing;
mod transfer;
mod verdicts;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use crashes::{CrashCounts, PreviousExit};
use delays::DelaySearch;
use expiry::ExpirySearch;
use futures_util::future::BoxFuture;
pub use interface::{
    DelayReport, DelayedRecipients, Holders, LocalDelivery, Recovery, ReportOutcome, Reporter,
};
use mxfleet_base::config::Limits;
use mxfleet_base::share::{Pool, Resource};
use mxfleet_base::smtp::{Destination, Enhanced};
use mxfleet_base::system::clock::{self, micros, wall_time};
use mxfleet_base::system::queue_clock::{QueueClock, Timeline};
use mxfleet_base::system::random::random_u64;
use mxfleet_base::telemetry::attempts;
use mxfleet_base::telemetry::delivery_log::{self, Delays, DuplicateCause, Status};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_spool::{EntryId, Message, Queued, ReadError, Spool};
use mxfleet_state::State;
use mxfleet_state::domains::Period;
use mxfleet_util::UnixTime;
use mxfleet_util::workers::{Supervisor, worker};
use mxfleet_util::{Added, Ticks, spawn_blocking};
pub use operate::{OperateError, Retried};
pub use outages::OutageMail;
use parking_lot::{Mutex, MutexGuard};
pub use requeue::PARALLEL_MAX;
pub use results::truncate_reply;
use servers::connection_limit;
use state::{Job, QueueState};
use suspended::SuspendedSearch;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
pub use transfer::TakeError;

use crate::OwnHost;
use crate::attempt::ReturnPaths;
use crate::health::ServerHealth;
use crate::route::{affects_deliveries, has_same_smarthost, is_unchanged};
use crate::schedule::{Permit, Schedule, ScheduleLimits};

/// How often messages that could not be read at startup are read again.
const REREAD_PAUSE: Duration = Duration::from_mins(1);

/// What the queue manager calls in higher layers.
pub struct Handlers {
    /// The component that acts on delivery results, for example by writing bounces.
    pub reporter: Arc<dyn Reporter>,
    /// The component that completes work that a crash interrupted.
    pub recovery: Arc<dyn Recovery>,
    /// The component that delivers mail to this host's own addresses.
    pub local: Arc<dyn LocalDelivery>,
    /// The component that replaces the return paths of relayed messages.
    pub return_paths: Arc<dyn ReturnPaths>,
}

/// The service that delivers all queued mail of a node. Clones are handles to the same queue.
#[derive(Clone)]
pub struct QueueManager {
    engine: Arc<Engine>,
}

struct Engine {
    /// The parts of the node that the queue shares with others.
    host: OwnHost,
    handlers: Handlers,
    /// The clock that measures the age of messages.
    clock: Arc<QueueClock>,
    /// The interface to the hosts that hold copies of this host's messages.
    holders: Arc<dyn Holders>,
    /// The crash count of each message, by which poison messages are found.
    crashes: CrashCounts,
    state: Mutex<QueueState>,
    kept: kept::KeptMailState,
    /// The delayed messages that were delivered, by domain (`outages.rs`).
    delivered_late: Mutex<HashMap<Period, u64>>,
    /// The signal that wakes the main loop when something is due earlier than planned.
    alarm: Notify,
    /// The signal that messages may be misrouted (`follow.rs`).
    has_misrouted: Notify,
    /// The token that is canceled after `shutdown_timeout`, to cut off running attempts.
    aborting: CancellationToken,
    tasks: TaskTracker,
    /// The messages whose results are being reported.
    reporting: Pool,
    /// The failed recipients that wait for the others of their message (`gathered.rs`).
    gathering: Pool,
    runtime: Handle,
}

impl QueueManager {
    /// Returns the current view of the replicated state.
    pub fn state(&self) -> Arc<State> {
        self.engine.host.cluster.view()
    }

    /// Creates the manager, within a Tokio runtime. Deliveries begin with [`QueueManager::run`].
    pub fn new(
        host: &OwnHost,
        handlers: Handlers,
        clock: Arc<QueueClock>,
        holders: Arc<dyn Holders>,
        crashes: CrashCounts,
    ) -> Self {
        attempts::create_series();
        let limits = &host.limits;
        let bounds = ScheduleLimits {
            connections_max: limits.outbound_connections_max,
            window_start: limits.initial_destination_concurrency,
            probe_pause_min: limits.probe_pause_min,
            probe_pause_max: limits.probe_pause_max,
        };
        let reporting = Pool::new(Resource::Results, limits.results_waiting_max);
        let schedule = Schedule::new(&bounds, clock::now(), random_u64());
        let engine = Engine {
            host: host.clone(),
            handlers,
            clock,
            holders,
            crashes,
            state: Mutex::new(QueueState::new(schedule)),
            kept: kept::KeptMailState::default(),
            delivered_late: Mutex::default(),
            alarm: Notify::new(),
            has_misrouted: Notify::new(),
            aborting: CancellationToken::new(),
            tasks: TaskTracker::new(),
            reporting,
            gathering: Pool::new(Resource::Results, gathered::RECIPIENTS_MAX),
            runtime: Handle::current(),
        };
        Self { engine: Arc::new(engine) }
    }

    /// Schedules a message that was just stored.
    pub fn accept(&self, queued: Queued) {
        self.engine.accept(queued);
    }

    /// Delivers mail until `workers` stop, then gives running transactions `shutdown_timeout` to
    /// end. The caller must be one of these workers.
    pub fn run(self, workers: Supervisor) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let engine = &self.engine;
            self.report_suspects().await;
            self.complete_interrupted().await;
            engine.update(|state, _| (state.is_running, state.is_recovered) = (true, true));
            workers.start_graceful("queue-expiry", ExpirySearch(Arc::clone(engine)).run());
            // A search lasts as long as mail expires, and other mail must not wait for that.
            workers.start_graceful("failure-reports", Arc::clone(engine).report_periodically());
            workers.start_graceful("delay-warnings", DelaySearch(Arc::clone(engine)).run());
            workers.start_graceful("suspended-mail", SuspendedSearch(Arc::clone(engine)).run());
            workers.start_graceful("kept-mail", self.clone().sweep_kept());
            let mut tables = engine.host.cluster.watch();
            let mut known = engine.host.cluster.view();
            engine.find_misrouted(&State::default(), &known);
            workers.start("mailbox-moves", Arc::clone(engine).follow_mailboxes());
            let mut reread = Ticks::new(REREAD_PAUSE);
            let mut scan_at = clock::now();
            loop {
                let may_scan = scan_at <= clock::now();
                let alarm =
                    engine.lock().arm_timer().unwrap_or_else(|| clock::now() + REREAD_PAUSE);
                tokio::select! {
                    () = workers.stop.cancelled() => break,
                    () = tokio::time::sleep_until(alarm.into()) => engine.update(|_, _| ()),
                    () = engine.alarm.notified() => {}
                    true = reread.tick() => {
                        self.retry_unreadable().await;
                        self.forget_suspects();
                        engine.health().expire(wall_time());
                        self.save_clock().await;
                    }
                    () = tokio::time::sleep_until(scan_at.into()), if !may_scan => {}
                    // A scan visits every destination, so a burst of changes shares one.
                    Ok(()) = tables.changed(), if may_scan => {
                        let old = std::mem::replace(&mut known, engine.host.cluster.view());
                        if affects_deliveries(&old, &known) {
                            engine.apply_limits();
                            engine.find_misrouted(&old, &known);
                            engine.retry_rerouted(&old, &known);
                            scan_at = clock::now() + self.with_schedule(crate::schedule::scan_pause);
                        }
                    }
                }
            }
            engine.stop().await;
            self.save_clock().await;
        })
    }

    /// Runs in place of [`QueueManager::run`], and delivers nothing until the stop. Operators
    /// can still list, hold and delete messages.
    pub async fn run_paused(&self) {
        self.report_suspects().await;
        let tidy = async {
            let mut ticks = Ticks::new(REREAD_PAUSE);
            while ticks.tick().await {
                self.engine.update(|state, now| state.drop_stale(now));
                self.save_clock().await;
            }
        };
        tokio::join!(worker("kept-mail", self.clone().sweep_kept()), worker("queue", tidy));
        self.engine.stop().await;
    }

    async fn save_clock(&self) {
        let clock = Arc::clone(&self.engine.clock);
        if let Ok(Err(error)) = spawn_blocking(move || clock.save()).await {
            tracing::warn!(%error, "cannot save the time of the queue");
        }
    }

    /// Calls `read` with the schedule. The queue is locked meanwhile, so `read` must be quick.
    pub fn with_schedule<R>(&self, read: impl FnOnce(&Schedule<EntryId>) -> R) -> R {
        read(&self.engine.lock().schedule)
    }

    /// Starts the deliveries that are due. A test calls this after advancing the clock.
    #[cfg(feature = "testing")]
    pub fn start_due(&self) {
        self.engine.update(|_, _| ());
    }

    /// Returns the routes whose queued mail has changed, or whose server has failed, since the last
    /// call.
    pub fn take_changed_domains(&self) -> BTreeSet<String> {
        let changed = self.engine.lock().schedule.take_changed();
        changed.iter().map(Destination::route_name).collect()
    }

    /// Returns the IDs of the messages with an attempt or a requeue in progress, or with results
    /// that are about to be recorded.
    pub fn running(&self) -> HashSet<EntryId> {
        let requeued = self.engine.kept.busy.lock().clone();
        let state = self.engine.lock();
        let attempted = state.schedule.jobs.running_ids().into_iter();
        let requeued = requeued.into_iter().flat_map(|id| [id, id.renewed()]);
        let gathered = state.gathered.iter().filter(|(_, failures)| !failures.is_stalled());
        attempted.chain(gathered.map(|(id, _)| *id)).chain(requeued).collect()
    }

    /// Returns the messages that a destination will probably get next: up to `count` per lane.
    pub fn upcoming(&self, to: &Destination, count: usize) -> Vec<EntryId> {
        self.engine.lock().schedule.jobs.upcoming(to, clock::now(), count)
    }

    pub fn spool(&self) -> &Spool {
        &self.engine.host.spool
    }

    /// Returns the `[limits]` section of this host's configuration.
    pub fn limits(&self) -> &Limits {
        &self.engine.host.limits
    }

    /// Returns what this host has concluded about servers from their recent replies.
    pub fn health(&self) -> &ServerHealth {
        self.engine.health()
    }

    /// Returns the clock that supplies the timestamps in queue IDs.
    pub fn clock(&self) -> &QueueClock {
        &self.engine.clock
    }

    /// Returns the timeline on which the age of queued messages is measured.
    pub fn timeline(&self) -> Timeline {
        self.engine.clock.timeline()
    }

    /// Reads a message and its current state from the spool. Returns `None` if it is not there.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be read, or the stored message is damaged.
    pub async fn read(&self, id: EntryId) -> Result<Option<Message>, ReadError> {
        self.engine.read(id).await
    }
}

impl Engine {
    fn health(&self) -> &ServerHealth {
        self.host.client.health()
    }

    fn apply_limits(self: &Arc<Self>) {
        self.update(|state, now| {
            let view = self.host.cluster.view();
            let limit = |destination: &Destination| connection_limit(&view, destination);
            state.schedule.set_limits(limit, now);
        });
    }

    /// Retries the mail of domains whose servers, TLS policy or options have changed between
    /// `known` and `view`, because the reason for the delay may be gone.
    fn retry_rerouted(self: &Arc<Self>, known: &State, view: &State) {
        // New domains are skipped: nothing has delayed their mail, and no reply is outdated.
        let is_new = |domain: &str| {
            known.row_of(domain).is_none() && known.domains().former_owners(domain).next().is_none()
        };
        let is_rerouted = |destination: &Destination| {
            if destination.relayed_domain().is_none() && !has_same_smarthost(known, view) {
                return true;
            }
            !is_unchanged(destination, known, view) && !is_new(destination.domain())
        };
        self.update(|state, now| state.schedule.retry_where(is_rerouted, now));
    }

    /// Returns the index in `servers` of the server that the connection may be opened to now. An
    /// empty `servers` records that the destination has no server.
    fn choose_server(self: &Arc<Self>, permit: &Permit, servers: &[SocketAddr]) -> Option<usize> {
        self.update(|state, now| state.schedule.choose_server(permit, servers, now))
    }

    /// Changes the state under the lock, then starts the deliveries that have become possible.
    fn update<R>(self: &Arc<Self>, change: impl FnOnce(&mut QueueState, Instant) -> R) -> R {
        let mut state = self.lock();
        let now = clock::now();
        let result = change(&mut state, now);
        let starts = state.dispatch_due_jobs(now);
        let must_arm = state.must_rearm_timer();
        METRICS
            .destinations_dead
            .set(i64::try_from(state.schedule.counts().dead).unwrap_or(i64::MAX));
        drop(state);
        for (permit, job) in starts {
            self.start(permit, job);
        }
        if must_arm {
            self.alarm.notify_one();
        }
        result
    }

    fn start(self: &Arc<Self>, permit: Permit, job: Job) {
        let engine = Arc::clone(self);
        let delivery = async move {
            tokio::select! {
                biased;
                () = engine.aborting.cancelled() => {}
                () = engine.deliver(permit, job) => {}
            }
        };
        self.tasks.spawn_on(delivery, &self.runtime);
    }

    /// Stops delivering, and waits up to `shutdown_timeout` for running transactions to end.
    async fn stop(self: &Arc<Self>) {
        self.lock().is_running = false;
        self.report_all_gathered();
        self.tasks.close();
        let timeout = self.host.limits.shutdown_timeout;
        if tokio::time::timeout(timeout, self.tasks.wait()).await.is_err() {
            tracing::warn!(
                "aborting deliveries after shutdown_timeout; their mail stays queued, and what a \
                 server has just received may be delivered twice"
            );
            self.aborting.cancel();
            self.tasks.wait().await;
        }
        if let Err(error) = self.host.spool.flush().await {
            tracing::error!(%error, "cannot store the results of the last deliveries");
        }
    }

    /// Writes a delivery log line for a result that did not come from an attempt.
    fn log_status(
        &self,
        message: &Message,
        recipient: u32,
        (status, dsn): (Status, Enhanced),
        text: &str,
        duplicate: Option<DuplicateCause>,
    ) {
        let due_us = micros(self.clock.age(message.id.time()));
        let state = message.states.get(recipient as usize).filter(|_| status == Status::Requeued);
        self.host.log.attempt(&delivery_log::Attempt {
            failed_at: state.and_then(|state| state.at_us).map(UnixTime::from_us),
            id: &message.id.to_string(),
            envelope: &message.envelope,
            recipient,
            relay: None,
            encryption: Added::default(),
            delays: Delays { due_us, ..Delays::default() },
            dsn,
            status,
            reply: text,
            is_unknown_user: false,
            duplicate,
            failure: None,
        });
    }

    async fn read(&self, id: EntryId) -> Result<Option<Message>, ReadError> {
        let spool = self.host.spool.clone();
        let read = spawn_blocking(move || spool.load(id)).await;
        read.unwrap_or_else(|error| Err(ReadError::Io { id, source: error.into() }))
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock()
    }
}
