//! The steps of a delivery, in the order in which they run.
//!
//! [`Engine::deliver`] runs once for each connection. It finds the servers of the destination, and
//! sends messages to the first one that answers until none is due. [`Engine::offer`] offers a
//! message to the next server if the first one does not accept it. Then [`Engine::finish`] records
//! the results and selects the next message.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Destination, Failure};
use mxfleet_base::system::clock::{self, micros};
use mxfleet_base::telemetry::delivery_log::Delays;
use mxfleet_spool::{EntryId, ReadError};
use mxfleet_state::domains::Period;
use mxfleet_state::settings;

use super::follow::MISROUTED_PAUSE;
use super::maintenance::current_maintenance;
use super::servers::{RouteServers, ServerConnection, TriedServers};
use super::state::Job;
use super::{Engine, QueueManager};
use crate::attempt::{self, Attempt, AttemptResults, LoadedMessage};
use crate::route::RouteInUse;
use crate::schedule::{self, DeferredBy, DeferredJob, Permit};
use crate::verdict::{DeferralScope, Reason, Verdict};

/// The relay name that the delivery log shows for mail that is not sent by SMTP.
const LOCAL_RELAY: &str = "local";

/// How long a message waits after `declare_intent` has refused its delivery, because another host
/// may deliver it.
const INTENT_REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// Why a job's message cannot be loaded for delivery.
pub(super) enum LoadError {
    /// The message has left the queue.
    Gone,
    /// The message could not be read because of a disk error.
    Unreadable,
    /// The message must not be sent now, because another host may take it over.
    NoPermit,
    /// A recipient of the job has moved to the other route of its domain.
    Misrouted,
}

impl Engine {
    /// Delivers `job`, and then any further due jobs of its destination, over the connection that
    /// `permit` allows.
    pub(super) async fn deliver(self: &Arc<Self>, permit: Permit, mut job: Job) {
        let (id, crashes) = (job.ticket.id, &self.crashes);
        if let Some(maintenance) = current_maintenance(&self.host.cluster, permit.destination()) {
            crashes
                .run_tracked(id, pin!(self.wait_for_maintenance(&permit, job, maintenance)))
                .await;
        } else if self.is_local(permit.destination(), &mut job).await {
            crashes.run_tracked(id, pin!(self.deliver_locally(&permit, job))).await;
        } else {
            // The state is noted before the lookup, so that a change during it is noticed.
            let state = self.host.cluster.view();
            let (domain, route) = (permit.destination().period(&state), RouteInUse::new(state));
            match self.host.router.hops(permit.destination()).await {
                Ok(hops) => {
                    let servers = RouteServers::new(self, &permit, hops, domain, route);
                    self.deliver_to_hops(&permit, servers, job).await;
                }
                Err(failure) => {
                    self.choose_server(&permit, &[]);
                    let failure = Failure::from(&failure);
                    let work = pin!(self.fail_route(&permit, job, failure, domain));
                    crashes.run_tracked(id, work).await;
                }
            }
        }
        self.update(|state, now| {
            state.release_next_job(&permit, now);
            state.schedule.record_close(permit, now);
        });
    }

    /// Returns whether a job is for an address of this host, or of the host that accepted the
    /// message.
    async fn is_local(&self, destination: &Destination, job: &mut Job) -> bool {
        if self.handlers.local.accepts(destination) {
            return true;
        }
        // Only mail for a domain without a row can be for the hostname of another host, from which
        // this one has taken it over.
        if destination.relayed_domain().is_none()
            || destination.row(&self.host.cluster.view()).is_some()
        {
            return false;
        }
        // A load error can be ignored here, because the caller loads the message again.
        let Ok(message) = self.load(job).await else { return false };
        let recipients = &job.message.insert(message).envelope.recipients;
        let is_local = |at: &u32| recipients.get(*at as usize).is_some_and(|to| to.is_local);
        job.ticket.recipients.as_slice().iter().all(is_local)
    }

    /// Delivers `first` and further messages to `servers`, until no message is due or
    /// the route changes.
    async fn deliver_to_hops(
        self: &Arc<Self>,
        permit: &Permit,
        mut servers: RouteServers,
        first: Job,
    ) {
        let mut next = Some(first);
        while let Some(job) = next.take() {
            let is_current =
                servers.route.is_current(permit.destination(), self.host.cluster.view());
            if !is_current
                || current_maintenance(&self.host.cluster, permit.destination()).is_some()
            {
                self.update(|state, now| state.give_back(job, now));
                break;
            }
            self.prefetch_next_job(permit, &mut servers).await;
            let (id, crashes) = (job.ticket.id, &self.crashes);
            next = crashes.run_tracked(id, pin!(self.offer(permit, &mut servers, job))).await;
        }
        servers.close().await;
    }

