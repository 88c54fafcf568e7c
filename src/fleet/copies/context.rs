//! What all tasks share: the two roles, the disk, and the fleet.
//!
//! **Invariant:** the lock of a role is held for one event, never during I/O and never together
//! with that of the other role. An event may read the index of the spool, but must not call the
//! queue manager.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::system::random::random_u64;
use mxfleet_cluster::{Cluster, Host, HostId, HostState, Presence, State, block_in_place, timers};
use mxfleet_spool::{EntryId, Hold, Spool};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Parts;
use super::batch::Batcher;
use super::disk::folder::Folder;
use super::disk::intents::IntentLog;
use super::disk::tombstones::Tombstones;
use super::exclusive::Exclusive;
use super::holder::Holder;
use super::messages::{Call, CallAnswer};
use super::owner::placement::{Candidate, candidates};
use super::owner::{Owner, Wake};
use super::previous::{Previous, Running};
use super::trace::TraceSink;

/// How long a call without texts may make no progress.
pub(crate) const CALL_TIMEOUT: Duration = timers::round_trips(12);
/// A host that takes longer for its status counts as down.
pub(crate) const STATUS_TIMEOUT: Duration = timers::ANSWER;

pub(crate) struct Context {
    owner: Mutex<Owner>,
    holder: Mutex<Holder>,
    pub(crate) wake: Wakers,
    /// The ID of this host.
    pub(crate) node: HostId,
    pub(crate) cluster: Cluster,
    pub(crate) batcher: Arc<Batcher>,
    /// The messages that are being copied.
    pub(crate) copying: Exclusive,
    pub(crate) spool: Spool,
    pub(crate) trace: Arc<dyn TraceSink>,
    pub(crate) previous: Arc<Previous>,
    pub(crate) tombstones: Tombstones,
    intents: Mutex<IntentLog>,
    /// Locked from the moment when a record is taken from its role until it is written.
    pub(crate) records: tokio::sync::Mutex<Folder>,
}

/// Carries out a [`Wake`].
#[derive(Default)]
pub(crate) struct Wakers {
    pub(crate) anti_entropy: Notify,
    pub(crate) reporter: Notify,
    pub(crate) deliveries: Notify,
}

impl Context {
    /// `newest_us`: the time of the newest message on the disk. `writers`: the hosts that wrote it.
    pub(crate) fn open(parts: Parts, newest_us: u64, writers: &BTreeSet<HostId>) -> Self {
        let Parts { cluster, spool, node, dir, trace, boot_id: boot, ended_bytes_max } = parts;
        let dir = Folder { fs: spool.fs(), path: dir };
        let (intents, interrupted) = IntentLog::open(&dir, node);
        let tombstones = Tombstones::new(dir.join("ended"), node, ended_bytes_max);
        let (crashed, last_ends) = (dir.load(), spool.take_ended());
        match crashed {
            Some(_) => drop(tombstones.add(|| last_ends)),
            None => dir.save(&Running { boot: boot.clone(), ..Running::default() }),
        }
        let gap_us = newest_us..spool.newest_id_time().us + 1;
        let former = former_hosts(&cluster.view(), &dir, node, writers);
        let is_log_damaged = intents.was_damaged;
        let previous =
            Arc::new(Previous { boot, crashed, interrupted, is_log_damaged, gap_us, former });
        let cx = Self {
            owner: Mutex::new(Owner::new(Arc::clone(&previous))),
            holder: Mutex::new(Holder::new(node, dir.load().unwrap_or_default())),
            wake: Wakers::default(),
            batcher: Batcher::new(cluster.clone()),
            copying: Exclusive::default(),
            intents: intents.into(),
            records: dir.into(),
            node,
            cluster,
            spool,
            trace,
            previous,
            tombstones,
        };
        cx.forget_activity();
        cx
    }

