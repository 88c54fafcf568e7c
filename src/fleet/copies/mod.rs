//! Copies of queued messages on other hosts, so that no mail is lost with a host.
//!
//! The host that accepts a message is its *owner*. Before the client receives 250, the owner stores
//! a copy on another host, the *holder*. When the message has ended, the copy is released. If the
//! fleet declares the owner lost, the holder delivers the message. A host that starts or returns
//! first asks the others what they know about its messages. A drain swaps the two roles.
//!
//! **Invariant:** a copy is deleted only if a host has recorded the end of its message, or if its
//! owner has the message and does not need this copy.
//!
//! **Invariant:** a holder delivers a copy only while its owner is lost or removed in the
//! replicated state, or if the owner asks for it. An owner that is lost, or cut off from the
//! holder, does not deliver the message, except after `spool.isolation_wait`.

mod disk;
mod evidence;
mod holder;
mod messages;
#[cfg(test)]
mod model;
mod owner;
mod protocol;
mod tasks;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mxfleet_cluster::settings::{self, CopyRule};
use mxfleet_cluster::{Cluster, Host, HostId, HostState, Presence, Topic};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::disk::folder::Folder;
use self::disk::intents::Sending;
use self::disk::records::Records;
pub use self::disk::records::Takeover;
use self::disk::tombstones::Ended;
use self::evidence::Activity;
use self::messages::{Call, CallAnswer};
use self::owner::Ledger;
use self::owner::placement::Fitness;
use self::tasks::answer::Holder;
use self::tasks::anti_entropy::Review;
use self::tasks::batch::Outgoing;
use self::tasks::checkpoint::Restart;
use self::tasks::listing::Listing;
use self::tasks::probe::Avoided;
use self::tasks::replicate::Replicator;
use self::tasks::report::Reporter;
pub use self::tasks::status::CopyStatus;
use mxfleet_base::system::random::random_u64;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_reports::trace::Trace;
use mxfleet_spool::{EntryId, Hold, Recovered, Replica, Spool};

pub use self::tasks::transfer::Move;
use self::tasks::transfer::Transfer;

/// Large messages that are sent while they arrive. Others are sent when they are complete.
const STREAMS_MAX: usize = 32;
/// Time for an answer to a call without texts.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Copies this host's messages to others, and holds copies of theirs. Clones share it.
#[derive(Clone)]
pub struct Copies {
    inner: Arc<Inner>,
    /// The spool has only a weak reference to it.
    replicator: Arc<Replicator>,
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
    /// Has the results of ended messages, and witnesses those of others. Simulated hosts have none.
    pub trace: Option<Trace>,
    /// Changes when the machine starts; empty if it is unknown.
    pub boot_id: String,
    /// The limit `ended_bytes_max`.
    pub ended_bytes_max: u64,
}

pub(crate) struct Inner {
    /// Sends the copies. On that of flooded sessions, every holder would seem to time out.
    runtime: Handle,
    cluster: Cluster,
    spool: Spool,
    /// The ID of this host.
    node: HostId,
    /// A random number, by which other hosts notice a restart. It also changes when this host no
    /// longer knows which of its copies are active.
    process: AtomicU64,
    /// Grows when this host has copies of which their owner does not know.
    version: AtomicU64,
    trace: Option<Trace>,
    records: Records,
    restart: Restart,
    ended: Ended,
    sending: Mutex<Sending>,
    ledger: Mutex<Ledger>,
    /// The hosts whose copies are in the ledger.
    listed: Mutex<HashMap<HostId, Listing>>,
    /// The last review has compared the copies of all hosts that answered.
    is_reviewed: AtomicBool,
    /// No host answered in the last review, and this one had no quorum.
    is_cut_off: AtomicBool,
    /// Messages need a copy or a check.
    review: Notify,
    /// There is a new copy.
    copied: Notify,
    /// A delivery waits until it is announced.
    started: Notify,
    /// A holder has learned of deliveries, or has failed to.
    announced: Notify,
    /// Copies that wait for the next call to their holder.
    outgoing: Mutex<HashMap<HostId, Outgoing>>,
    /// Limits the large messages that are sent while they arrive. Raft shares the connection.
    streams: Arc<Semaphore>,
    /// The free space and the latency of other hosts.
    fitness: Mutex<Fitness>,
    /// Hosts that failed or were slow.
    avoided: Mutex<HashMap<HostId, Avoided>>,
    /// Messages in the spool that another host may deliver.
    waiting: Mutex<HashSet<EntryId>>,
    /// Set after `spool.isolation_wait` without contact to the fleet: the messages marked since.
    marked_in_isolation: Mutex<Option<HashSet<EntryId>>>,
    /// The copies on this host that are not at rest. If their owner is lost, recipients may receive
    /// them twice.
    activity: Mutex<HashMap<EntryId, Activity>>,
    /// What this host has taken over recently, the newest first.
    takeovers: Mutex<Vec<Takeover>>,
    /// The removed hosts that had this disk before.
    former: BTreeSet<HostId>,
}

