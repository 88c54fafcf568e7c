//! What all tasks share: the tracker, the disk, and the fleet.
//!
//! **Invariant:** the tracker is locked for one event, and never during I/O. An event may use the
//! index of the spool, but must not call the queue manager.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::system::random::random_u64;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::settings::CopyRule;
use mxfleet_cluster::{Cluster, Host, HostId, HostState, Presence, State, settings, tick, timers};
use mxfleet_spool::{EntryId, Ownership, Spool};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Parts;
use super::batch::Batcher;
use super::disk::folder::Folder;
use super::disk::tombstones::Tombstones;
use super::error::CopyError;
use super::exclusive::Exclusive;
use super::messages::{Call, Heartbeat};
use super::placement::{Candidate, candidates};
use super::trace::TraceSink;
use super::tracker::Tracker;

/// How long a call without texts may make no progress.
pub(crate) const CALL_TIMEOUT: Duration = timers::round_trips(12);
/// A host that takes longer for its status counts as silent.
pub(crate) const STATUS_TIMEOUT: Duration = timers::ANSWER;
/// The ID of the third host to join. With fewer, no quorum can declare one lost while it is cut off.
const THIRD_HOST: HostId = 3;
/// The longest sleep of an idle host. It then learns the clocks and the free space of the others.
const IDLE_MAX: Duration = Duration::from_mins(1);

pub(crate) struct Context {
    tracker: Mutex<Tracker>,
    pub(crate) wake: Wakers,
    /// The ID of this host.
    pub(crate) node: HostId,
    /// The IDs under which the spool was written. A removed host may join again with its disk.
    pub(crate) writers: BTreeSet<HostId>,
    /// The first heartbeat of this process.
    pub(crate) start: Heartbeat,
    pub(crate) cluster: Cluster,
    pub(crate) batcher: Arc<Batcher>,
    /// The messages that are being copied.
    pub(crate) copying: Arc<Exclusive>,
    /// Locked while messages are verified, so that each is scheduled once.
    pub(crate) verifying: tokio::sync::Mutex<()>,
    pub(crate) spool: Spool,
    pub(crate) trace: Arc<dyn TraceSink>,
    pub(crate) tombstones: Tombstones,
    pub(crate) dir: Folder,
}

/// The events that tasks wait for.
#[derive(Default)]
pub(crate) struct Wakers {
    /// Ends every [`Context::pause`] of an idle host.
    pub(crate) work: Notify,
    /// Lets every [`Context::until`] check its condition.
    pub(crate) progress: Notify,
    /// Messages may need a copy.
    pub(crate) repair: Notify,
    /// A host needs a test.
    pub(crate) probe: Notify,
}