    /// Pass an event to the owner, and wake the tasks that have work because of it.
    pub(crate) fn owner<T>(&self, event: impl FnOnce(&mut Owner) -> T) -> T {
        let mut owner = self.owner.lock();
        let result = event(&mut owner);
        let Wake { anti_entropy, reporter, deliveries } = owner.take_wake();
        drop(owner);
        if anti_entropy {
            self.wake.anti_entropy.notify_one();
        }
        if reporter {
            self.wake.reporter.notify_one();
        }
        if deliveries {
            self.wake.deliveries.notify_waiters();
        }
        result
    }

    /// Pass an event to the holder.
    pub(crate) fn holder<T>(&self, event: impl FnOnce(&mut Holder) -> T) -> T {
        event(&mut self.holder.lock())
    }

    /// Use the log of delivery intents. Other tasks go on if its disk hangs.
    pub(crate) fn intents<T>(&self, work: impl FnOnce(&mut IntentLog) -> T) -> T {
        block_in_place(|| work(&mut self.intents.lock()))
    }

    /// The entries of the spool with such a hold, in order.
    pub(crate) fn entries(&self, is_wanted: impl Fn(Hold) -> bool) -> Vec<EntryId> {
        self.spool.with_hold(is_wanted).into_iter().map(|(id, _)| id).collect()
    }

    /// Wait until the changes of the spool are on stable storage.
    pub(crate) async fn flush(&self) -> Result<(), String> {
        self.spool.flush().await.map_err(|error| error.to_string())
    }

    /// Add tombstones for the messages that have ended in the spool, and let their holders know.
    pub(crate) fn collect_ends(&self) {
        let ids = self.tombstones.add(|| self.spool.take_ended());
        if !ids.is_empty() {
            self.owner(|owner| owner.ended(&ids, &self.candidates()));
        }
    }

    /// This host may have missed reports. The owners repeat them for all their copies.
    pub(crate) fn forget_activity(&self) {
        let copies = self.entries(Hold::is_copy);
        self.holder(|holder| holder.forget_activity(copies, random_u64()));
    }

    /// The hosts that may store copies for this one.
    pub(crate) fn candidates(&self) -> Vec<Candidate> {
        candidates(&self.cluster.view(), self.node, |host| self.round_trip(host))
    }

    /// The round trip to a host; `None` without a connection.
    pub(crate) fn round_trip(&self, host: HostId) -> Option<Duration> {
        self.cluster.path(host).map(|path| path.round_trip)
    }

    /// The other hosts, except those that are lost or may be switched off.
    pub(crate) fn others(&self) -> Vec<HostId> {
        let state = self.cluster.view();
        let ids = state.hosts().iter().filter(|host| !has_left(host)).map(|host| host.id);
        ids.filter(|id| *id != self.node && state.losses().epoch(*id).is_none()).collect()
    }

    /// The name of a host, or its ID if it was removed.
    pub(crate) fn name_of(&self, id: HostId) -> String {
        let name = self.cluster.view().hosts().get(id).map(|host| host.name.clone());
        name.unwrap_or_else(|| format!("host {id}"))
    }

    pub(crate) async fn ask(&self, host: HostId, call: &Call) -> Result<CallAnswer, String> {
        call.send(&self.cluster, host, None, CALL_TIMEOUT).await
    }
}

/// Whether a host was retired without mail. Other hosts have the tombstones of its messages.
pub(crate) fn has_left(host: &Host) -> bool {
    matches!(host.state, HostState::Retired { empty: true, .. })
}

/// The removed hosts that had this disk. They are recorded, because the spool will be rewritten.
fn former_hosts(
    state: &State,
    dir: &Folder,
    node: HostId,
    writers: &BTreeSet<HostId>,
) -> BTreeSet<HostId> {
    let mut former = writers | &dir.load().unwrap_or_default();
    // A disk from another fleet may have the number of a host that has not been removed.
    former.retain(|host| *host < node && state.hosts().presence(*host) == Presence::RemovedLost);
    if !former.is_empty() {
        dir.save(&former);
    }
    former
}
