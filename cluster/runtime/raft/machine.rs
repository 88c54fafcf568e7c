//! Applies log entries to the [`State`], publishes it, and writes snapshots of it.
//!
//! After each batch of entries, the new state is published for all readers. Snapshots are written
//! from a published state, while new entries are applied.

use std::path::PathBuf;
use std::sync::Arc;

use mxfleet_state::State;
use mxfleet_util::{block_in_place, codec, panics, spawn_blocking};
use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

use crate::events::{Event, Observer};
use crate::raft::apply::{AppliedState, OnFailure};
use crate::raft::halt::HaltReason;
use crate::raft::log::DiskSpace;
use crate::raft::snapshot::{self, SnapshotDir, SnapshotFile};
use crate::raft::version_file::VersionWriter;
use crate::raft::view::View;
use crate::raft::{
    Entry, LogId, Membership, Outcomes, SnapshotMeta, StorageError, StorageIOError, Types,
};

/// The replicated state machine.
pub(crate) struct StateMachine {
    applied: AppliedState,
    on_failure: OnFailure,
    view: Arc<View>,
    snapshots: SnapshotDir,
    received: u64,
    space: Arc<DiskSpace>,
    observer: Observer,
    version_writer: Option<VersionWriter>,
}

impl StateMachine {
    /// Creates the state machine from the newest snapshot, or with an empty state if there is none.
    pub(crate) fn open(snapshots: SnapshotDir) -> std::io::Result<Self> {
        let newest = snapshots.newest()?;
        let (meta, state) = match &newest {
            Some(file) => snapshots.read(file)?,
            None => Default::default(),
        };
        let view = Arc::new(View::new(state.clone()));
        if let Some(file) = newest {
            view.saved.add(&meta, file, 0);
        }
        let (last, membership) = (meta.last_log_id, meta.last_membership);
        view.replica.record_applied(last, &state);
        let observer: Observer = Arc::new(|_| ());
        let (received, space, version_writer, on_failure) = Default::default();
        let applied = AppliedState { state, last, membership };
        Ok(Self { applied, on_failure, view, snapshots, received, space, observer, version_writer })
    }

    /// Shares the log's [`DiskSpace`], through which the installation of a snapshot waits for disk
    /// space.
    pub(crate) fn with_disk_space(self, space: Arc<DiskSpace>) -> Self {
        Self { space, ..self }
    }

    /// Makes the state machine report each written snapshot to `observer`.
    pub(crate) fn with_observer(self, observer: &Observer) -> Self {
        Self { observer: Arc::clone(observer), ..self }
    }

    /// Makes the state machine record each new cluster version in the version file.
    pub(crate) fn with_version_writer(self, version_writer: VersionWriter) -> Self {
        Self { version_writer: Some(version_writer), ..self }
    }

    pub(crate) fn on_failure(self, on_failure: OnFailure) -> Self {
        Self { on_failure, ..self }
    }