impl Copies {
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn reviewed(self) -> Self {
        self.inner.is_reviewed.store(true, Ordering::Relaxed);
        self
    }

    /// Copies of the messages in a spool that was just `recovered`.
    pub fn new(parts: Parts, recovered: &Recovered) -> Self {
        Self::open(parts, recovered.report().newest_us, recovered.writers())
    }

    /// `newest_us`: the time of the newest message on the disk. `writers`: the hosts that wrote it.
    pub(crate) fn open(parts: Parts, newest_us: u64, writers: &BTreeSet<HostId>) -> Self {
        let Parts { cluster, spool, node, dir, trace, boot_id, ended_bytes_max } = parts;
        let dir = Folder { fs: spool.fs(), path: dir };
        // An alert needs the value before the first increase.
        METRICS.message_copies_total.with_label_values(&["possible_duplicate"]);
        let records = Records { dir: dir.clone() };
        let takeovers = records.takeovers().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the list of recent takeovers");
            Vec::new()
        });
        let (sending, interrupted) = Sending::open(&dir, node);
        let gap_us = newest_us..spool.newest_id_time().us + 1;
        let restart = Restart::new(records.clone(), boot_id, interrupted, gap_us);
        let (ended, last_ends) =
            (Ended::new(dir.join("ended"), node, ended_bytes_max), spool.take_ended());
        if !restart.was_clean() {
            ended.add(|| last_ends);
        }
        let copies = spool.with_hold(Hold::is_copy).into_iter();
        let inner = Arc::new(Inner {
            runtime: Handle::current(),
            former: former_hosts(&cluster, &records, node, writers),
            activity: Mutex::new(copies.map(|(id, _)| (id, Activity::Unreported)).collect()),
            cluster,
            spool,
            node,
            process: AtomicU64::new(random_u64()),
            version: AtomicU64::new(0),
            trace,
            records,
            restart,
            ended,
            sending: Mutex::new(sending),
            ledger: Mutex::default(),
            listed: Mutex::default(),
            is_reviewed: AtomicBool::new(false),
            is_cut_off: AtomicBool::new(false),
            review: Notify::new(),
            copied: Notify::new(),
            started: Notify::new(),
            announced: Notify::new(),
            outgoing: Mutex::default(),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            fitness: Mutex::default(),
            avoided: Mutex::default(),
            waiting: Mutex::default(),
            marked_in_isolation: Mutex::default(),
            takeovers: Mutex::new(takeovers),
        });
        let replicator = Arc::new(Replicator(Arc::clone(&inner)));
        let replica: Weak<Replicator> = Arc::downgrade(&replicator);
        let replica: Weak<dyn Replica> = replica;
        inner.spool.replicate_with(replica);
        Self { inner, replicator }
    }

    /// Schedule the messages that were in the spool at start, unless another host may have taken
    /// them over. Then they wait until this host has asked.
    pub fn recover(&self, queue: &QueueManager, recovered: Recovered) {
        if self.inner.is_sole_owner() {
            queue.recover(recovered);
            return;
        }
        drop(recovered);
        let ids = self.inner.own_messages();
        if !ids.is_empty() {
            tracing::warn!("{} messages wait until this host has reached the fleet", ids.len());
        }
        self.inner.waiting.lock().extend(ids);
    }

    /// Queued messages that are not scheduled, because others may have taken them over.
    pub fn suspended(&self) -> usize {
        self.inner.waiting.lock().len()
    }

    /// Whether a queued message has no copy, although there are other hosts.
    pub fn lacks_copy(&self, id: EntryId) -> bool {
        self.inner.ledger.lock().holders(id).is_empty() && self.inner.has_others()
    }

    /// Whether no other host can store the copy of a new message.
    pub fn lacks_holder(&self) -> bool {
        self.inner.choose_holder(&[], CopyRule::Prefer).is_none()
    }

    /// Whether no host that answers has a copy about which this one has yet to decide. Until then,
    /// an empty queue does not show that this host can leave.
    pub fn is_settled(&self) -> bool {
        self.inner.is_reviewed.load(Ordering::Relaxed) && !self.inner.ledger.lock().must_release()
    }

    /// Run until `stop`. The messages of lost hosts are added to `queue`. While this host
    /// `is_leaving`, its messages are transferred to others, and so are those of `moves`.
    pub async fn run(
        self,
        queue: QueueManager,
        is_leaving: impl Fn() -> bool,
        moves: mpsc::Receiver<Move>,
        stop: CancellationToken,
    ) {
        let inner = &self.inner;
        let holder = Holder::new(Arc::clone(inner), queue.clone());
        let handler: Weak<Holder> = Arc::downgrade(&holder);
        inner.cluster.answer_peers(Topic::COPIES, handler);
        // In a task of its own: deliveries wait for reports, and the others scan the whole queue.
        let reports = {
            let (inner, queue, stop) = (Arc::clone(inner), queue.clone(), stop.clone());
            tokio::spawn(async move {
                stop.run_until_cancelled(Reporter { inner: &inner, queue: &queue }.run()).await
            })
        };
        let work = async {
            tokio::join!(
                Review::new(inner, &queue).run(),
                Transfer::new(inner, &queue).run(is_leaving, moves),
                tasks::probe::test_avoided(inner),
                tasks::checkpoint::keep_records(inner, &queue),
                tasks::isolation::stay_in_touch(inner, &queue),
                inner.watch_hosts(),
                holder.watch_owners(),
            )
        };
        stop.run_until_cancelled(work).await;
        let _ = reports.await; // a panic ends the process
        drop(self.replicator); // copies are made until here
    }

    /// Report and record the last results. Deliveries must have stopped, and the spool must be
    /// open.
    pub async fn finish(&self, queue: &QueueManager) {
        Reporter { inner: &self.inner, queue }.finish().await;
        tasks::checkpoint::finish(&self.inner, queue).await;
    }
}

