//! openraft's conformance suite on both disks.
//!
//! The suite needs node IDs of 64 bits. They are encoded like those of hosts, so [`Wide`] converts
//! each argument and result by encoding and decoding it.

use std::fmt::Debug;
use std::ops::RangeBounds;
use std::sync::Arc;

use mxfleet_util::codec;
use mxfleet_util::codec::Kind;
use openraft::storage::{LogFlushed, RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::{StoreBuilder, Suite};
use openraft::{
    Entry, LogId, LogState, RaftLogReader, RaftSnapshotBuilder, Snapshot, SnapshotMeta,
    StorageError, StoredMembership, Vote,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use super::super::{LogStore, MemoryDisk};
use super::{log_at, machine};
use crate::raft::machine::StateMachine;
use crate::raft::snapshot::SnapshotFile;
use crate::raft::{Batch, Outcomes, Peer, Runtime, Types};

openraft::declare_raft_types!(
    WideTypes:
        D = Batch,
        R = Outcomes,
        NodeId = u64,
        Node = Peer,
        Entry = Entry<WideTypes>,
        SnapshotData = SnapshotFile,
        AsyncRuntime = Runtime,
);

type Stored<T> = Result<T, StorageError<u64>>;

struct Wide<T>(T);

fn convert<T: DeserializeOwned>(value: &impl Serialize) -> T {
    codec::decode(Kind::Meta, &codec::encode(Kind::Meta, value).unwrap()).unwrap()
}

fn narrow(entries: impl IntoIterator<Item = Entry<WideTypes>>) -> Vec<Entry<Types>> {
    entries.into_iter().map(|entry| convert(&entry)).collect()
}

fn widen(snapshot: Snapshot<Types>) -> Snapshot<WideTypes> {
    Snapshot { meta: convert(&snapshot.meta), snapshot: snapshot.snapshot }
}

impl<T: RaftLogReader<Types>> RaftLogReader<WideTypes> for Wide<T> {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> Stored<Vec<Entry<WideTypes>>> {
        Ok(convert(&self.0.try_get_log_entries(range).await.unwrap()))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Stored<Vec<Entry<WideTypes>>> {
        Ok(convert(&self.0.limited_get_log_entries(start, end).await.unwrap()))
    }
}

impl<T: RaftLogStorage<Types>> RaftLogStorage<WideTypes> for Wide<T> {
    type LogReader = Wide<T::LogReader>;

    async fn get_log_state(&mut self) -> Stored<LogState<WideTypes>> {
        let state = self.0.get_log_state().await.unwrap();
        let (last_purged_log_id, last_log_id) =
            convert(&(state.last_purged_log_id, state.last_log_id));
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        Wide(self.0.get_log_reader().await)
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Stored<()> {
        convert(&self.0.save_vote(&convert(vote)).await)
    }

    async fn read_vote(&mut self) -> Stored<Option<Vote<u64>>> {
        convert(&self.0.read_vote().await)
    }

    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Stored<()> {
        convert(&self.0.save_committed(convert(&committed)).await)
    }

    async fn read_committed(&mut self) -> Stored<Option<LogId<u64>>> {
        convert(&self.0.read_committed().await)
    }

    async fn append<I>(&mut self, entries: I, flushed: LogFlushed<WideTypes>) -> Stored<()>
    where
        I: IntoIterator<Item = Entry<WideTypes>> + Send,
    {
        self.0.blocking_append(narrow(entries)).await.unwrap();
        flushed.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<u64>) -> Stored<()> {
        convert(&self.0.truncate(convert(&from)).await)
    }

    async fn purge(&mut self, up_to: LogId<u64>) -> Stored<()> {
        convert(&self.0.purge(convert(&up_to)).await)
    }
}

impl<T: RaftSnapshotBuilder<Types>> RaftSnapshotBuilder<WideTypes> for Wide<T> {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<WideTypes>> {
        Ok(widen(self.0.build_snapshot().await.unwrap()))
    }
}

impl<T: RaftStateMachine<Types>> RaftStateMachine<WideTypes> for Wide<T> {
    type SnapshotBuilder = Wide<T::SnapshotBuilder>;

    async fn applied_state(&mut self) -> Stored<(Option<LogId<u64>>, StoredMembership<u64, Peer>)> {
        convert(&self.0.applied_state().await)
    }

    async fn apply<I>(&mut self, entries: I) -> Stored<Vec<Outcomes>>
    where
        I: IntoIterator<Item = Entry<WideTypes>> + Send,
    {
        convert(&self.0.apply(narrow(entries)).await)
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        Wide(self.0.get_snapshot_builder().await)
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Box<SnapshotFile>> {
        Ok(self.0.begin_receiving_snapshot().await.unwrap())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, Peer>,
        snapshot: Box<SnapshotFile>,
    ) -> Stored<()> {
        convert(&self.0.install_snapshot(&convert(meta), snapshot).await)
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<WideTypes>>> {
        Ok(self.0.get_current_snapshot().await.unwrap().map(widen))
    }
}

enum Disk {
    Memory,
    Files,
}

impl StoreBuilder<WideTypes, Wide<LogStore>, Wide<StateMachine>, TempDir> for Disk {
    async fn build(&self) -> Stored<(TempDir, Wide<LogStore>, Wide<StateMachine>)> {
        let dir = tempfile::tempdir().unwrap();
        let log = match self {
            Self::Memory => LogStore::open(Arc::new(MemoryDisk::default()), None).unwrap(),
            Self::Files => log_at(&dir.path().join("log")),
        };
        let machine = machine(&dir);
        Ok((dir, Wide(log), Wide(machine)))
    }
}

#[test]
fn the_memory_disk_passes_openrafts_suite() {
    Suite::test_all(Disk::Memory).unwrap();
}

#[test]
fn the_file_disk_passes_openrafts_suite() {
    Suite::test_all(Disk::Files).unwrap();
}
