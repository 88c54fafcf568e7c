//! Copies of queued messages on other hosts, so that no mail is lost with a host.
//!
//! The host that accepts a message is its *owner*. Before the client receives 250, the owner stores
//! a copy on another host, the *holder*. When the message has ended, the copy is released. If the
//! fleet declares the owner lost, the holder delivers the message. A host that starts or returns
//! first asks the others what they know about its messages. A drain swaps the two roles.
//!
//! `owner` and `holder` have all state and do no I/O. `tasks` pass events to them, and carry out
//! what they return.
//!
//! **Invariant:** a copy is deleted only if a host has recorded the end of its message, or if its
//! owner has the message and does not need this copy.
//!
//! **Invariant:** a holder delivers a copy only while its owner is lost or removed in the
//! replicated state, or if the owner asks for it. An owner that is lost, or cut off from the
//! holder, does not deliver the message, except after `spool.isolation_wait` or `queue retry`.

mod batch;
mod context;
mod disk;
mod evidence;
mod exclusive;
mod findings;
mod holder;
mod messages;
#[cfg(test)]
mod model;
mod owner;
mod previous;
mod protocol;
mod tasks;
#[cfg(test)]
mod tests;
mod trace;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::settings::CopyRule;
use mxfleet_cluster::{Cluster, HostId, Topic};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Hold, Recovered, Replica, Spool};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::context::Context;
use self::tasks::replicate::Replicator;
use self::tasks::report::Reporter;
use self::tasks::transfer::Transfer;
use self::tasks::{Responder, anti_entropy, bulk, checkpoint, isolation, probe};

pub use self::messages::Takeover;
pub use self::tasks::status::CopyStatus;
pub use self::tasks::transfer::Move;
pub use self::trace::TraceSink;

/// Copies this host's messages to others, and holds copies of theirs. Clones share it.
#[derive(Clone)]
pub struct Copies {
    cx: Arc<Context>,
    /// The spool has only a weak reference to it.
    replicator: Arc<Replicator>,
    tasks: TaskTracker,
    /// Ends the tasks.
    finishing: CancellationToken,
}

/// What copies need.
pub struct Parts {
    /// The replicated state, and calls to other hosts.
    pub cluster: Cluster,
    /// This host's messages, and the copies of others. It must not have assigned an ID yet.
    pub spool: Spool,
    /// The ID of this host.
    pub node: HostId,
    /// For the records that must survive a restart.
    pub dir: PathBuf,
    /// Has the results of ended messages, and witnesses those of others.
    pub trace: Arc<dyn TraceSink>,
    /// Changes when the machine starts; empty if it is unknown.
    pub boot_id: String,
    /// The limit `ended_bytes_max`.
    pub ended_bytes_max: u64,
}

impl Copies {
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn surveyed(self) -> Self {
        self.cx.owner(|owner| owner.surveyed(true, false));
        self
    }

    /// Copies of the messages in a spool that was just `recovered`.
    pub fn new(parts: Parts, recovered: &Recovered) -> Self {
        Self::open(parts, recovered.report().newest_us, recovered.writers())
    }

    /// `newest_us`: the time of the newest message on the disk. `writers`: the hosts that wrote it.
    pub(crate) fn open(parts: Parts, newest_us: u64, writers: &BTreeSet<HostId>) -> Self {
        // An alert needs the value before the first increase.
        METRICS.message_copies_total.with_label_values(&["possible_duplicate"]);
        let cx = Arc::new(Context::open(parts, newest_us, writers));
        let replicator = Arc::new(Replicator::new(Arc::clone(&cx)));
        let replica: Weak<Replicator> = Arc::downgrade(&replicator);
        let replica: Weak<dyn Replica> = replica;
        cx.spool.replicate_with(replica);
        Self { cx, replicator, tasks: TaskTracker::new(), finishing: CancellationToken::new() }
    }

