//! Implements openraft's log storage on top of any [`LogDisk`].
//!
//! **Invariant:** a vote is returned and an append is reported only after the disk has synced it.
//! Purged entries are hidden from reads at once and deleted from the disk later. Raft stops at the
//! first storage error, so a write on a full disk waits for space ([`DiskSpace`]).
//!
//! Even a write without a sync can hang, and reads then wait for its lock. So a running node uses
//! the disk through [`block_in_place`], and goes on answering other hosts.

mod cache;
mod disk;
mod file;
mod guard;
#[cfg(any(test, feature = "testing"))]
mod memory;
mod segment;
mod segments;
mod space;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mxfleet_state::HostId;
use mxfleet_util::codec::Kind;
use mxfleet_util::{block_in_place, codec};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::cache::EntryCache;
#[cfg(any(test, feature = "testing"))]
pub(crate) use self::disk::SyncCallback;
pub(crate) use self::disk::{Entries, LogDisk, MetaKey};
pub(crate) use self::file::FileDisk;
pub(crate) use self::guard::Guard;
#[cfg(any(test, feature = "testing"))]
pub(crate) use self::memory::MemoryDisk;
pub(crate) use self::segments::OpenError;
pub(crate) use self::space::DiskSpace;
use crate::events::{Event, Observer};
use crate::raft::halt::Halt;
use crate::raft::{Entry, LogId, Types, Vote};

/// The maximum size of the log entries that are read for one append. An append must arrive within
/// one heartbeat, even on a slow link.
pub(crate) const READ_BYTES_MAX: usize = 512 << 10;

/// The first log index that is not purged, shared by the store and its readers.
#[derive(Debug, Default)]
struct FirstKeptIndex(AtomicU64);

impl FirstKeptIndex {
    fn first_kept(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    fn raise(&self, first_kept: u64) {
        self.0.fetch_max(first_kept, Ordering::AcqRel);
    }
}

/// The Raft log and vote of this node.
#[derive(Clone)]
pub(crate) struct LogStore {
    disk: Arc<dyn LogDisk>,
    purged: Arc<FirstKeptIndex>,
    newest: Arc<EntryCache>,
    guard: Option<Arc<Guard>>,
    space: Arc<DiskSpace>,
    observer: Observer,
    halt: Arc<Halt>,
}

impl LogStore {
    /// Opens the log on `disk`, and fails if an entry is missing or damaged.
    pub(crate) fn open(disk: Arc<dyn LogDisk>, guard: Option<Guard>) -> io::Result<Self> {
        let (guard, observer) = (guard.map(Arc::new), Arc::new(|_| ()));
        let (purged, newest, space, halt) = Default::default();
        let store = Self { disk, purged, newest, guard, space, observer, halt };
        if let Some(purged) = store.last_purged()? {
            store.purged.raise(purged.index + 1);
            store.disk.forget(purged.index);
        }
        store.check_integrity()?;
        Ok(store)
    }

    /// Returns the handle that tracks whether the log is waiting for disk space.
    pub(crate) fn space(&self) -> Arc<DiskSpace> {
        Arc::clone(&self.space)
    }

    /// Makes the log report to `observer` how long each append takes to become durable.
    pub(crate) fn with_observer(self, observer: &Observer) -> Self {
        Self { observer: Arc::clone(observer), ..self }
    }

    /// Makes the log set `halt` when it reads a damaged entry.
    pub(crate) fn with_halt(self, halt: &Arc<Halt>) -> Self {
        Self { halt: Arc::clone(halt), ..self }
    }

