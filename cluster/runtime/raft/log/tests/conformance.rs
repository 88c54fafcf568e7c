//! openraft's conformance suite on both disks.
//!
//! The suite needs node IDs of 64 bits. They are encoded like those of hosts, so [`Wide`] converts
//! each argument and result by encoding and decoding it.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt as _};
use mxfleet_util::codec;
use mxfleet_util::codec::Kind;
use openraft::storage::{
    EntryResponder, IOFlushed, RaftLogStorage, RaftLogStorageExt, RaftStateMachine,
};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias;
use openraft::{LogState, RaftLogReader, RaftSnapshotBuilder, StorageError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use super::super::{LogStore, MemoryDisk};
use super::{log_at, machine};
use crate::raft::machine::{SnapshotWriter, StateMachine};
use crate::raft::{self, Batch, Outcomes, Peer, Runtime, SnapshotData};

openraft::declare_raft_types!(
    WideTypes:
        D = Batch,
        R = Outcomes,
        NodeId = u64,
        Node = Peer,
        AsyncRuntime = Runtime,
);

type Entry = alias::EntryOf<WideTypes>;
type LogId = alias::LogIdOf<WideTypes>;
type Vote = alias::VoteOf<WideTypes>;
type Snapshot = alias::SnapshotOf<WideTypes, SnapshotData>;

struct Wide<T>(T);

fn convert<T: DeserializeOwned>(value: &impl Serialize) -> T {
    codec::decode(Kind::Meta, &codec::encode(Kind::Meta, value).unwrap()).unwrap()
}

fn widen(snapshot: raft::Snapshot) -> Snapshot {
    Snapshot { meta: convert(&snapshot.meta), snapshot: snapshot.snapshot }
}

impl RaftLogReader<WideTypes> for Wide<LogStore> {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        Ok(convert(&self.0.try_get_log_entries(range).await?))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        Ok(convert(&self.0.limited_get_log_entries(start, end).await?))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(convert(&self.0.read_vote().await?))
    }
}

impl RaftLogStorage<WideTypes> for Wide<LogStore> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<WideTypes>> {
        let state = self.0.get_log_state().await?;
        let (last_purged_log_id, last_log_id) =
            convert(&(state.last_purged_log_id, state.last_log_id));
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        Wide(self.0.get_log_reader().await)
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.0.save_vote(&convert(vote)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.0.save_committed(convert(&committed)).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(convert(&self.0.read_committed().await?))
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<WideTypes>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
    {
        let entries: Vec<raft::Entry> = convert(&Vec::from_iter(entries));
        self.0.blocking_append(entries).await.unwrap();
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.0.truncate_after(convert(&last)).await
    }

    async fn purge(&mut self, up_to: LogId) -> io::Result<()> {
        self.0.purge(convert(&up_to)).await
    }
}

impl RaftSnapshotBuilder<WideTypes> for Wide<SnapshotWriter> {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        self.0.build_snapshot().await.map(widen)
    }
}

impl RaftStateMachine<WideTypes> for Wide<StateMachine> {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Wide<SnapshotWriter>;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogId>, alias::StoredMembershipOf<WideTypes>)> {
        Ok(convert(&self.0.applied_state().await?))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<WideTypes>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let outcomes = self.0.apply_entries(&[convert(&entry)]).remove(0);
            if let Some(responder) = responder {
                responder.send(outcomes);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        Wide(self.0.get_snapshot_builder().await)
    }

    async fn install_snapshot(
        &mut self,
        meta: &alias::SnapshotMetaOf<WideTypes>,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        self.0.install_snapshot(&convert(meta), snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.0.get_current_snapshot().await?.map(widen))
    }
}

enum Disk {
    Memory,
    Files,
}

impl StoreBuilder<WideTypes, Wide<LogStore>, Wide<StateMachine>, TempDir> for Disk {
    async fn build(
        &self,
    ) -> Result<(TempDir, Wide<LogStore>, Wide<StateMachine>), StorageError<WideTypes>> {
        let dir = tempfile::tempdir().unwrap();
        let log = match self {
            Self::Memory => LogStore::open(Arc::new(MemoryDisk::default()), None).unwrap(),
            Self::Files => log_at(&dir.path().join("log")),
        };
        let machine = machine(&dir);
        Ok((dir, Wide(log), Wide(machine)))
    }
}

#[tokio::test]
async fn the_memory_disk_passes_openrafts_suite() {
    Suite::test_all(Disk::Memory).await.unwrap();
}

#[tokio::test]
async fn the_file_disk_passes_openrafts_suite() {
    Suite::test_all(Disk::Files).await.unwrap();
}
