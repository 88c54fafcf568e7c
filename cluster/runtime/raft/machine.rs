//! Applies log entries to the [`State`], publishes it, and writes snapshots of it.
//!
//! After each batch of entries, the new state is published for all readers. Snapshots are written
//! from a published state, while new entries are applied.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::{Stream, StreamExt as _};
use mxfleet_state::State;
use mxfleet_util::{block_in_place, codec, panics, spawn_blocking};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::SnapshotMetaOf;
use openraft::{OptionalSend, RaftSnapshotBuilder};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

use crate::events::{Event, Observer};
use crate::raft::apply::{AppliedState, OnFailure};
use crate::raft::halt::HaltReason;
use crate::raft::log::DiskSpace;
use crate::raft::snapshot::{self, SnapshotDir};
use crate::raft::version_file::VersionWriter;
use crate::raft::view::View;
use crate::raft::{
    Entry, LogId, Membership, Outcomes, Snapshot, SnapshotData, SnapshotMeta, Types,
};

/// The most entries that are applied before the state is published. It bounds their memory.
const APPLIED_AT_ONCE_MAX: usize = 1024;

/// The replicated state machine.
pub(crate) struct StateMachine {
    applied: AppliedState,
    on_failure: OnFailure,
    view: Arc<View>,
    snapshots: SnapshotDir,
    space: Arc<DiskSpace>,
    observer: Observer,
    version_writer: Option<VersionWriter>,
}

impl StateMachine {
    /// Creates the state machine from the newest snapshot, or with an empty state if there is none.
    pub(crate) fn open(snapshots: SnapshotDir) -> io::Result<Self> {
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
        let (space, version_writer, on_failure) = Default::default();
        let applied = AppliedState { state, last, membership };
        Ok(Self { applied, on_failure, view, snapshots, space, observer, version_writer })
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

    /// Returns the folder of the snapshots.
    pub(crate) fn snapshots(&self) -> SnapshotDir {
        self.snapshots.clone()
    }

    /// Applies `entries`, publishes the new state, and returns the outcomes of each entry.
    pub(crate) fn apply_entries(&mut self, entries: &[Entry]) -> Vec<Outcomes> {
        // A command that changes many rows must not delay heartbeats.
        block_in_place(|| {
            let outcomes = self.applied.apply(entries, &self.view, self.on_failure);
            self.publish();
            outcomes
        })
    }

    /// Returns the index of the next log entry to apply.
    pub(crate) fn next_index(&self) -> u64 {
        self.applied.last.map_or(0, |id| id.index + 1)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotWriter;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        Ok((self.applied.last, self.applied.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut chunks = entries.ready_chunks(APPLIED_AT_ONCE_MAX);
        while let Some(chunk) = chunks.next().await {
            let (entries, responders): (Vec<_>, Vec<_>) =
                chunk.into_iter().collect::<io::Result<_>>()?;
            // The state is published first, so that a client can read its own write.
            for (outcomes, responder) in self.apply_entries(&entries).into_iter().zip(responders) {
                if let Some(responder) = responder {
                    responder.send(outcomes);
                }
            }
        }
        Ok(())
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

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<Types>,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        let meta = &snapshot.meta;
        let install = || {
            let (snapshots, SnapshotData { meta, path }) = (self.snapshots(), snapshot.clone());
            blocking(move || snapshots.install(&path, &meta))
        };
        let installed = retry_while_full(&self.space, install).await;
        let (file, state) = installed.inspect_err(|error| {
            if codec::is_newer(error) {
                let what = "a snapshot from another host".to_owned();
                let remedy = self.applied.state.hosts().upgrade_advice();
                self.view.halt.set(HaltReason::TooOld { what, remedy });
            }
            self.view.halt.set_if_damaged(error);
        })?;
        let (last, membership) = (meta.last_log_id, meta.last_membership.clone());
        self.applied = AppliedState { state, last, membership };
        self.publish();
        self.view.replica.record_installed(self.applied.last);
        self.view.saved.add(meta, file, u64::MAX);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.view.saved.newest().map(SnapshotData::into_snapshot))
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
    type SnapshotData = SnapshotData;

    /// Writes a snapshot. An error would stop Raft, so after a failure this returns the previous
    /// snapshot, or an empty snapshot that Raft ignores. The next attempt then uses the newest
    /// state.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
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
        Ok(saved.newest().unwrap_or_default().into_snapshot())
    }
}

/// Repeats file work for as long as the disk is full, because Raft stops at the first error.
async fn retry_while_full<T, F: Future<Output = io::Result<T>>>(
    space: &DiskSpace,
    work: impl Fn() -> F,
) -> io::Result<T> {
    loop {
        match work().await {
            Err(error) => space.wait_for_snapshot(error).await?,
            done => return done,
        }
    }
}

/// Checks a received snapshot before it is installed. Installing a damaged snapshot would stop
/// Raft, whereas the leader resends a refused snapshot.
pub(crate) async fn check_snapshot(path: PathBuf) -> io::Result<()> {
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
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let work = || panics::contain(work).map_err(io::Error::other)?;
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return work();
    }
    spawn_blocking(work).await.unwrap_or_else(|e| Err(io::Error::other(e)))
}

#[cfg(test)]
mod tests;