    fn check_integrity(&self) -> io::Result<()> {
        let least = self.guard.as_ref().map(|guard| guard.lower_bound()).unwrap_or_default();
        let committed: Option<LogId> = self.meta(MetaKey::Committed)?;
        let mut next = self.purged.first_kept();
        let (mut from, mut previous) = (next, None);
        loop {
            let batch = self.disk.read(from, u64::MAX, READ_BYTES_MAX)?;
            let Some((last, _)) = batch.last() else { break };
            from = last.saturating_add(1);
            for (index, bytes) in &batch {
                let entry = decode_entry(*index, bytes)?;
                if entry.log_id.index != *index || next != *index {
                    return Err(damaged(format!("entry {index} is out of order")));
                }
                // Terms never decrease: this entry was replaced and should have been deleted.
                if previous > Some(entry.log_id) {
                    return Err(damaged(format!("entry {index} is of an earlier term")));
                }
                (next, previous) = (index + 1, Some(entry.log_id));
            }
        }
        let end = next;
        match committed {
            Some(id) if id.index >= end => {
                return Err(damaged(format!("entries {end} to {} are missing", id.index)));
            }
            _ => {}
        }
        let vote = self.stored_vote()?;
        if end < least.end {
            return Err(damaged(format!("entries {end} to {} are missing", least.end - 1)));
        }
        if vote < least.vote {
            return Err(damaged("the last vote is missing".to_owned()));
        }
        Ok(())
    }

    fn meta<T: DeserializeOwned>(&self, key: MetaKey) -> io::Result<Option<T>> {
        let Some(bytes) = self.disk.meta(key)? else { return Ok(None) };
        let value = codec::decode(Kind::Meta, &bytes).map_err(|error| error.at(key.name()))?;
        Ok(Some(value))
    }

    async fn set_meta<T: Serialize>(&self, key: MetaKey, value: &T) -> io::Result<()> {
        let value = codec::encode(Kind::Meta, value)?;
        self.write(|log| log.disk.set_meta(key, &value)).await
    }

    /// Runs `write`, and repeats it for as long as it fails because the disk is full.
    async fn write(&self, write: impl Fn(&Self) -> io::Result<()>) -> io::Result<()> {
        while let Err(error) = block_in_place(|| write(self)) {
            self.space.wait_for_log(error).await?;
        }
        self.space.unblock_log();
        Ok(())
    }

    /// Applies `change` to the guard file, if this log has one.
    async fn update_guard(&self, change: impl Fn(&Guard) -> io::Result<()>) -> io::Result<()> {
        self.write(|log| log.guard.as_deref().map_or(Ok(()), &change)).await
    }

    /// Waits until everything written so far is durable.
    pub(crate) async fn barrier(&self) -> io::Result<()> {
        let (done, wait) = tokio::sync::oneshot::channel();
        self.disk.barrier(Box::new(move |result| {
            let _ = done.send(result); // the caller may have given up
        }));
        wait.await.unwrap_or_else(|_| Err(io::Error::other("the log is closed")))
    }

    fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let from = from.max(self.purged.first_kept());
        if from >= to {
            return Ok(Vec::new());
        }
        if let Some(found) = self.newest.read(from, to, bytes_max) {
            return Ok(found);
        }
        let decode = |found: Entries| -> io::Result<Vec<Entry>> {
            found.iter().map(|(index, bytes)| decode_entry(*index, bytes)).collect()
        };
        let entries = block_in_place(|| self.disk.read(from, to, bytes_max)).and_then(decode);
        entries.inspect_err(|error| self.halt.set_if_damaged(error))
    }

    /// Returns the ID of the last entry that was purged from the log.
    pub(crate) fn last_purged(&self) -> io::Result<Option<LogId>> {
        self.meta(MetaKey::Purged)
    }

    /// Returns the first log index that is not purged.
    pub(crate) fn first_kept(&self) -> u64 {
        self.purged.first_kept()
    }

    /// Returns the vote as it is stored on the disk.
    pub(crate) fn stored_vote(&self) -> io::Result<Option<Vote>> {
        self.meta(MetaKey::Vote)
    }
}

