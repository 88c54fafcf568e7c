//! Copies of queued messages on other hosts, so that no mail is lost with a host.
//!
//! The host that accepts a message is its *owner*. Before the client receives 250, the owner stores
//! a copy on another host, the *holder*. When the message has left the owner's queue, the copy is
//! released. If the fleet declares the owner lost, the holder delivers the message. An owner that
//! returns asks all holders which messages they have taken over, before it delivers the others. So
//! does a new host with the disk of one that was removed.
//!
//! **Invariant:** a holder delivers a copy only while its owner is lost in the replicated state, or
//! was removed with mail in its queue, or if the owner asks for it. An owner that is lost, or cut
//! off from the holder, does not deliver the message, except after `spool.isolation_wait`.

mod announce;
mod batch;
mod choice;
mod claim;
mod detection;
mod fitness;
mod holder;
mod isolation;
mod ledger;
mod messages;
#[cfg(test)]
mod model;
mod owner;
mod postponed;
mod protocol;
mod record;
mod report;
mod review;
mod share;
mod status;
mod takeover;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use mxfleet_cluster::settings::{self, CopyRule};
use mxfleet_cluster::{Cluster, PeerError, Presence, Topic};
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::batch::Outgoing;
use self::fitness::Fitness;
use self::holder::Holder;
use self::ledger::Ledger;
use self::messages::Reply;
use self::owner::Replicator;
pub use self::record::Takeover;
use self::record::{Losses, Records};
use self::report::Reporter;
pub use self::status::CopyStatus;
use crate::spool::{EntryId, Hold, Recovered, RecoveryReport, Replica, Spool};
use crate::system::lock;
use crate::system::random::random_u64;
use crate::telemetry::metrics::METRICS;
use crate::worker::QueueManager;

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
    /// What this host has taken over from others.
    records: Records,
}

struct Inner {
    cluster: Cluster,
    spool: Spool,
    /// The ID of this host.
    node: u64,
    /// A random number, by which other hosts notice a restart.
    process: u64,
    ledger: Mutex<Ledger>,
    /// There is a new copy.
    copied: Notify,
    /// A delivery waits until it is announced.
    started: Notify,
    /// A message is about to leave the spool.
    ended: Notify,
    /// A holder has learned of deliveries, or has failed to.
    announced: Notify,
    /// Copies that wait for the next call to their holder.
    outgoing: Mutex<HashMap<u64, Outgoing>>,
    /// Limits the large messages that are sent while they arrive. Raft shares the connection.
    streams: Arc<Semaphore>,
    /// The free space and the latency of other hosts.
    fitness: Mutex<Fitness>,
    /// Hosts that failed or were slow, and when.
    avoided: Mutex<HashMap<u64, Instant>>,
    /// Messages in the spool that another host may deliver.
    waiting: Mutex<HashSet<EntryId>>,
    /// This host has had no contact with the fleet for `spool.isolation_wait`.
    has_waited_in_isolation: AtomicBool,
    /// Set if the spool has lost messages that it had before the start.
    losses: Mutex<Option<Losses>>,
    /// What this host has taken over recently, the newest first.
    takeovers: Mutex<Vec<Takeover>>,
    /// The removed hosts that had this disk before.
    former: OnceLock<BTreeSet<u16>>,
}

