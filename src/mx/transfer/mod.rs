//! Transfers the queue of a host that leaves service to other hosts.
//!
//! 1. The sender offers a message. The receiver stores it on hold, and confirms.
//! 2. The sender durably records that the message belongs to the receiver, and assigns it.
//! 3. The receiver releases the message for delivery, and the sender deletes its copy.
//!
//! So exactly one host delivers, whichever crashes: the sender before the record of step 2, the
//! receiver after it. A receiver that gets no assignment asks. `protocol.rs` decides what each host
//! does with its copy.
//!
//! **Invariant:** a message is offered with the state of its recipients, and its sender does not
//! deliver it during the transfer.

mod messages;
#[cfg(test)]
mod model;
mod protocol;
mod receive;
mod send;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use mxfleet_cluster::{Cluster, Command, HostCommand, HostState, Presence, State, Topic};
use tokio::time::interval;
use tokio_util::sync::CancellationToken;

use crate::blacklist::EventRecorder;
use crate::connection::{Serving, ServingState};
use crate::spool::{EntryId, Hold, Spool};
use crate::system::clock::wall_ms;
use crate::system::lock;
use crate::worker::QueueManager;

/// How often this host checks for work.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// How often a host that leaves service reports the size of its queue.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// How long a receiver waits for the assignment of a message before it asks the sender.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// Deleted copies that are remembered, the newest ones.
const DROPPED_MAX: usize = 100_000;
/// For the audit log.
const ACTOR: &str = "node";

/// Transfers this host's queue when it leaves service, and receives those of others. Clones share
/// it.
#[derive(Clone)]
pub(super) struct Transfer {
    inner: Arc<Inner>,
}

pub(super) struct Parts {
    pub(super) cluster: Cluster,
    pub(super) spool: Spool,
    pub(super) deliveries: QueueManager,
    /// Has the rejections that the fleet has not counted yet.
    pub(super) blacklist: EventRecorder,
    pub(super) serving: Serving,
    /// This node's id.
    pub(super) node: u64,
    /// The hosts that have a copy of a message.
    pub(super) holders: Holders,
    pub(super) waits: Waits,
    pub(super) protect: Protect,
}

/// Returns the hosts that have a copy of a message.
pub type Holders = Arc<dyn Fn(EntryId) -> Vec<u64> + Send + Sync>;

/// Returns whether a message in the spool waits, because another host may have delivered it.
pub type Waits = Arc<dyn Fn(EntryId) -> bool + Send + Sync>;

/// Copies a message to another host, if it needs a copy and has none.
pub type Protect = Arc<dyn Fn(EntryId) -> BoxFuture<'static, ()> + Send + Sync>;

struct Inner {
    parts: Parts,
    /// Messages that a task of this host works on.
    busy: Mutex<HashSet<EntryId>>,
    /// When an incoming message was last offered.
    offered: Mutex<HashMap<EntryId, Instant>>,
    /// Messages that were assigned to this host, until they are scheduled.
    assigned: Mutex<HashSet<EntryId>>,
    /// Messages whose copies this host deleted without delivering them. A sender that assigns one
    /// nevertheless keeps its own copy.
    dropped: Mutex<BTreeSet<EntryId>>,
    receivers: Mutex<send::Receivers>,
}

/// The exclusive right to work on a message.
struct Busy<'a> {
    inner: &'a Inner,
    id: EntryId,
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        lock(&self.inner.busy).remove(&self.id);
    }
}

impl Transfer {
    pub(super) fn new(parts: Parts) -> Self {
        let (busy, offered) = (Mutex::default(), Mutex::default());
        let (assigned, dropped, receivers) = (Mutex::default(), Mutex::default(), Mutex::default());
        let inner = Arc::new(Inner { parts, busy, offered, assigned, dropped, receivers });
        inner.update_service();
        Self { inner }
    }

    /// Run until `stop`. Messages that were in the spool at start must be scheduled before: from
    /// now on other hosts can assign messages.
    pub(super) async fn run(self, stop: CancellationToken) {
        let inner = &self.inner;
        let handler: Weak<Inner> = Arc::downgrade(inner);
        inner.parts.cluster.answer_peers(Topic::TRANSFER, handler);
        let work = async {
            tokio::join!(
                inner.follow_state(),
                inner.transfer_queue(),
                inner.finish_outgoing(),
                inner.finish_incoming()
            );
        };
        tokio::select! {
            () = work => {}
            () = stop.cancelled() => {}
        }
    }
}