    /// Reserves the next job of a backlog early, so that its envelope can be pipelined behind the
    /// text of the current message.
    async fn prefetch_next_job(self: &Arc<Self>, permit: &Permit, servers: &mut RouteServers) {
        let messages_max = self.host.limits.messages_per_connection_max;
        let Some(open) = servers.pipelining_connection() else { return };
        // The current message is the last one that this connection may carry.
        if open.sent + 1 >= messages_max {
            return;
        }
        let taken = self.update(|state, now| {
            let ticket = state.schedule.take_ahead(permit, open.sent, now)?;
            Some(state.job(ticket, now))
        });
        let Some(mut job) = taken else { return };
        // A load error is ignored here, and handled when the message gets its own attempt.
        let id = job.ticket.id;
        let loaded = self.crashes.run_tracked(id, pin!(self.load(&mut job))).await;
        job.message = loaded.ok();
        if let Some(message) = &job.message {
            let (paths, recipients) =
                (&*self.handlers.return_paths, job.ticket.recipients.as_slice());
            attempt::pipeline_envelope(&mut open.connection, paths, message, recipients);
        }
        self.lock().reserve_next_job(permit, job);
    }

    /// Returns a job to the schedule when its message could not be offered to any server.
    pub(super) async fn end_without_attempt(
        self: &Arc<Self>,
        permit: &Permit,
        job: Job,
        tried: TriedServers,
    ) {
        if let Some((relay, failure)) = tried.own_error {
            suspend(self, permit, Some(relay), &failure);
        }
        match tried.unavailable {
            Some((relay, why)) => self.postpone(permit, job, Some(relay), why).await,
            None => self.update(|state, now| state.give_back(job, now)),
        }
    }

    async fn deliver_locally(self: &Arc<Self>, permit: &Permit, mut job: Job) {
        let message = match self.load(&mut job).await {
            Ok(message) => message,
            Err(error) => return drop(self.skip_job(permit, job, &error, None)),
        };
        if !self.declare_intent(permit, &job).await {
            return drop(self.skip_job(permit, job, &LoadError::NoPermit, None));
        }
        let (began, id) = (clock::now(), job.ticket.id);
        let recipients = job.ticket.recipients.as_slice();
        let judged = self.handlers.local.deliver(id, &message, recipients).await;
        let attempt = self.describe_attempt(&job, message, Some(Arc::from(LOCAL_RELAY)), began);
        self.finish(permit, job, attempt, judged, None).await;
    }

    /// Announces to the holders of copies that a message is about to be sent. Returns `false` if
    /// the message must wait.
    pub(super) async fn declare_intent(self: &Arc<Self>, permit: &Permit, job: &Job) -> bool {
        let queue = QueueManager { engine: Arc::clone(self) };
        self.holders.declare_intent(&queue, job.ticket.id, permit.destination()).await
    }

    /// Loads the message of a job, from memory or from the spool.
    pub(super) async fn load(&self, job: &mut Job) -> Result<Arc<LoadedMessage>, LoadError> {
        let message = match job.message.take() {
            Some(message) => message,
            None => self.load_from_spool(job.ticket.id).await?,
        };
        match self.is_misrouted(&job.ticket, &message.envelope) {
            true => Err(LoadError::Misrouted),
            false => Ok(message),
        }
    }

    async fn load_from_spool(&self, id: EntryId) -> Result<Arc<LoadedMessage>, LoadError> {
        match self.read(id).await {
            Ok(Some(message)) => Ok(Arc::new(LoadedMessage::from_spool(message))),
            Ok(None) => Err(LoadError::Gone),
            Err(error) => {
                tracing::error!(%id, %error, "cannot read a message");
                Err(match error {
                    ReadError::Io { .. } => LoadError::Unreadable,
                    // Reading a damaged message again would not help.
                    ReadError::Corrupt(_) => LoadError::Gone,
                })
            }
        }
    }