    fn publish(&mut self) {
        if let Some(version_writer) = &mut self.version_writer {
            version_writer.update(&self.applied.state);
        }
        self.view.publish(self.applied.state.clone());
    }

    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    /// Returns the index of the next log entry to apply.
    pub(crate) fn next_index(&self) -> u64 {
        self.applied.last.map_or(0, |id| id.index + 1)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = SnapshotWriter;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), StorageError> {
        Ok((self.applied.last, self.applied.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Outcomes>, StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        // A command that changes many rows must not delay heartbeats.
        Ok(block_in_place(|| {
            let outcomes = self.applied.apply(&entries, &self.view, self.on_failure);
            self.publish();
            outcomes
        }))
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotWriter {
        let index = self.applied.last.map_or(0, |id| id.index);
        let term = self.applied.last.map_or(0, |id| id.leader_id.term);
        let meta = SnapshotMeta {
            last_log_id: self.applied.last,
            last_membership: self.applied.membership.clone(),
            snapshot_id: format!("{term}-{index}"),
        };
        let (snapshots, view) = (self.snapshots.clone(), self.view());
        let observer = Arc::clone(&self.observer);
        SnapshotWriter { meta, state: self.applied.state.clone(), snapshots, view, observer }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotFile>, StorageError> {
        self.received += 1;
        Ok(Box::new(self.snapshots.incoming_file(&format!("received-{}", self.received))))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<SnapshotFile>,
    ) -> Result<(), StorageError> {
        let install = || {
            let (snapshots, meta) = (self.snapshots.clone(), meta.clone());
            let path = snapshot.path.clone();
            blocking(move || snapshots.install(&path, &meta))
        };
        let installed = retry_while_full(&self.space, install).await;
        let (file, state) = installed.map_err(|error| {
            if codec::is_newer(&error) {
                let what = "a snapshot from another host".to_owned();
                let remedy = self.applied.state.hosts().upgrade_advice();
                self.view.halt.set(HaltReason::TooOld { what, remedy });
            }
            self.view.halt.set_if_damaged(&error);
            StorageIOError::read_snapshot(Some(meta.signature()), &error)
        })?;
        let (last, membership) = (meta.last_log_id, meta.last_membership.clone());
        self.applied = AppliedState { state, last, membership };
        self.publish();
        self.view.replica.record_installed(self.applied.last);
        self.view.saved.add(meta, file, u64::MAX);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError> {
        Ok(self.view.saved.newest())
    }
}

/// Writes a snapshot of the state at one moment.
pub(crate) struct SnapshotWriter {
    meta: SnapshotMeta,
    state: State,
    snapshots: SnapshotDir,
    view: Arc<View>,
    observer: Observer,
}

impl RaftSnapshotBuilder<Types> for SnapshotWriter {
    /// Writes a snapshot. An error would stop Raft, so after a failure this returns the previous
    /// snapshot, or an empty snapshot that Raft ignores. The next attempt then uses the newest
    /// state.
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError> {
        let saved = &self.view.saved;
        let (snapshots, meta, state) =
            (self.snapshots.clone(), self.meta.clone(), self.state.clone());
        let (bytes, begun) = (saved.unsaved_bytes(), Instant::now());
        match blocking(move || snapshots.write(&meta, &state)).await {
            Ok(file) => {
                (self.observer)(Event::SnapshotSaved(begun.elapsed()));
                saved.add(&self.meta, file, bytes);
            }
            Err(error) => {
                tracing::error!(%error, "cannot save a snapshot; it will be tried again");
                saved.fail(error.to_string());
            }
        }
        Ok(saved.newest().unwrap_or_else(|| Snapshot {
            meta: SnapshotMeta::default(),
            snapshot: Box::new(SnapshotFile { path: PathBuf::new() }),
        }))
    }
}

/// Repeats file work for as long as the disk is full, because Raft stops at the first error.
async fn retry_while_full<T, F: Future<Output = std::io::Result<T>>>(
    space: &DiskSpace,
    work: impl Fn() -> F,
) -> std::io::Result<T> {
    loop {
        match work().await {
            Err(error) => space.wait_for_snapshot(error).await?,
            done => return done,
        }
    }
}

/// Checks a received snapshot before it is installed. Installing a damaged snapshot would stop
/// Raft, whereas the leader resends a refused snapshot.
pub(crate) async fn check_snapshot(path: PathBuf) -> std::io::Result<()> {
    match blocking(move || snapshot::check(&path)).await {
        // A snapshot of a newer version passes, because its installation fails with advice on
        // upgrading.
        Err(error) if codec::is_newer(&error) => Ok(()),
        Err(error) => {
            tracing::warn!(%error, "a snapshot from another host is damaged; it is refused");
            Err(error)
        }
        Ok(()) => Ok(()),
    }
}

/// Runs file work on a blocking thread. On a single-threaded runtime the work runs inline, which
/// keeps simulations repeatable.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    let work = || panics::contain(work).map_err(std::io::Error::other)?;
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return work();
    }
    spawn_blocking(work).await.unwrap_or_else(|e| Err(std::io::Error::other(e)))
}

#[cfg(test)]
mod tests;