impl Inner {
    /// Accept mail or not, as the state requires, and report the size of the queue.
    async fn follow_state(&self) {
        let (mut check, mut changed) = (interval(CHECK_EVERY), self.parts.cluster.watch());
        let mut reported = Instant::now();
        loop {
            tokio::select! {
                _ = check.tick() => {}
                _ = changed.changed() => {}
            }
            // The queue is counted after this host has stopped accepting mail.
            let state = self.update_service();
            let (id, messages) = (self.parts.node, self.remaining());
            let is_outdated =
                state.hosts().get(id).is_some_and(|host| is_outdated(&host.state, messages));
            if is_outdated && !self.parts.serving.is_serving() && reported.elapsed() >= REPORT_EVERY
            {
                let applied = state.applied_index();
                let report = HostCommand::QueueRemaining { id, messages, applied };
                let command = Command::Host(report);
                if let Err(error) = self.parts.cluster.change(ACTOR, wall_ms(), command).await {
                    tracing::debug!(%error, "cannot report the size of the queue");
                }
                reported = Instant::now();
            }
        }
    }

    /// Accept mail or not, as this state requires.
    fn update_service(&self) -> Arc<State> {
        let (state, now_ms) = (self.parts.cluster.view(), wall_ms());
        let before = self.parts.serving.state();
        let now = match state.hosts().get(self.parts.node).map(|host| &host.state) {
            // If the state is outdated, the host may have been resumed, and a 521 is permanent.
            Some(HostState::Retired { .. }) if self.parts.cluster.is_current() => {
                ServingState::Retired
            }
            Some(HostState::Retired { .. }) => ServingState::Closed,
            Some(_) if !state.accepts_mail(self.parts.node, now_ms) => ServingState::Closed,
            Some(_) => ServingState::Serving,
            None => match state.hosts().presence(self.parts.node) {
                // The node stops soon, and an operator may delete its disk.
                Presence::RemovedEmpty | Presence::RemovedLost => ServingState::Closed,
                Presence::Member | Presence::Unknown => ServingState::Serving,
            },
        };
        if now != before {
            tracing::info!(from = ?before, to = ?now, "service state changed");
            self.parts.serving.set(now);
        }
        state
    }

    fn is_in_service(&self) -> bool {
        let state = self.parts.cluster.view();
        state.hosts().get(self.parts.node).is_some_and(|host| host.state == HostState::InService)
    }

    /// Messages in the queue, including those that are being received, and copies of other hosts'
    /// messages. It is not empty before the fleet has counted all rejections: an operator may
    /// delete the disk of an empty host.
    fn remaining(&self) -> u64 {
        let arriving = u64::try_from(self.parts.spool.incoming()).unwrap_or(u64::MAX);
        let stats = self.parts.spool.stats();
        let messages = stats.messages.saturating_add(stats.copies).saturating_add(arriving);
        messages.max(u64::from(self.parts.blacklist.pending() > 0))
    }

    fn begin(&self, id: EntryId) -> Option<Busy<'_>> {
        let is_free = lock(&self.busy).insert(id);
        // `then_some` would create and drop a `Busy`, which frees the message.
        is_free.then(|| Busy { inner: self, id })
    }

    fn is_busy(&self, id: EntryId) -> bool {
        lock(&self.busy).contains(&id)
    }

    /// Messages in transfer, by the other host; `wanted` selects them.
    fn in_transfer(&self, wanted: impl Fn(Hold) -> Option<u16>) -> HashMap<u16, Vec<EntryId>> {
        let mut by_node: HashMap<u16, Vec<EntryId>> = HashMap::new();
        for (id, hold) in self.parts.spool.in_transfer() {
            if let Some(node) = wanted(hold).filter(|_| !self.is_busy(id)) {
                by_node.entry(node).or_default().push(id);
            }
        }
        by_node
    }
}

/// Whether the state of a host that leaves service has another number of messages.
fn is_outdated(state: &HostState, messages: u64) -> bool {
    match state {
        HostState::InService => false,
        HostState::Draining(drain) => drain.mail_left != Some(messages),
        HostState::Retired { empty, .. } => *empty != (messages == 0),
    }
}

impl std::fmt::Debug for Transfer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transfer").finish_non_exhaustive()
    }
}
