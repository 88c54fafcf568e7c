//! Applies log entries to the [`State`], publishes it, and writes snapshots of it.
//!
//! After each batch of entries, the new state is published for all readers. Snapshots are written
//! from a published state, while new entries are applied.

use std::path::PathBuf;
use std::sync::Arc;

use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

use crate::codec;
use crate::events::{Event, Observer};
use crate::raft::log::Space;
use crate::raft::snapshot::{self, SnapshotDir, SnapshotFile};
use crate::raft::stamp::Stamper;
use crate::raft::view::View;
use crate::raft::{
    Entry, LogId, Membership, Outcomes, SnapshotMeta, StorageError, StorageIOError, Types,
};
use crate::state::State;

/// The replicated state machine.
pub(crate) struct Machine {
    state: State,
    last: Option<LogId>,
    membership: Membership,
    view: Arc<View>,
    snapshots: SnapshotDir,
    received: u64,
    space: Arc<Space>,
    observer: Observer,
    stamper: Option<Stamper>,
}

impl Machine {
    /// Load the newest snapshot.
    pub(crate) fn open(snapshots: SnapshotDir) -> std::io::Result<Self> {
        let newest = snapshots.newest()?;
        let (meta, state) = match &newest {
            Some(file) => snapshots.read(file)?,
            None => Default::default(),
        };
        let view = Arc::new(View::new(state.clone()));
        if let Some(file) = &newest {
            view.set_saved(file, 0);
        }
        let (last, membership) = (meta.last_log_id, meta.last_membership);
        view.replica.applied(last, &state);
        let observer: Observer = Arc::new(|_| ());
        let (received, space, stamper) = Default::default();
        Ok(Self { state, last, membership, view, snapshots, received, space, observer, stamper })
    }

    /// Use the log's [`Space`], to wait for disk space for snapshots as well.
    pub(crate) fn waits_for(self, space: Arc<Space>) -> Self {
        Self { space, ..self }
    }

    /// Report written snapshots to `observer`.
    pub(crate) fn observed(self, observer: &Observer) -> Self {
        Self { observer: Arc::clone(observer), ..self }
    }

    /// Record each new cluster version in the node's folder.
    pub(crate) fn stamped(self, stamper: Stamper) -> Self {
        Self { stamper: Some(stamper), ..self }
    }

    fn publish(&mut self) {
        if let Some(stamper) = &mut self.stamper {
            stamper.update(&self.state);
        }
        self.view.publish(self.state.clone());
    }

    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    /// The index of the next log entry to apply.
    pub(crate) fn next_index(&self) -> u64 {
        self.last.map_or(0, |id| id.index + 1)
    }

