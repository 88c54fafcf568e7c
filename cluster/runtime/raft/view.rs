//! The applied state, as all readers on this node see it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use mxfleet_state::State;
use mxfleet_state::hosts::Hash;
use mxfleet_util::{panics, spawn_blocking};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::raft::halt::Halt;
use crate::raft::lease::Lease;
use crate::raft::replica::Replica;
use crate::raft::snapshot;
use crate::raft::snapshot_status::SnapshotStatus;
use crate::raft::time::FleetTime;

/// The digest of the state at a log index.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Digest {
    index: u64,
    pub(crate) hash: Hash,
    /// How long the digest took to compute.
    pub(crate) took: Duration,
}

/// The applied state, shared by the state machine and all readers.
#[derive(Debug)]
pub(crate) struct View {
    state: ArcSwap<State>,
    applied: watch::Sender<u64>,
    /// The signal that the applied index has changed. Unlike a watch channel, it wakes its waiters
    /// in order.
    moved: Notify,
    pub(crate) saved: SnapshotStatus,
    /// When the state was last known to be current, in microseconds after `started`, plus 1. Zero
    /// means never.
    current_us: AtomicU64,
    pub(crate) started: Instant,
    /// The time that the fleet agrees on.
    pub(crate) time: FleetTime,
    pub(crate) replica: Replica,
    pub(crate) lease: Lease,
    /// The last digest that was computed.
    digest: Mutex<Option<Digest>>,
    pub(crate) halt: Arc<Halt>,
}

impl View {
    pub(crate) fn new(state: State) -> Self {
        let (applied, _) = watch::channel(state.applied_index());
        Self {
            state: ArcSwap::from_pointee(state),
            applied,
            moved: Notify::new(),
            saved: SnapshotStatus::new(),
            current_us: AtomicU64::new(0),
            started: Instant::now(),
            time: FleetTime::default(),
            replica: Replica::default(),
            lease: Lease::default(),
            digest: Mutex::default(),
            halt: Arc::default(),
        }
    }

    pub(crate) fn state(&self) -> Arc<State> {
        self.state.load_full()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    pub(crate) fn publish(&self, state: State) {
        let index = state.applied_index();
        self.state.store(Arc::new(state));
        self.applied.send_replace(index);
        self.moved.notify_waiters();
    }

    /// Waits until the log entry at `index` is applied.
    pub(crate) async fn wait_for_index(&self, index: u64) {
        loop {
            let moved = self.moved.notified(); // registers before the check, so no change is missed
            if *self.applied.borrow() >= index {
                return;
            }
            moved.await;
        }
    }

    /// Waits for the state at the log index `index`. Returns `None` if later entries are already
    /// applied.
    pub(crate) async fn state_at(&self, index: u64) -> Option<Arc<State>> {
        let passing = self.replica.subscribe_at(index);
        tokio::select! {
            biased;
            state = passing => state.ok(),
            () = self.wait_for_index(index) => {
                Some(self.state()).filter(|state| state.applied_index() == index)
            }
        }
    }

    /// Returns the digest of a state of this node. The last digest is cached by its log index.
    pub(crate) async fn digest(&self, state: Arc<State>) -> std::io::Result<Digest> {
        let cache = || self.digest.lock();
        let index = state.applied_index();
        if let Some(known) = cache().filter(|known| known.index == index) {
            return Ok(known);
        }
        let compute = move || {
            let begun = Instant::now();
            let hash =
                panics::contain(|| snapshot::digest(&state)).map_err(std::io::Error::other)??;
            std::io::Result::Ok(Digest { index, hash, took: begun.elapsed() })
        };
        let digest = spawn_blocking(compute).await??;
        *cache() = Some(digest);
        Ok(digest)
    }

    /// Records that the state includes everything that was committed until `at`.
    pub(crate) fn set_current(&self, at: Instant) {
        let us = at.saturating_duration_since(self.started).as_micros();
        let us = u64::try_from(us).unwrap_or(u64::MAX).saturating_add(1);
        self.current_us.fetch_max(us, Ordering::Relaxed);
    }

    /// Returns the time since the state was last known to be current, or `None` if it never was.
    pub(crate) fn state_age(&self) -> Option<Duration> {
        let us = self.current_us.load(Ordering::Relaxed).checked_sub(1)?;
        Some(self.started.elapsed().saturating_sub(Duration::from_micros(us)))
    }
}
