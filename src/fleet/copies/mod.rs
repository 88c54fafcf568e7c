//! Copies of queued and kept messages on other hosts, so that no mail is lost with a host.
//!
//! The host that accepts a message is its *owner*. Before the client receives 250, the owner stores
//! a copy on another host, the *holder*. Each host with the message has its versioned record
//! ([`mxfleet_spool::MessageRecord`]). A transfer, a takeover and a repair each write a new
//! version, and one exchange merges the records of two hosts. `ops/docs/design/copies.md` has the
//! design.
//!
//! `rules` has the decisions, `tracker` the state in memory, and `tasks` the I/O.

mod batch;
mod context;
mod disk;
mod error;
mod message_locks;
mod messages;
#[cfg(test)]
mod model;
mod peer;
mod placement;
mod rules;
mod tasks;
#[cfg(test)]
mod tests;
mod texts;
mod trace;
mod tracker;

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::Topic;
use mxfleet_delivery::OwnHost;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Recovered, Replica};
use mxfleet_state::HostId;
use mxfleet_util::workers::{Supervisor, worker};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use self::context::Context;
pub use self::error::{CopyError, CopyRefusal};
pub use self::messages::Takeover;
use self::peer::Peer;
use self::tasks::replicate::Replicator;
pub use self::tasks::status::CopyStatus;
use self::tasks::transfer::Transfer;
pub use self::tasks::transfer::TransferRequest;
use self::tasks::{
    Responder, anti_entropy, isolation, parking, repair, report, surplus, takeover, unreadable,
};
pub use self::trace::TraceSink;
use self::tracker::{JobStatus, VerifyCause};

/// Copies this host's messages to other hosts, and holds copies of their messages. Clones share the
/// same state.
#[derive(Clone)]
pub struct Copies {
    cx: Arc<Context>,
    /// Keeps the replicator alive, because the spool has only a weak reference to it.
    replicator: Arc<Replicator>,
    /// The workers that run until [`Copies::finish`].
    workers: Supervisor,
}

impl Copies {
    /// Sets up the copying of messages for a spool that was just recovered. `trace` has the results
    /// of this host's ended messages, and keeps those of other hosts as their witness.
    pub fn new(host: &OwnHost, trace: Arc<dyn TraceSink>, recovered: &Recovered) -> Self {
        Self::open(host, trace, recovered.writers().clone(), recovered.report().position)
    }

    /// Sets up the copying of messages. `writers` are the hosts that wrote the spool, and
    /// `position` is where the spool's log ended at startup.
    pub(crate) fn open(
        host: &OwnHost,
        trace: Arc<dyn TraceSink>,
        writers: BTreeSet<HostId>,
        position: (u32, u32),
    ) -> Self {
        // The counter is created at zero, because an alert needs a value before the first increase.
        METRICS.message_copies_total.with_label_values(&["possible_duplicate"]);
        let cx = Arc::new(Context::open(host, trace, writers, position));
        let replicator = Arc::new(Replicator::new(Arc::clone(&cx)));
        let replica: Weak<Replicator> = Arc::downgrade(&replicator);
        let replica: Weak<dyn Replica> = replica;
        cx.spool.replicate_with(replica);
        Self { cx, replicator, workers: Supervisor::default() }
    }

    /// Schedules the messages that were in the spool at startup, unless another host may have taken
    /// them over. No message is delivered before this host has asked the other hosts.
    pub fn recover(&self, queue: &QueueManager, recovered: Recovered) {
        let cx = &self.cx;
        let (was_lost, is_alone) =
            (cx.track(|tracker| tracker.losses.is_some()), cx.other_members().is_empty());
        let jobs = if cx.is_sole_owner() && !was_lost {
            JobStatus::Scheduled
        } else {
            JobStatus::Withdrawn
        };
        let ids =
            cx.own_messages(|it| !(is_alone && it.is_parked() && jobs == JobStatus::Scheduled));
        let cause = if was_lost { VerifyCause::Loss } else { VerifyCause::Start };
        cx.track(|tracker| ids.iter().for_each(|id| _ = tracker.mark_unverified(*id, cause, jobs)));
        if jobs == JobStatus::Scheduled {
            queue.recover(recovered);
        } else if let count @ 1.. = cx.spool.stats().messages {
            tracing::warn!("{count} messages wait until this host has reached the fleet");
        }
    }

