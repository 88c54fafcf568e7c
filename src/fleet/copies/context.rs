//! The state that all tasks for message copies share: the tracker, the disk, and the fleet.
//!
//! **Invariant:** the tracker is locked for one event, and never during I/O. An event may use the
//! index of the spool, but must not call the queue manager.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::system::random::random_u64;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{Cluster, timers};
use mxfleet_delivery::OwnHost;
use mxfleet_spool::{EntryId, Ownership, Spool};
use mxfleet_state::hosts::{Host, HostState};
use mxfleet_state::settings::CopyRule;
use mxfleet_state::{HostId, State, settings};
use mxfleet_util::tick;
use mxfleet_util::workers::idle;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::batch::Batcher;
use super::disk::folder::Folder;
use super::disk::tombstones::Tombstones;
use super::error::CopyError;
use super::message_locks::MessageLocks;
use super::messages::{Call, Heartbeat};
use super::placement::{Candidate, candidates};
use super::trace::TraceSink;
use super::tracker::Tracker;

/// How long a call that carries no message text may make no progress before it fails.
pub(crate) const CALL_TIMEOUT: Duration = timers::round_trips(12);
/// A host that takes longer than this to answer a heartbeat counts as silent.
pub(crate) const STATUS_TIMEOUT: Duration = timers::ANSWER_TIMEOUT;
/// The longest sleep of an idle host. On waking, the host learns the clocks and the free space of
/// the other hosts.
const IDLE_MAX: Duration = Duration::from_mins(1);

pub(crate) struct Context {
    tracker: Mutex<Tracker>,
    pub(crate) wake: Wakers,
    /// The ID of this host.
    pub(crate) node: HostId,
    /// The host IDs under which the spool was written. There can be several, because a removed host
    /// may join again with its disk.
    pub(crate) writers: BTreeSet<HostId>,
    /// The first heartbeat of this process.
    pub(crate) start: Heartbeat,
    pub(crate) cluster: Cluster,
    pub(crate) batcher: Arc<Batcher>,
    /// The locks of the messages that are being copied to another host.
    pub(crate) copying: Arc<MessageLocks>,
    /// Locked while messages are verified, so that each is scheduled once.
    pub(crate) verifying: tokio::sync::Mutex<()>,
    pub(crate) spool: Spool,
    pub(crate) trace: Arc<dyn TraceSink>,
    pub(crate) tombstones: Tombstones,
    pub(crate) dir: Folder,
}

/// The notifications that wake the background tasks.
#[derive(Default)]
pub(crate) struct Wakers {
    /// Ends every [`Context::pause`] of an idle host.
    pub(crate) work: Notify,
    /// Lets every [`Context::wait_until`] check its condition.
    pub(crate) progress: Notify,
    /// Wakes the repair task, because messages may need a copy.
    pub(crate) repair: Notify,
}

impl Context {
    pub(crate) fn open(
        host: &OwnHost,
        trace: Arc<dyn TraceSink>,
        writers: BTreeSet<HostId>,
        position: (u32, u32),
    ) -> Self {
        let OwnHost { id: node, cluster, spool, limits, .. } = host.clone();
        // The folder is on the file system of the spool, which a simulation replaces.
        let dir = Folder { fs: spool.fs(), path: spool.dir().with_file_name("copies") };
        let tombstones = Tombstones::new(dir.join("ended"), limits.ended_bytes_max);
        tombstones.add(spool.take_changes().iter().filter(|it| it.has_ended).map(|it| it.id));
        let (losses, takeovers) = (dir.load(), dir.load());
        Self {
            tracker: Mutex::new(Tracker { node, losses, takeovers, ..Tracker::default() }),
            wake: Wakers::default(),
            start: Heartbeat { process: random_u64(), position_at_start: position, position },
            batcher: Batcher::new(cluster.clone()),
            copying: Arc::default(),
            verifying: tokio::sync::Mutex::default(),
            node,
            writers,
            cluster,
            spool,
            trace,
            tombstones,
            dir,
        }
    }

    /// Runs `event` with the tracker locked.
    pub(crate) fn track<T>(&self, event: impl FnOnce(&mut Tracker) -> T) -> T {
        event(&mut self.tracker.lock())
    }

    /// Waits for a condition of the tracker that a call or a verification can bring about.
    pub(crate) async fn wait_until(&self, is_reached: impl Fn(&mut Tracker) -> bool) {
        loop {
            let progress = self.wake.progress.notified();
            if self.track(&is_reached) {
                return;
            }
            progress.await;
        }
    }

    /// Pauses a periodic task for `time`. On an idle host without mail, the pause continues until
    /// something happens, for at most `IDLE_MAX`.
    pub(crate) async fn pause(&self, time: Duration) {
        let (work, mut state) = (self.wake.work.notified(), self.cluster.watch());
        state.mark_unchanged();
        tick(time).await;
        let (stats, others) = (self.spool.stats(), self.live_peers());
        let agrees = |host: &HostId| {
            self.track(|it| !it.peer(*host).is_last_resort() && it.peer(*host).is_in_sync())
        };
        let has_mail = stats.entries() > 0 || !self.track(|it| it.active.is_empty());
        if !has_mail && self.is_sole_owner() && others.iter().all(agrees) {
            tokio::select! {
                () = work => {}
                Ok(()) = state.changed() => {}
                () = idle(sleep(IDLE_MAX)) => {}
            }
        }
    }