/// The removed hosts that had this disk. They are recorded, because the spool will be rewritten.
fn former_hosts(
    cluster: &Cluster,
    records: &Records,
    node: HostId,
    writers: &BTreeSet<HostId>,
) -> BTreeSet<HostId> {
    let state = cluster.view();
    let mut former = records.former().unwrap_or_else(|error| {
        tracing::error!(%error, "cannot read which hosts had this disk before");
        BTreeSet::new()
    });
    former.extend(writers);
    // A disk from another fleet may have the number of a host that has not been removed.
    former.retain(|host| *host < node && state.hosts().presence(*host) == Presence::RemovedLost);
    if !former.is_empty()
        && let Err(error) = records.write_former(&former)
    {
        tracing::error!(%error, "cannot record which hosts had this disk before");
    }
    former
}

impl Inner {
    fn rule(&self) -> CopyRule {
        self.cluster.view().settings().get(settings::spool::COPIES)
    }

    /// The messages that this host has to deliver, in order.
    fn own_messages(&self) -> Vec<EntryId> {
        self.spool.with_hold(Hold::is_ours).into_iter().map(|(id, _)| id).collect()
    }

    /// Record the messages that have ended in the spool, and let their holders know.
    fn collect_ends(&self) {
        let ids = self.ended.add(|| self.spool.take_ended());
        if !ids.is_empty() {
            let witness = self.witness();
            let mut ledger = self.ledger.lock();
            ids.into_iter().for_each(|id| ledger.finish(id, witness));
        }
    }

    /// The host that records the ends of which no holder learns. So each end is on two disks.
    fn witness(&self) -> Option<HostId> {
        let silent = self.ledger.lock().silent();
        self.choose_holder(&silent, CopyRule::Prefer)
    }

    /// Let the other hosts list their copies on this one: some have a new owner.
    fn note_new_owner(&self) {
        self.version.fetch_add(1, Ordering::Relaxed);
    }

    /// This host was out of touch, so owners may have delivered messages without an announcement.
    /// They report all their copies again, as after a restart.
    fn forget_activity(&self) {
        for (id, _) in self.spool.with_hold(Hold::is_copy) {
            self.activity.lock().entry(id).or_insert(Activity::Unreported);
        }
        self.process.store(random_u64(), Ordering::Relaxed);
    }

    /// List the copies on a host in the next review.
    fn list_again(&self, holder: HostId) {
        self.listed.lock().entry(holder).and_modify(|listing| listing.version = None);
    }

    /// The other hosts, except those that are lost or may be switched off.
    fn others(&self) -> Vec<HostId> {
        let state = self.cluster.view();
        let ids = state.hosts().iter().filter(|host| !has_left(host)).map(|host| host.id);
        ids.filter(|id| *id != self.node && state.losses().epoch(*id).is_none()).collect()
    }

    /// The name of a host, or its ID if it was removed.
    fn name_of(&self, id: HostId) -> String {
        let name = self.cluster.view().hosts().get(id).map(|host| host.name.clone());
        name.unwrap_or_else(|| format!("host {id}"))
    }

    async fn ask(&self, holder: HostId, call: &Call) -> Result<CallAnswer, String> {
        timeout(TIMEOUT, call.send(&self.cluster, holder, None)).await.map_err(|_| "timeout")?
    }
}

/// Whether a host was retired without mail. Other hosts have recorded the ends of its messages.
fn has_left(host: &Host) -> bool {
    matches!(host.state, HostState::Retired { empty: true, .. })
}