impl Context {
    pub(crate) fn open(parts: Parts, writers: BTreeSet<HostId>, position: (u32, u32)) -> Self {
        let Parts { cluster, spool, node, dir, trace, ended_bytes_max } = parts;
        let dir = Folder { fs: spool.fs(), path: dir };
        let tombstones = Tombstones::new(dir.join("ended"), ended_bytes_max);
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

    /// Pass an event to the tracker.
    pub(crate) fn track<T>(&self, event: impl FnOnce(&mut Tracker) -> T) -> T {
        event(&mut self.tracker.lock())
    }

    /// Wait for a condition that a call or a verification can bring about.
    pub(crate) async fn until(&self, is_reached: impl Fn(&mut Tracker) -> bool) {
        loop {
            let progress = self.wake.progress.notified();
            if self.track(&is_reached) {
                return;
            }
            progress.await;
        }
    }

    /// The pause of a periodic task. On a host without mail, it lasts until something happens.
    pub(crate) async fn pause(&self, time: Duration) {
        let (work, mut state) = (self.wake.work.notified(), self.cluster.watch());
        state.mark_unchanged();
        tick(time).await;
        let (stats, others) = (self.spool.stats(), self.others());
        let agrees =
            |host: &HostId| self.track(|it| !it.peer(*host).is_silent() && it.peer(*host).agrees());
        let has_mail = stats.messages + stats.copies > 0 || !self.track(|it| it.active.is_empty());
        if !has_mail && self.is_sole_owner() && others.iter().all(agrees) {
            tokio::select! {
                () = work => {}
                Ok(()) = state.changed() => {}
                () = sleep(IDLE_MAX) => {}
            }
        }
    }

    /// The messages of this host that are wanted, oldest first.
    pub(crate) fn own(&self, is_wanted: impl Fn(Ownership) -> bool) -> Vec<EntryId> {
        let own = self.spool.select(|_, it| it.owner() == self.node && is_wanted(it));
        own.into_iter().map(|(id, _)| id).collect()
    }

    /// Pass on what deliveries and operators have changed in the spool, and add the tombstones.
    pub(crate) fn collect_changes(&self) {
        self.track(|tracker| {
            let changes = self.spool.take_changes();
            self.tombstones.add(changes.iter().filter(|it| it.has_ended).map(|it| it.id));
            let unwitnessed =
                Vec::from_iter(changes.iter().filter(|it| tracker.changed(**it)).map(|it| it.id));
            if !unwitnessed.is_empty() {
                tracker.send_to_witness(&unwitnessed, &self.candidates());
            }
        });
    }

    /// Whether no other host can be taking over messages of this one.
    pub(crate) fn is_sole_owner(&self) -> bool {
        // In this order: a state that was read before may lack the loss of this host.
        let is_current = self.cluster.is_current();
        let state = self.cluster.view();
        state.loss(self.node).is_none()
            && (is_current || !self.can_be_outvoted() || !wants_copies(&state))
    }

    /// Whether the other hosts may be able to declare this one lost. A removed host counts: without
    /// a quorum, the state of this host may be too old to show the replacement.
    pub(crate) fn can_be_outvoted(&self) -> bool {
        let state = self.cluster.view();
        state.hosts().iter().count() > 1 && state.hosts().presence(THIRD_HOST) != Presence::Unknown
    }

    /// The hosts that may store copies for this one.
    pub(crate) fn candidates(&self) -> Vec<Candidate> {
        candidates(&self.cluster.view(), self.node, |host| self.round_trip(host))
    }

    /// The round trip to a host; `None` without a connection.
    pub(crate) fn round_trip(&self, host: HostId) -> Option<Duration> {
        self.cluster.path(host).map(|path| path.round_trip)
    }

    /// All other hosts.
    pub(crate) fn members(&self) -> Vec<HostId> {
        self.cluster
            .view()
            .hosts()
            .iter()
            .map(|host| host.id)
            .filter(|id| *id != self.node)
            .collect()
    }

    /// The other hosts, except those that are lost or may be switched off.
    pub(crate) fn others(&self) -> Vec<HostId> {
        let state = self.cluster.view();
        let ids = state.hosts().iter().filter(|host| !has_left(host)).map(|host| host.id);
        ids.filter(|id| *id != self.node && state.losses().epoch(*id).is_none()).collect()
    }

    /// Whether there is another host in service.
    pub(crate) fn has_others(&self) -> bool {
        let state = self.cluster.view();
        state.hosts().iter().any(|host| host.id != self.node && host.is_in_service())
    }

    pub(crate) fn is_in_service(&self, host: HostId) -> bool {
        self.cluster.view().hosts().get(host).is_some_and(Host::is_in_service)
    }

    /// The name of a host, or its ID if it was removed.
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

/// Count events in `message_copies_total`.
pub(crate) fn count(event: &str, times: u64) {
    METRICS.message_copies_total.with_label_values(&[event]).inc_by(times);
}

/// Whether a host was retired without mail. Other hosts have the tombstones of its messages.
pub(crate) fn has_left(host: &Host) -> bool {
    matches!(host.state, HostState::Retired { empty: true, .. })
}

/// The default rule, with an empty name, and the domains that have their own.
pub(crate) fn copy_rules(state: &State) -> impl Iterator<Item = (&str, CopyRule)> {
    let rows = std::iter::once_with(|| state.domains().iter()).flatten(); // the default may decide
    let own = rows.filter_map(|row| Some((row.name.as_str(), row.options.copies?)));
    std::iter::once(("", state.settings().get(settings::spool::COPIES))).chain(own)
}

/// Whether any mail is copied.
pub(crate) fn wants_copies(state: &State) -> bool {
    copy_rules(state).any(|(_, rule)| rule != CopyRule::Off)
}