    /// Postpones a job whose message cannot be loaded, or drops it if the message is gone. Returns
    /// the next job of the connection.
    pub(super) fn skip_job(
        self: &Arc<Self>,
        permit: &Permit,
        job: Job,
        error: &LoadError,
        sent: Option<u32>,
    ) -> Option<Job> {
        let pause = match error {
            LoadError::Gone => None,
            LoadError::Unreadable => {
                Some(self.host.cluster.view().settings().get(settings::queue::RETRY_MIN))
            }
            LoadError::NoPermit => Some(INTENT_REFUSED_PAUSE),
            LoadError::Misrouted => Some(MISROUTED_PAUSE),
        };
        self.update(|state, now| {
            let recipients = job.ticket.recipients.clone();
            let retry = pause.map(|pause| DeferredJob {
                recipients,
                due: now + pause,
                deferred_by: DeferredBy::Message,
            });
            state.schedule.finish(job.ticket, retry, now);
            state.next(permit, sent, now)
        })
    }

    /// Returns a job to the schedule because its destination or servers are failing. The deferral
    /// is logged, but does not count as an attempt.
    async fn postpone(
        self: &Arc<Self>,
        permit: &Permit,
        mut job: Job,
        relay: Option<Arc<str>>,
        failure: Failure,
    ) {
        let message = match self.load(&mut job).await {
            Ok(message) => message,
            Err(error) => return drop(self.skip_job(permit, job, &error, None)),
        };
        let attempt = self.describe_attempt(&job, message, relay, clock::now());
        let verdict = Verdict::Retry { scope: DeferralScope::Message, failure };
        let recipients = job.ticket.recipients.as_slice();
        for result in &AttemptResults::with_verdict(recipients, &verdict).results {
            self.log(&attempt, result);
        }
        self.update(|state, now| state.schedule.give_back(job.ticket, now));
    }

    /// Handles a job whose route has no server to connect to. A temporary `failure` suspends the
    /// destination, and a permanent one fails the recipients.
    async fn fail_route(
        self: &Arc<Self>,
        permit: &Permit,
        mut job: Job,
        failure: Failure,
        domain: Option<Period>,
    ) {
        // If the replicated state is outdated, the domain may have another route by now.
        if failure.status.0 == 4 || !self.host.cluster.is_current() {
            suspend(self, permit, None, &failure);
            return self.postpone(permit, job, None, failure).await;
        }
        let message = match self.load(&mut job).await {
            Ok(message) => message,
            Err(error) => return drop(self.skip_job(permit, job, &error, None)),
        };
        let reason = Reason::Unroutable;
        let judged = AttemptResults::with_verdict(
            job.ticket.recipients.as_slice(),
            &Verdict::Fail { reason, failure },
        );
        let attempt =
            Attempt { domain, ..self.describe_attempt(&job, message, None, clock::now()) };
        self.finish(permit, job, attempt, judged, None).await;
    }

    /// Describes the attempt that has just ended on the connection to `server`.
    pub(super) fn describe_smtp_attempt(
        &self,
        domain: Option<Period>,
        server: &ServerConnection,
        job: &Job,
        message: &Arc<LoadedMessage>,
    ) -> Attempt {
        let (relay, began) = (Some(Arc::clone(&server.relay)), server.since.max(job.started));
        let offers_dsn = server.connection.offers_dsn();
        Attempt {
            encryption: Some(server.connection.encryption()),
            domain,
            offers_dsn,
            ..self.describe_attempt(job, Arc::clone(message), relay, began)
        }
    }

    /// Describes an attempt that has just ended. `began` is when the server was ready for the
    /// message.
    pub(super) fn describe_attempt(
        &self,
        job: &Job,
        message: Arc<LoadedMessage>,
        relay: Option<Arc<str>>,
        began: Instant,
    ) -> Attempt {
        let between = |from: Instant, to: Instant| micros(to.saturating_duration_since(from));
        let id = job.ticket.id;
        let mut delays = Delays {
            due_us: 0,
            queued_us: between(job.ticket.due, job.started),
            connect_us: between(job.started, began),
            transmit_us: between(began, clock::now()),
        };
        let total_us = micros(self.clock.age(id.time()));
        delays.due_us = total_us.saturating_sub(delays.total_us());
        Attempt { relay, delays, ..Attempt::without_server(id, message, Duration::ZERO) }
    }
}

/// Suspends the destination of `permit`, so that all its mail waits until a probe succeeds.
fn suspend(engine: &Arc<Engine>, permit: &Permit, relay: Option<Arc<str>>, failure: &Failure) {
    engine
        .update(|state, now| schedule::suspend(&mut state.schedule, permit, (relay, failure), now));
}