    /// Returns whether a queued message has no copy, although there are other hosts.
    pub fn lacks_copy(&self, id: EntryId) -> bool {
        self.cx.spool.ownership_of(id).is_some_and(|it| it.holder().is_none())
            && self.cx.has_others()
    }

    /// Returns whether no other host can store the copy of a new message.
    pub fn lacks_holder(&self) -> bool {
        let is_unfit = |peer: &mut Peer| peer.is_down || peer.room_bytes == Some(0);
        self.cx.candidates().iter().all(|host| self.cx.track(|it| is_unfit(it.peer(host.id))))
    }

    /// Returns the number of messages whose copy is in this host's failure zone, although
    /// the fleet has another one. The count is cached.
    pub fn in_one_zone(&self) -> u64 {
        self.cx.in_one_zone()
    }

    /// Returns whether each host that answers has the same message records as this host. Until
    /// then, an empty queue does not show that this host can leave.
    pub fn is_settled(&self) -> bool {
        self.cx.collect_changes();
        let others = self.cx.live_peers();
        self.cx.track(|it| {
            others.iter().all(|host| it.peer(*host).is_down || it.peer(*host).is_in_sync())
        })
    }

    /// Starts the workers. The messages of lost hosts are added to `queue`. Until `stop`,
    /// the messages of `moves` are transferred to other hosts, and so are all messages while this
    /// host `is_leaving`.
    ///
    /// The other workers run until [`Copies::finish`], because a host that did not answer during
    /// its last transactions would be declared lost.
    pub fn start(
        &self,
        queue: QueueManager,
        is_leaving: Box<dyn Fn() -> bool + Send + Sync>,
        moves: mpsc::Receiver<TransferRequest>,
        stop: CancellationToken,
    ) {
        // Reporting has a task of its own, because deliveries wait for reports, and the other loops
        // scan the whole queue.
        let cx = Arc::clone(&self.cx);
        self.workers.start("copy-reports", async move { report::run(&cx).await });
        let (cx, replicator) = (Arc::clone(&self.cx), Arc::clone(&self.replicator));
        self.workers.start("copies", async move {
            let responder = Responder::new(Arc::clone(&cx), queue.clone());
            let handler: Weak<Responder> = Arc::downgrade(&responder);
            cx.cluster.answer_peers(Topic::COPIES, handler);
            let transfer = Transfer::new(&cx, &queue).run(is_leaving, moves);
            tokio::join!(
                worker("copy-peers", anti_entropy::run(&cx, &queue)),
                worker("copy-parking", parking::run(&cx, &queue)),
                isolation::run(&cx, &queue),
                worker("copy-repair", repair::run(&cx)),
                worker("copy-surplus", surplus::run(&cx)),
                worker("unreadable-mail", unreadable::run(&cx, &queue)),
                worker("takeover", takeover::run(&cx, &queue)),
                stop.run_until_cancelled(worker("transfer", transfer)),
                worker("lost-hosts", cx.watch_hosts()),
                worker("copy-tidying", responder.tidy_up()),
            );
            drop(replicator); // copies are made until here
        });
    }

    /// Ends the workers, and reports and records the last results. Deliveries must have
    /// stopped, and the spool must be open.
    pub async fn finish(&self, queue: &QueueManager) {
        parking::finish(&self.cx, queue).await;
        report::finish(&self.cx).await;
        self.workers.shut_down().await;
        report::write_tombstones(&self.cx, true).await;
    }
}
