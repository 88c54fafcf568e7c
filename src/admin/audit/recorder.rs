//! Replicates the events of this host to the audit log, and copies the audit log to the node's own
//! log.
//!
//! An event is written to the node's log at once, so it survives even if the node stops before
//! there is a quorum. Every node also logs the records of all other hosts, so that an attacker who
//! controls one host cannot erase them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{Cluster, timers};
use mxfleet_state::audit::AuditEntry;
use mxfleet_state::{AuditEvent, AuditKind, Command, Request};
use mxfleet_util::workers::{idle, worker};
use mxfleet_util::{Ticks, random_id};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Event;
use super::pending::PendingEvents;

/// The most audit events in one command. They take at most 290 KiB.
const BATCH_MAX: usize = 250;
/// The pause between two batches of events, which limits the rate of Raft entries that they cause.
const BATCH_PAUSE: Duration = Duration::from_millis(200);
/// How often the records of other hosts are logged, and failed logins are summarized.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);
/// The pause before retrying a batch of events that could not be committed.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How long a reader of the audit log, or a stopping node, waits for this host's pending events to
/// be replicated.
const SETTLE_TIMEOUT: Duration = timers::ANSWER_TIMEOUT;
const SETTLE_POLL: Duration = Duration::from_millis(20);
/// The actor of the commands that carry audit events. Each event names its own actor.
const ACTOR: &str = "node";

/// A shared handle that adds this host's events to the audit log.
#[derive(Clone)]
pub struct Recorder {
    cluster: Cluster,
    shared: Arc<Shared>,
}

struct Shared {
    node: String,
    pending: Mutex<PendingEvents>,
    /// Whether some events have left `pending` but are not in the audit log yet.
    is_sending: AtomicBool,
    /// The signal that wakes the sender when `pending` has a new event.
    added: Notify,
}

impl Recorder {
    /// Creates the recorder for the node named `node`. Events are replicated only while
    /// [`Self::run`] is running.
    pub fn new(cluster: Cluster, node: &str) -> Self {
        let (pending, is_sending, added) = Default::default();
        Self {
            cluster,
            shared: Arc::new(Shared { node: node.to_owned(), pending, is_sending, added }),
        }
    }

    /// Adds an event to the audit log, without waiting for it to be replicated.
    pub fn record(&self, actor: &str, event: Event) {
        let new = |kind, what: &str| AuditEvent::new(kind, wall_time(), actor, what);
        match event {
            Event::Login => self.log_and_push(new(AuditKind::Login, "login")),
            Event::Logout => self.log_and_push(new(AuditKind::Login, "logout")),
            Event::FailedLogin { client, reason } => {
                self.shared.pending.lock().count_failed_login(client, reason);
            }
            Event::Denied { what, why } => {
                self.log_and_push(new(AuditKind::Denied, &what).refused(&why))
            }
            Event::Search { what } => self.record_search(actor, &what, ""),
            // A queue change is not logged here, because the hosts that made it have logged it.
            Event::Change { what } => self.push(new(AuditKind::Change, &what)),
        }
    }

    /// Records the search `what` and a note on what it `found`, unless it repeats a recent search.
    pub(super) fn record_search(&self, actor: &str, what: &str, found: &str) {
        let new = |what: &str| AuditEvent::new(AuditKind::Search, wall_time(), actor, what);
        let is_new = self.shared.pending.lock().is_new_search(&new(what));
        if is_new {
            self.log_and_push(new(&format!("{what}{found}")));
        }
    }

    fn log_and_push(&self, event: AuditEvent) {
        log(
            event.kind,
            &event.actor,
            Some(&self.shared.node),
            &event.what,
            None,
            event.refused.as_deref(),
        );
        self.push(event);
    }

    fn push(&self, event: AuditEvent) {
        self.shared.pending.lock().push(event);
        self.shared.added.notify_one();
    }

    fn is_settled(&self) -> bool {
        let pending = self.shared.pending.lock();
        pending.is_empty() && !self.shared.is_sending.load(Ordering::Relaxed)
    }

    /// Waits briefly until the pending events are in the audit log. Gives up if this host is cut
    /// off from the fleet.
    pub async fn flush(&self) {
        self.summarize(false);
        let settle = async {
            while !self.is_settled() && self.cluster.is_current() {
                sleep(SETTLE_POLL).await;
            }
        };
        let _ = timeout(SETTLE_TIMEOUT, settle).await; // they go on waiting
    }

    fn summarize(&self, is_last: bool) {
        let summary = self.shared.pending.lock().take_login_summary(wall_time(), is_last);
        summary.into_iter().for_each(|event| self.log_and_push(event));
    }

    /// Replicates this host's events and logs new audit records, until the stop.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (mut logged, mut ticks) =
                (self.cluster.view().applied_index(), Ticks::new(FOLLOW_EVERY));
            let follow = async {
                while ticks.tick().await {
                    self.summarize(false);
                    logged = self.log_after(logged);
                }
                self.summarize(true);
                self.flush().await;
                self.log_after(logged);
            };
            tokio::select! {
                () = worker("audit-log", follow) => {}
                () = worker("audit-events", self.send()) => {}
            }
            if !self.is_settled() {
                tracing::warn!("the last events are only in this log, and not in the audit log");
            }
        })
    }

    /// Proposes the pending events in batches, retrying each until it is applied or refused. Never
    /// returns.
    async fn send(&self) {
        loop {
            sleep(BATCH_PAUSE).await;
            let events = {
                let mut pending = self.shared.pending.lock();
                let events = pending.take(BATCH_MAX, wall_time());
                self.shared.is_sending.store(!events.is_empty(), Ordering::Relaxed);
                events
            };
            if events.is_empty() {
                idle(self.shared.added.notified()).await;
                continue;
            }
            // All attempts use the same request ID, so the events are recorded only once.
            let request = Request::new(random_id(), ACTOR, wall_time(), Command::Audit(events));
            loop {
                match self.cluster.propose(request.clone()).await {
                    Ok(Ok(_)) => break,
                    Ok(Err(refusal)) => {
                        break tracing::warn!(%refusal, "events are missing in the audit log");
                    }
                    Err(error) => tracing::debug!(%error, "events wait for the audit log"),
                }
                sleep(RETRY_PAUSE).await;
            }
            self.shared.is_sending.store(false, Ordering::Relaxed);
        }
    }

    /// Writes the audit records after the Raft log index `index` to the node's log. Returns the
    /// index for the next call.
    fn log_after(&self, index: u64) -> u64 {
        let state = self.cluster.view();
        let new: Vec<_> =
            state.audit_entries().take_while(|new| new.record.index > index).collect();
        for AuditEntry { kind, record, .. } in new.into_iter().rev() {
            let host = record.host.as_deref();
            let is_logged = match kind {
                AuditKind::Change | AuditKind::LinkRequest => false,
                AuditKind::Login
                | AuditKind::FailedLogin
                | AuditKind::Search
                | AuditKind::Denied => host == Some(self.shared.node.as_str()),
            };
            if !is_logged {
                log(
                    *kind,
                    &record.actor,
                    host,
                    &record.what,
                    record.before.as_deref(),
                    record.refused.as_deref(),
                );
            }
        }
        state.applied_index()
    }
}

fn log(
    kind: AuditKind,
    actor: &str,
    host: Option<&str>,
    what: &str,
    before: Option<&str>,
    refused: Option<&str>,
) {
    tracing::info!(kind = kind.as_str(), actor, host, what, before, refused, "audit");
}