impl Copies {
    /// Copies of the messages in this spool. `node`: the ID of this host. `dir`: for the record of
    /// messages that were taken over.
    pub fn new(cluster: Cluster, spool: Spool, node: u64, dir: PathBuf) -> Self {
        // An alert needs the value before the first increase.
        METRICS.message_copies_total.with_label_values(&["possible_duplicate"]);
        let records = Records { dir };
        let takeovers = records.takeovers().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the list of recent takeovers");
            Vec::new()
        });
        let inner = Arc::new(Inner {
            cluster,
            spool,
            node,
            process: random_u64(),
            ledger: Mutex::default(),
            copied: Notify::new(),
            started: Notify::new(),
            ended: Notify::new(),
            announced: Notify::new(),
            outgoing: Mutex::default(),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            fitness: Mutex::default(),
            avoided: Mutex::default(),
            waiting: Mutex::default(),
            has_waited_in_isolation: AtomicBool::new(false),
            losses: Mutex::default(),
            takeovers: Mutex::new(takeovers),
            former: OnceLock::new(),
        });
        let replicator = Arc::new(Replicator(Arc::clone(&inner)));
        let replica: Weak<Replicator> = Arc::downgrade(&replicator);
        let replica: Weak<dyn Replica> = replica;
        inner.spool.replicate_with(replica);
        Self { inner, replicator, records }
    }

    /// Schedule the messages that were in the spool at start, unless another host may have taken
    /// them over. Then they wait until this host has asked.
    pub fn recover(&self, queue: &QueueManager, recovered: Recovered) {
        self.note_former_hosts(recovered.writers());
        self.note_losses(recovered.report());
        lock(&self.inner.ledger).unlisted_until_us = Some(self.inner.spool.newest_id_us());
        if self.inner.is_sole_owner() {
            queue.recover(recovered);
            return;
        }
        drop(recovered);
        let ids: Vec<EntryId> = self.inner.own_messages().into_iter().map(|(id, _)| id).collect();
        if !ids.is_empty() {
            tracing::warn!("{} messages wait until this host has reached the fleet", ids.len());
        }
        lock(&self.inner.waiting).extend(ids);
    }

    /// Find out whether the spool has lost messages. That is recorded, because the next start does
    /// not notice it, and the other hosts may not answer before.
    fn note_losses(&self, report: RecoveryReport) {
        let spool = &self.inner.spool;
        let known = if report.is_new || report.quarantined > 0 {
            let found = spool.ids().into_iter().collect();
            let losses = Losses { until_us: spool.newest_id_us(), found };
            let written = self.records.write_losses(&losses);
            *lock(&self.inner.losses) = Some(losses);
            written
        } else {
            self.records.losses().map(|losses| *lock(&self.inner.losses) = losses)
        };
        if let Err(error) = known {
            tracing::error!(%error, "cannot read or write the record of lost messages");
        }
    }

    /// Find out whether this disk belonged to a host that was removed. That is recorded, because
    /// the spool will be rewritten.
    fn note_former_hosts(&self, writers: &BTreeSet<u16>) {
        let state = self.inner.cluster.view();
        let is_removed = |host: &u16| {
            let host = u64::from(*host);
            // A disk from another fleet may have the number of a host that has not been removed.
            host < self.inner.node && state.hosts().presence(host) == Presence::RemovedLost
        };
        let mut former = self.records.former().unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read which hosts had this disk before");
            BTreeSet::new()
        });
        former.extend(writers);
        former.retain(is_removed);
        if !former.is_empty()
            && let Err(error) = self.records.write_former(&former)
        {
            tracing::error!(%error, "cannot record which hosts had this disk before");
        }
        let _ = self.inner.former.set(former); // this is called once
    }

    /// Whether a message in the spool waits, because another host may have delivered it.
    pub fn is_waiting(&self, id: EntryId) -> bool {
        lock(&self.inner.waiting).contains(&id)
    }

    /// Copy a message to another host, if it needs a copy and has none.
    pub async fn protect(&self, id: EntryId) {
        if self.lacks_copy(id) {
            self.inner.copy_stored(id).await;
        }
    }

    /// Whether a queued message has no copy, although there are other hosts.
    pub fn lacks_copy(&self, id: EntryId) -> bool {
        self.holders(id).is_empty() && self.inner.has_others()
    }

    /// The hosts that have a copy of a message.
    pub fn holders(&self, id: EntryId) -> Vec<u64> {
        lock(&self.inner.ledger).holders(id)
    }

    /// Run until `stop`. The messages of lost hosts are added to `queue`.
    pub async fn run(self, queue: QueueManager, stop: CancellationToken) {
        let inner = &self.inner;
        let holder = Arc::new(Holder::new(Arc::clone(inner), queue.clone(), self.records.clone()));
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
                inner.review(&self.records),
                inner.test_avoided(),
                inner.watch_hosts(),
                inner.stay_in_touch(&queue),
                holder.watch_owners(),
                holder.share_records()
            )
        };
        stop.run_until_cancelled(work).await;
        let _ = reports.await; // a panic ends the process
        drop(self.replicator); // copies are made until here
    }

    /// Report the last results. Deliveries must have stopped, and the spool must be open.
    pub async fn finish(&self, queue: &QueueManager) {
        Reporter { inner: &self.inner, queue }.finish().await;
    }
}

impl Inner {
    fn rule(&self) -> CopyRule {
        self.cluster.view().settings().get(settings::spool::COPIES)
    }

    /// The messages that this host has to deliver, in order.
    fn own_messages(&self) -> Vec<(EntryId, Hold)> {
        let own = self.spool.ids().into_iter().filter_map(|id| Some((id, self.spool.hold_of(id)?)));
        own.filter(|(_, hold)| hold.is_ours()).collect()
    }

    /// The other hosts, except lost ones.
    fn others(&self) -> Vec<u64> {
        let state = self.cluster.view();
        let ids = state.hosts().iter().map(|host| host.id);
        ids.filter(|id| *id != self.node && state.losses().epoch(*id).is_none()).collect()
    }

    /// The name of a host, or its ID if it was removed.
    fn name_of(&self, id: u64) -> String {
        let name = self.cluster.view().hosts().get(id).map(|host| host.name.clone());
        name.unwrap_or_else(|| format!("host {id}"))
    }

    async fn ask(&self, holder: u64, call: Vec<u8>) -> Result<Reply, String> {
        let call = self.cluster.ask_peer(holder, Topic::COPIES, call, None);
        read(timeout(TIMEOUT, call).await.map_err(|_| "timeout".to_owned())?)
    }
}

/// The answer to a call. A refusal is an error.
fn read(reply: Result<Vec<u8>, PeerError>) -> Result<Reply, String> {
    let reply = reply.map_err(|error| error.to_string())?;
    match serde_json::from_slice(&reply) {
        Ok(Reply::Refused { why }) => Err(why),
        Ok(reply) => Ok(reply),
        Err(error) => Err(error.to_string()),
    }
}

impl std::fmt::Debug for Copies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Copies").finish_non_exhaustive()
    }
}