    fn apply_one(&mut self, entry: Entry) -> Result<Outcomes, Box<StorageError>> {
        let id = entry.log_id;
        let replies = match entry.payload {
            EntryPayload::Blank => Outcomes::default(),
            EntryPayload::Membership(membership) => {
                self.membership = Membership::new(Some(id), membership);
                Outcomes::default()
            }
            EntryPayload::Normal(batch) => {
                let (requests, bytes) = batch.read().map_err(|error| {
                    if error.is_newer() {
                        // The message of `halt` names a host in the published state.
                        self.view.publish(self.state.clone());
                        self.view.halt(&format!("log entry {}", id.index));
                    }
                    StorageError::from(StorageIOError::apply(id, &error))
                })?;
                // The size before compression, because it decides how long a replay takes.
                let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
                self.view.add_unsaved(bytes);
                Outcomes(requests.iter().map(|r| self.state.apply(id.index, r)).collect())
            }
        };
        self.state.skip_to(id.index);
        self.last = Some(id);
        self.view.replica.applied(self.last, &self.state);
        Ok(replies)
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), StorageError> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Outcomes>, StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let applied: Result<_, _> = entries.into_iter().map(|e| self.apply_one(e)).collect();
        self.publish();
        applied.map_err(|error| *error)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let index = self.last.map_or(0, |id| id.index);
        let term = self.last.map_or(0, |id| id.leader_id.term);
        let meta = SnapshotMeta {
            last_log_id: self.last,
            last_membership: self.membership.clone(),
            snapshot_id: format!("{term}-{index}"),
        };
        let (snapshots, view) = (self.snapshots.clone(), self.view());
        let (space, observer) = (Arc::clone(&self.space), Arc::clone(&self.observer));
        Builder { meta, state: self.state.clone(), snapshots, view, space, observer }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotFile>, StorageError> {
        self.received += 1;
        Ok(Box::new(self.snapshots.receiving(&format!("received-{}", self.received))))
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
        let state = with_space(&self.space, install).await;
        let state = state.map_err(|error| {
            if codec::is_newer(&error) {
                self.view.halt("a snapshot from another host");
            }
            StorageIOError::read_snapshot(Some(meta.signature()), &error)
        })?;
        self.state = state;
        self.last = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.publish();
        self.view.replica.installed(self.last);
        if let Ok(Some(file)) = self.snapshots.newest() {
            self.view.set_saved(&file, u64::MAX);
        }
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError> {
        let read = || {
            let Some(file) = self.snapshots.newest()? else { return Ok(None) };
            let meta = self.snapshots.meta(&file)?;
            Ok(Some(Snapshot { meta, snapshot: Box::new(file) }))
        };
        Ok(read().map_err(|e: std::io::Error| StorageIOError::read_snapshot(None, &e))?)
    }
}

/// Writes a snapshot of the state at one moment.
pub(crate) struct Builder {
    meta: SnapshotMeta,
    state: State,
    snapshots: SnapshotDir,
    view: Arc<View>,
    space: Arc<Space>,
    observer: Observer,
}

impl RaftSnapshotBuilder<Types> for Builder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError> {
        let write = || {
            let (snapshots, meta) = (self.snapshots.clone(), self.meta.clone());
            let state = self.state.clone();
            blocking(move || snapshots.write(&meta, &state))
        };
        let (before, begun) = (self.view.unsaved_bytes(), Instant::now());
        let file = with_space(&self.space, write).await;
        let signature = Some(self.meta.signature());
        let file = file.map_err(|e| StorageIOError::write_snapshot(signature, &e))?;
        (self.observer)(Event::SnapshotSaved(begun.elapsed()));
        self.view.set_saved(&file, before);
        Ok(Snapshot { meta: self.meta.clone(), snapshot: Box::new(file) })
    }
}

/// Repeat file work until there is disk space, because Raft stops at the first error.
async fn with_space<T, F: Future<Output = std::io::Result<T>>>(
    space: &Space,
    work: impl Fn() -> F,
) -> std::io::Result<T> {
    loop {
        match work().await {
            Err(error) => space.wait_for_snapshot(error).await?,
            done => return done,
        }
    }
}

/// Check a received snapshot before it is installed: Raft stops at a damaged one, while the leader
/// sends a refused one again.
pub(crate) async fn check_snapshot(path: PathBuf) -> std::io::Result<()> {
    match blocking(move || snapshot::check(&path)).await {
        // The installation explains what to do.
        Err(error) if codec::is_newer(&error) => Ok(()),
        Err(error) => {
            tracing::warn!(%error, "a snapshot from another host is damaged; it is refused");
            Err(error)
        }
        Ok(()) => Ok(()),
    }
}

/// Run file work on a thread for blocking work; on a single-threaded runtime run it here, which
/// keeps simulations repeatable.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return work();
    }
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|e| Err(std::io::Error::other(e)))
}

#[cfg(test)]
mod tests {
    use openraft::testing::log_id;

    use super::*;
    use crate::raft::Batch;
    use crate::state::{ClusterCommand, Command, NewHost, Request};

    #[tokio::test]
    async fn an_entry_of_a_newer_version_stops_the_node_with_instructions() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = SnapshotDir::open(dir.path().to_owned(), 1, None).unwrap();
        let mut machine = Machine::open(snapshots).unwrap();
        let host = NewHost {
            name: "mx1".to_owned(),
            address: "192.0.2.1:4190".to_owned(),
            version: "0.9.0".to_owned(),
            key: [0; 32],
            protocol_version: 9,
        };
        let found = Request::new(
            1,
            "fleet",
            1,
            Command::Cluster(ClusterCommand::Bootstrap { host, seed: 1 }),
        );
        let normal = |index, batch| {
            let payload = EntryPayload::Normal(batch);
            Entry { log_id: log_id(1, 1, index), payload }
        };
        let known = normal(1, Batch::new(&[found]).unwrap());
        let unknown = normal(2, Batch::of_a_newer_version());
        assert!(machine.apply([known, unknown]).await.is_err());
        let view = machine.view();
        assert_eq!(view.state().applied_index(), 1, "earlier entries are applied");
        assert_eq!(
            view.halted().as_deref(),
            Some("log entry 2 was written by a newer version: install mxfleet 0.9.0 as on mx1")
        );
    }
}