fn damaged(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

fn decode_entry(index: u64, bytes: &[u8]) -> io::Result<Entry> {
    codec::decode(Kind::Entry, bytes).map_err(|error| error.at(format!("entry {index}")))
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.read(from, to, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.stored_vote()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        // The disk always gives at least one entry: openraft must never get an empty range.
        self.read(start, end, READ_BYTES_MAX)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let purged: Option<LogId> = self.meta(MetaKey::Purged)?;
        let last = match self.disk.last()? {
            Some((index, bytes)) if index >= self.purged.first_kept() => {
                Some(decode_entry(index, &bytes)?.log_id)
            }
            _ => purged,
        };
        Ok(LogState { last_purged_log_id: purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.set_meta(MetaKey::Vote, vote).await?;
        self.barrier().await?;
        self.update_guard(|guard| guard.record_vote(*vote)).await
    }

    /// Stores the commit index without waiting for a sync. If the write is lost, a restarted node
    /// merely shows an older state.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        let value = codec::encode(Kind::Meta, &committed).map_err(io::Error::from);
        match block_in_place(|| self.disk.set_meta(MetaKey::Committed, &value?)) {
            Err(error) if !space::is_full(&error) => Err(error),
            _ => Ok(()),
        }
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.meta(MetaKey::Committed)
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let encode = |entry: &Entry| {
            codec::encode(Kind::Entry, entry).map(|bytes| (entry.log_id.index, bytes))
        };
        let entries: Vec<Entry> = entries.into_iter().collect();
        let batch = entries.iter().map(encode).collect::<Result<Vec<_>, _>>()?;
        let end = batch.last().map_or(0, |(index, _)| index + 1);
        self.write(|log| log.disk.append(&batch)).await?;
        self.newest.append(entries);
        let (guard, observer) = (self.guard.clone(), Arc::clone(&self.observer));
        let begun = tokio::time::Instant::now();
        self.disk.barrier(Box::new(move |result| {
            if let (Some(guard), Ok(())) = (guard, &result) {
                guard.record_append(end);
            }
            observer(Event::LogSynced(begun.elapsed()));
            flushed.io_completed(result);
        }));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |id| id.index + 1);
        self.newest.truncate(from);
        self.update_guard(|guard| guard.record_truncation(from)).await?;
        self.write(|log| log.disk.truncate(from)).await
    }

    /// Records the last purged entry and returns. The disk deletes the entries in the background.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.set_meta(MetaKey::Purged, &upto).await?;
        self.purged.raise(upto.index + 1);
        self.newest.forget(upto.index);
        block_in_place(|| self.disk.forget(upto.index));
        Ok(())
    }
}

impl Debug for LogStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LogStore(from {})", self.purged.first_kept())
    }
}

/// Records this fleet and node as the owner of a new log, or checks that they own an existing log.
pub(crate) fn claim(disk: &dyn LogDisk, fleet: u128, node: HostId) -> io::Result<Claim> {
    let mine = codec::encode(Kind::Meta, &(fleet, node))?;
    match disk.meta(MetaKey::Owner)? {
        Some(bytes) if bytes == mine => Ok(Claim::Known),
        Some(bytes) => {
            let (_, other): (u128, HostId) = codec::decode(Kind::Meta, &bytes)?;
            Err(damaged(format!("it belongs to node {other} of this or another fleet")))
        }
        None => {
            disk.set_meta(MetaKey::Owner, &mine)?;
            // The owner must be durable before `identity.json` records that the log is in use.
            sync_blocking(disk)?;
            Ok(Claim::New)
        }
    }
}

/// Blocks until everything written so far is durable.
fn sync_blocking(disk: &dyn LogDisk) -> io::Result<()> {
    let (done, synced) = std::sync::mpsc::sync_channel(1);
    disk.barrier(Box::new(move |result| {
        let _ = done.send(result); // the receiver below waits for it
    }));
    synced.recv().map_err(io::Error::other)?
}

/// Whether a log already had an owner when this node claimed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The log is new and had no owner.
    New,
    /// The log already belonged to this node.
    Known,
}
