//! A cache of the newest entries. They are soon sent to other nodes and applied, and need not be
//! read and decoded again for each.

use std::collections::VecDeque;

use openraft::EntryPayload;
use parking_lot::Mutex;

use crate::raft::Entry;

const ENTRIES_MAX: usize = 4096;
const BYTES_MAX: usize = 8 << 20;

/// A cache of the last entries of the Raft log, without gaps and identical to those on disk.
#[derive(Debug, Default)]
pub(super) struct EntryCache {
    kept: Mutex<CachedEntries>,
}

#[derive(Debug, Default)]
struct CachedEntries {
    entries: VecDeque<Entry>,
    bytes: usize,
}

/// Returns the size of an entry's batch. Other entries are small, and count as 0.
fn bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(batch) => batch.bytes(),
        _ => 0,
    }
}

impl CachedEntries {
    fn first(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.log_id.index)
    }

    fn last(&self) -> Option<u64> {
        self.entries.back().map(|entry| entry.log_id.index)
    }

    fn drop_first(&mut self) {
        self.bytes -= self.entries.pop_front().as_ref().map_or(0, bytes);
    }
}

impl EntryCache {
    /// Caches entries that were appended to the log, and evicts the oldest beyond the limits.
    pub(super) fn append(&self, entries: Vec<Entry>) {
        let mut kept = self.kept.lock();
        for entry in entries {
            if kept.last().is_some_and(|last| last + 1 != entry.log_id.index) {
                *kept = CachedEntries::default();
            }
            kept.bytes += bytes(&entry);
            kept.entries.push_back(entry);
        }
        while kept.bytes > BYTES_MAX || kept.entries.len() > ENTRIES_MAX {
            kept.drop_first();
        }
    }

    /// Removes the entry at index `from` and all later entries.
    pub(super) fn truncate(&self, from: u64) {
        let mut kept = self.kept.lock();
        while kept.last().is_some_and(|last| last >= from) {
            kept.bytes -= kept.entries.pop_back().as_ref().map_or(0, bytes);
        }
    }

    /// Removes the entries up to and including `upto`.
    pub(super) fn forget(&self, upto: u64) {
        let mut kept = self.kept.lock();
        while kept.first().is_some_and(|first| first <= upto) {
            kept.drop_first();
        }
    }

    /// Returns as many of the entries `from..to` as fit into `bytes_max`, but at least one. Returns
    /// `None` if entry `from` is not cached.
    pub(super) fn read(&self, from: u64, to: u64, bytes_max: usize) -> Option<Vec<Entry>> {
        let kept = self.kept.lock();
        let skipped = usize::try_from(from.checked_sub(kept.first()?)?).ok()?;
        let mut room = Some(bytes_max);
        let mut found: Vec<Entry> = Vec::new();
        for entry in kept.entries.iter().skip(skipped) {
            room = room.and_then(|room| room.checked_sub(bytes(entry)));
            if entry.log_id.index >= to || (room.is_none() && !found.is_empty()) {
                break;
            }
            found.push(entry.clone());
        }
        (!found.is_empty()).then_some(found)
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_state::{Command, Request};
    use mxfleet_util::UnixTime;
    use openraft::testing::blank_ent;

    use super::*;
    use crate::raft::log_id;
    use crate::raft::{Batch, Types};

    fn batch(index: u64, bytes: usize) -> Entry {
        let request = Request::new(1, "x".repeat(bytes), UnixTime::EPOCH, Command::Tick);
        let payload = EntryPayload::Normal(Batch::new(&[request]).unwrap());
        Entry { log_id: log_id(1, 1, index), payload }
    }

    fn indexes(newest: &EntryCache, from: u64, to: u64, bytes_max: usize) -> Vec<u64> {
        let found = newest.read(from, to, bytes_max).unwrap_or_default();
        found.iter().map(|entry| entry.log_id.index).collect()
    }

    #[test]
    fn a_read_is_bounded_and_needs_its_first_entry() {
        let newest = EntryCache::default();
        newest.append((5..9).map(|index| batch(index, 1000)).collect());
        assert!(newest.read(4, 9, usize::MAX).is_none());
        assert!(newest.read(9, 10, usize::MAX).is_none());
        assert_eq!(indexes(&newest, 6, 8, usize::MAX), [6, 7]);
        assert_eq!(indexes(&newest, 5, u64::MAX, 2500), [5, 6]);
        assert_eq!(indexes(&newest, 5, u64::MAX, 0), [5]);
    }

    #[test]
    fn truncated_purged_and_old_entries_are_removed() {
        let newest = EntryCache::default();
        newest.append((5..9).map(|index| batch(index, 10)).collect());
        newest.truncate(8);
        newest.forget(5);
        assert_eq!(indexes(&newest, 6, 100, usize::MAX), [6, 7]);
        newest.append(vec![blank_ent::<Types>(1, 1, 20)]);
        assert!(newest.read(6, 7, usize::MAX).is_none(), "a gap clears the cache");
        assert_eq!(indexes(&newest, 20, 21, usize::MAX), [20]);
        newest.append((21..1500).map(|index| batch(index, 7000)).collect());
        assert!(newest.kept.lock().bytes <= BYTES_MAX);
        newest.append((1500..10_000).map(|index| blank_ent::<Types>(1, 1, index)).collect());
        assert_eq!(newest.kept.lock().entries.len(), ENTRIES_MAX);
        newest.truncate(0);
        assert_eq!(newest.kept.lock().bytes, 0);
    }
}
