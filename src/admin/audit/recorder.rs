//! Brings the events of this host into the audit log, and the audit log into the node's log.
//!
//! An event is logged at once, so it survives even if the node stops before there is a quorum.
//! Every node also logs the records of all others, which a thief of one host cannot take back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{
    AuditEntry, AuditEvent, AuditKind, Cluster, Command, Request, Ticks, random_id, timers,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Event;
use super::pending::Pending;

/// Events in one command: at most 290 KiB.
const BATCH_MAX: usize = 250;
/// The pause between two commands, and so the highest rate of Raft entries for events.
const PAUSE: Duration = Duration::from_millis(200);
/// How often the records of other hosts are logged, and failed logins are summarized.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);
/// The pause after a command that failed.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How long a reader of the log, or a node that stops, waits for the events of this host.
const SETTLE_TIMEOUT: Duration = timers::ANSWER;
const SETTLE_POLL: Duration = Duration::from_millis(20);
/// The actor of the commands. Each event has its own.
const ACTOR: &str = "node";

/// Records events. Clones share it.
#[derive(Clone)]
pub struct Recorder {
    cluster: Cluster,
    shared: Arc<Shared>,
}

struct Shared {
    node: String,
    pending: Mutex<Pending>,
    /// Whether events have left `pending` and are not in the log yet.
    is_sending: AtomicBool,
    /// `pending` has a new event.
    added: Notify,
}

impl Recorder {
    /// The recorder of the node with this name. It needs [`Self::run`].
    pub fn new(cluster: Cluster, node: &str) -> Self {
        let (pending, is_sending, added) = Default::default();
        Self {
            cluster,
            shared: Arc::new(Shared { node: node.to_owned(), pending, is_sending, added }),
        }
    }

    /// Add an event to the audit log. Never waits.
    pub fn record(&self, actor: &str, event: Event) {
        let new = |kind, what: &str| AuditEvent::new(kind, wall_time(), actor, what);
        match event {
            Event::Login => self.add(new(AuditKind::Login, "login")),
            Event::Logout => self.add(new(AuditKind::Login, "logout")),
            Event::FailedLogin { client, reason } => {
                self.shared.pending.lock().fail(client, reason);
            }
            Event::Denied { what, why } => self.add(new(AuditKind::Denied, &what).refused(&why)),
            Event::Search { what } => self.search(actor, &what, ""),
            // The hosts that made the change have logged it.
            Event::Change { what } => self.push(new(AuditKind::Change, &what)),
        }
    }

    /// Record a search with what it has `found`, unless it continues another one.
    pub(super) fn search(&self, actor: &str, what: &str, found: &str) {
        let new = |what: &str| AuditEvent::new(AuditKind::Search, wall_time(), actor, what);
        let is_new = self.shared.pending.lock().is_new_search(&new(what));
        if is_new {
            self.add(new(&format!("{what}{found}")));
        }
    }

    fn add(&self, event: AuditEvent) {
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

    /// Wait a moment until the events so far are in the log, if they can get there.
    pub async fn settled(&self) {
        self.summarize(false);
        let settle = async {
            while !self.is_settled() && self.cluster.is_current() {
                sleep(SETTLE_POLL).await;
            }
        };
        let _ = timeout(SETTLE_TIMEOUT, settle).await; // they go on waiting
    }

    fn summarize(&self, is_last: bool) {
        let summary = self.shared.pending.lock().summary(wall_time(), is_last);
        summary.into_iter().for_each(|event| self.add(event));
    }

    /// Send events and log records until `stop`.
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (mut logged, mut ticks) =
                (self.cluster.view().applied_index(), Ticks::new(FOLLOW_EVERY));
            let follow = async {
                while stop.run_until_cancelled(ticks.tick()).await.is_some() {
                    self.summarize(false);
                    logged = self.log_after(logged);
                }
                self.summarize(true);
                self.settled().await;
                self.log_after(logged);
            };
            tokio::select! {
                () = follow => {}
                () = self.send() => {}
            }
            if !self.is_settled() {
                tracing::warn!("the last events are only in this log, and not in the audit log");
            }
        })
    }

    /// Never ends.
    async fn send(&self) {
        loop {
            sleep(PAUSE).await;
            let events = {
                let mut pending = self.shared.pending.lock();
                let events = pending.take(BATCH_MAX, wall_time());
                self.shared.is_sending.store(!events.is_empty(), Ordering::Relaxed);
                events
            };
            if events.is_empty() {
                self.shared.added.notified().await;
                continue;
            }
            // All attempts have one ID, so the events are recorded once.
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

    /// Log the records after an index of the Raft log. Returns the next one to pass.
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
