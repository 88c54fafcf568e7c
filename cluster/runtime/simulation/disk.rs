//! A disk that may be full, and that loses unsynced writes in a crash, from a random one on.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Bug;
use super::runtime::{below, between, chance, disks_fill};
use crate::raft::log::{Entries, LogDisk, MemoryDisk, MetaKey, SyncCallback};

#[derive(Debug)]
enum Write {
    Append(Entries),
    Truncate(u64),
    Forget(u64),
    Meta(MetaKey, Vec<u8>),
}

#[derive(Debug, Default)]
struct Inner {
    dead: bool,
    /// All writes fail for lack of space.
    full: bool,
    /// Whether the node runs. Before, the only thread waits for the disk, so writes are synced at
    /// once.
    started: bool,
    /// The content that reads see.
    seen: MemoryDisk,
    /// The content that survives a crash, and the writes that may survive.
    durable: MemoryDisk,
    pending: Vec<Write>,
    /// The number of durable writes since the start.
    synced: usize,
}

impl Inner {
    /// Make the first `end` writes since the start durable.
    fn settle(&mut self, end: usize) {
        let count = end.saturating_sub(self.synced).min(self.pending.len());
        for write in self.pending.drain(..count) {
            play(&write, &self.durable);
        }
        self.synced += count;
    }
}

/// A simulated disk. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct SimDisk {
    inner: Arc<Mutex<Inner>>,
    bug: Option<Bug>,
}

fn play(write: &Write, on: &MemoryDisk) {
    let _ = match write {
        Write::Append(entries) => on.append(entries),
        Write::Truncate(from) => on.truncate(*from),
        Write::Forget(upto) => {
            on.forget(*upto);
            Ok(())
        }
        Write::Meta(key, value) => on.set_meta(*key, value),
    };
}

/// The first of the entries.
fn torn(mut entries: Entries) -> Entries {
    entries.truncate(usize::try_from(below(entries.len() as u64 + 1)).unwrap_or(0));
    entries
}

impl SimDisk {
    #[cfg(test)]
    pub(super) fn new(bug: Option<Bug>) -> Self {
        Self { inner: Arc::default(), bug }
    }

    /// Crash the machine. Returns a disk with what is left; the old one fails all calls.
    pub fn crash(&self) -> Self {
        let mut inner = self.inner.lock();
        inner.dead = true;
        let kept = usize::try_from(below(inner.pending.len() as u64 + 1)).unwrap_or(0);
        let durable = std::mem::take(&mut inner.durable);
        for write in inner.pending.drain(..kept) {
            play(&write, &durable);
        }
        if let Some(Write::Append(entries)) = inner.pending.drain(..).next() {
            play(&Write::Append(torn(entries)), &durable);
        }
        if self.bug == Some(Bug::SyncedIsLost)
            && let Ok(Some((last, _))) = durable.last()
        {
            let _ = durable.truncate(last.saturating_sub(1)); // cannot fail
        }
        let seen = durable.copy();
        let inner = Inner { seen, durable, full: inner.full, ..Inner::default() };
        Self { inner: Arc::new(Mutex::new(inner)), bug: self.bug }
    }

    /// Another disk with all that was written so far, as after the end of a process.
    pub fn copy(&self) -> Self {
        let Inner { seen, full, .. } = &*self.inner.lock();
        let inner =
            Inner { seen: seen.copy(), durable: seen.copy(), full: *full, ..Inner::default() };
        Self { inner: Arc::new(Mutex::new(inner)), bug: self.bug }
    }

    /// Fill the disk, or free its space.
    pub fn set_full(&self, full: bool) {
        self.inner.lock().full = full;
    }

    /// The node runs: from now on, writes take time to become durable.
    pub(super) fn started(&self) {
        self.inner.lock().started = true;
    }

    fn write(&self, write: Write) -> io::Result<()> {
        let mut inner = self.inner.lock();
        if inner.dead {
            return Err(io::Error::other("the machine is off"));
        }
        // Any write may fail for lack of space.
        let is_full = inner.full || (disks_fill() && chance(1));
        if !matches!(write, Write::Forget(_)) && inner.started && is_full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if self.bug == Some(Bug::TruncateIgnored) && matches!(write, Write::Truncate(_)) {
            return Ok(());
        }
        // Entries must be appended in order; replaced ones are removed first.
        if let Write::Append(entries) = &write
            && let (Some((first, _)), Some((last, _))) = (entries.first(), inner.seen.last()?)
            && last >= *first
        {
            return Err(io::Error::other(format!("entry {first} is added before entry {last}")));
        }
        play(&write, &inner.seen);
        if self.bug == Some(Bug::VoteNotSynced) && matches!(write, Write::Meta(MetaKey::Vote, _)) {
            return Ok(());
        }
        inner.pending.push(write);
        Ok(())
    }
}

impl LogDisk for SimDisk {
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Entries> {
        self.inner.lock().seen.read(from, to, bytes_max)
    }

    fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        self.inner.lock().seen.last()
    }

    fn append(&self, entries: &[(u64, Vec<u8>)]) -> io::Result<()> {
        self.write(Write::Append(entries.to_vec()))
    }

    fn truncate(&self, from: u64) -> io::Result<()> {
        self.write(Write::Truncate(from))
    }

    fn forget(&self, upto: u64) {
        let _ = self.write(Write::Forget(upto)); // it is not read again
    }

    fn meta(&self, key: MetaKey) -> io::Result<Option<Vec<u8>>> {
        self.inner.lock().seen.meta(key)
    }

    fn set_meta(&self, key: MetaKey, value: &[u8]) -> io::Result<()> {
        self.write(Write::Meta(key, value.to_vec()))
    }

    fn barrier(&self, done: SyncCallback) {
        let (end, last_is_vote) = {
            let mut inner = self.inner.lock();
            if !inner.started {
                inner.settle(usize::MAX);
                drop(inner);
                return done(Ok(()));
            }
            let vote = matches!(inner.pending.last(), Some(Write::Meta(MetaKey::Vote, _)));
            (inner.synced + inner.pending.len(), vote)
        };
        if self.bug == Some(Bug::AppendNotSynced) && !last_is_vote {
            return done(Ok(()));
        }
        let disk = self.clone();
        tokio::spawn(async move {
            match mxfleet_util::simulation::machine() {
                Some(machine) => machine.access_disk().await,
                None => tokio::time::sleep(between(100, 4000)).await,
            }
            let mut inner = disk.inner.lock();
            if inner.dead {
                drop(inner);
                return done(Err(io::Error::other("the machine is off")));
            }
            inner.settle(end);
            drop(inner);
            done(Ok(()));
        });
    }
}