    /// Returns the messages that this host owns and that `is_wanted` accepts, oldest first.
    pub(crate) fn own_messages(&self, is_wanted: impl Fn(Ownership) -> bool) -> Vec<EntryId> {
        let own = self.spool.select(|_, it| it.owner() == self.node && is_wanted(it));
        own.into_iter().map(|(id, _)| id).collect()
    }

    /// Puts waiting mail before failed mail, and that before the quarantine.
    pub(crate) fn sort_by_urgency(&self, ids: &mut [EntryId]) {
        ids.sort_by_cached_key(|id| self.spool.standing(*id));
    }

    /// Passes the changes that deliveries and operators have made in the spool to the tracker, and
    /// adds tombstones for ended messages.
    pub(crate) fn collect_changes(&self) {
        self.track(|tracker| {
            let changes = self.spool.take_changes();
            self.tombstones.add(changes.iter().filter(|it| it.has_ended).map(|it| it.id));
            let unwitnessed = Vec::from_iter(
                changes.iter().filter(|it| tracker.note_change(**it)).map(|it| it.id),
            );
            if !unwitnessed.is_empty() {
                tracker.send_to_witness(&unwitnessed, self.candidates());
            }
        });
    }

    /// Returns whether no other host can be taking over this host's messages.
    pub(crate) fn is_sole_owner(&self) -> bool {
        // `is_current` is read first, because a state that was read before it may lack the loss of
        // this host.
        let is_current = self.cluster.is_current();
        let state = self.cluster.view();
        state.loss_epoch(self.node).is_none()
            && (is_current || !self.cluster.can_be_outvoted() || !wants_copies(&state))
    }

    /// Returns the hosts that may store copies for this host.
    pub(crate) fn candidates(&self) -> Vec<Candidate> {
        candidates(&self.cluster.view(), self.node, |host| self.round_trip(host))
    }

    /// Returns the round-trip time to a host; `None` without a connection.
    pub(crate) fn round_trip(&self, host: HostId) -> Option<Duration> {
        self.cluster.path(host).map(|path| path.round_trip)
    }

    /// Returns all hosts of the fleet except this host.
    pub(crate) fn other_members(&self) -> Vec<HostId> {
        self.cluster
            .view()
            .hosts()
            .iter()
            .map(|host| host.id)
            .filter(|id| *id != self.node)
            .collect()
    }

    /// Returns the other hosts, except those that are lost or may be switched off.
    pub(crate) fn live_peers(&self) -> Vec<HostId> {
        let state = self.cluster.view();
        let ids = state.hosts().iter().filter(|host| !has_left(host)).map(|host| host.id);
        ids.filter(|id| *id != self.node && state.losses().epoch(*id).is_none()).collect()
    }

    /// Returns whether another host is in service.
    pub(crate) fn has_others(&self) -> bool {
        let state = self.cluster.view();
        state.hosts().iter().any(|host| host.id != self.node && host.is_in_service())
    }

    pub(crate) fn is_in_service(&self, host: HostId) -> bool {
        self.cluster.view().hosts().get(host).is_some_and(Host::is_in_service)
    }

    /// Returns the name of a host, or a text with its ID if the host was removed.
    pub(crate) fn name_of(&self, id: HostId) -> String {
        let name = self.cluster.view().hosts().get(id).map(|host| host.name.clone());
        name.unwrap_or_else(|| format!("host {id}"))
    }

    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        host: HostId,
        call: &Call,
    ) -> Result<T, CopyError> {
        call.send(&self.cluster, host, None, CALL_TIMEOUT).await
    }
}

/// Counts events in the metric `message_copies_total`.
pub(crate) fn count(event: &str, times: u64) {
    METRICS.message_copies_total.with_label_values(&[event]).inc_by(times);
}

/// Returns whether a host was retired without mail. Other hosts have the tombstones of its
/// messages.
pub(crate) fn has_left(host: &Host) -> bool {
    matches!(host.state, HostState::Retired { empty: true, .. })
}

/// Returns the default copy rule under an empty name, and then each domain that has a rule of its
/// own.
pub(crate) fn copy_rules(state: &State) -> impl Iterator<Item = (&str, CopyRule)> {
    let rows = std::iter::once_with(|| state.domains().iter()).flatten(); // the default may decide
    let own = rows.filter_map(|row| Some((row.name.as_str(), row.options.copies?)));
    std::iter::once(("", state.settings().get(settings::spool::COPIES))).chain(own)
}

/// Returns whether the default rule or the rule of any domain asks for copies.
pub(crate) fn wants_copies(state: &State) -> bool {
    copy_rules(state).any(|(_, rule)| rule != CopyRule::Off)
}