    /// Schedule the messages that were in the spool at start, unless another host may have taken
    /// them over. Then they wait until this host has asked.
    pub fn recover(&self, queue: &QueueManager, recovered: Recovered) {
        if self.cx.is_sole_owner() {
            queue.recover(recovered);
            return;
        }
        drop(recovered);
        let ids = self.cx.entries(Hold::is_ours);
        if !ids.is_empty() {
            tracing::warn!("{} messages wait until this host has reached the fleet", ids.len());
        }
        self.cx.owner(|owner| owner.suspended.extend(ids));
    }

    /// The queued messages that are not scheduled because others may have taken them over, in order.
    pub fn suspended(&self) -> Vec<EntryId> {
        let mut ids = self.cx.owner(|owner| Vec::from_iter(owner.suspended.iter().copied()));
        ids.sort_unstable();
        ids
    }

    /// The number of these messages, unless they have only just begun to wait. Cheap.
    pub fn isolated(&self) -> usize {
        self.cx.owner(|owner| owner.isolated())
    }

    /// Schedule suspended messages on the order of an operator. Their deliveries are marked as
    /// possible duplicates.
    pub async fn end_wait(&self, queue: &QueueManager, ids: Vec<EntryId>) {
        bulk::schedule(&self.cx, queue, &self.cx.owner(|owner| owner.end_wait(ids))).await;
    }

    /// Whether a queued message has no copy, although there are other hosts.
    pub fn lacks_copy(&self, id: EntryId) -> bool {
        self.cx.owner(|owner| owner.holders_of(id)).is_empty() && self.cx.has_others()
    }

    /// Whether no other host can store the copy of a new message.
    pub fn lacks_holder(&self) -> bool {
        self.cx.choose_holder(&[], CopyRule::Prefer).is_none()
    }

    /// Whether no host that answers has a copy about which this one has yet to decide. Until then,
    /// an empty queue does not show that this host can leave.
    pub fn is_settled(&self) -> bool {
        self.cx.owner(|owner| owner.is_settled())
    }

    /// Start the tasks. The messages of lost hosts are added to `queue`. Until `stop`, the messages
    /// of `moves` are transferred to other hosts, and all messages while this one `is_leaving`.
    ///
    /// The rest runs until [`Copies::finish`]: a host that did not answer during its last
    /// transactions would be declared lost.
    pub fn start(
        &self,
        queue: QueueManager,
        is_leaving: Box<dyn Fn() -> bool + Send + Sync>,
        moves: mpsc::Receiver<Move>,
        stop: CancellationToken,
    ) {
        // In a task of its own: deliveries wait for reports, and the others scan the whole queue.
        let (cx, reported) = (Arc::clone(&self.cx), queue.clone());
        self.spawn(async move { Reporter { cx: &cx, queue: &reported }.run().await });
        let (cx, replicator) = (Arc::clone(&self.cx), Arc::clone(&self.replicator));
        self.spawn(async move {
            let responder = Responder::new(Arc::clone(&cx), queue.clone());
            let handler: Weak<Responder> = Arc::downgrade(&responder);
            cx.cluster.answer_peers(Topic::COPIES, handler);
            tokio::join!(
                anti_entropy::run(&cx, &queue),
                stop.run_until_cancelled(Transfer::new(&cx, &queue).run(is_leaving, moves)),
                probe::run(&cx),
                checkpoint::run(&cx, &queue),
                isolation::run(&cx, &queue),
                cx.watch_hosts(),
                responder.watch_owners(),
            );
            drop(replicator); // copies are made until here
        });
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(self.finishing.clone().run_until_cancelled_owned(Box::pin(task)));
    }

    /// End the tasks, and report and record the last results. Deliveries must have stopped, and the
    /// spool must be open.
    pub async fn finish(&self, queue: &QueueManager) {
        self.finishing.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        Reporter { cx: &self.cx, queue }.finish().await;
        checkpoint::finish(&self.cx, queue).await;
    }
}
