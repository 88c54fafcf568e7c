//! A log disk in memory, for tests and simulation.

use std::collections::BTreeMap;
use std::io;

use parking_lot::Mutex;

use super::disk::{Entries, LogDisk, MetaKey, SyncCallback};

/// A log disk in memory.
#[derive(Debug, Default)]
pub(crate) struct MemoryDisk {
    content: Mutex<Content>,
}

#[derive(Debug, Clone, Default)]
struct Content {
    entries: BTreeMap<u64, Vec<u8>>,
    meta: BTreeMap<MetaKey, Vec<u8>>,
}

impl MemoryDisk {
    /// Another disk with the same content.
    pub(crate) fn copy(&self) -> Self {
        Self { content: Mutex::new(self.content.lock().clone()) }
    }
}

impl LogDisk for MemoryDisk {
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Entries> {
        let content = self.content.lock();
        let mut size = 0_usize;
        let mut found = Vec::new();
        for (index, bytes) in content.entries.range(from..to) {
            size = size.saturating_add(bytes.len());
            if size > bytes_max && !found.is_empty() {
                break;
            }
            found.push((*index, bytes.clone()));
        }
        Ok(found)
    }

    fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        Ok(self.content.lock().entries.last_key_value().map(|(i, b)| (*i, b.clone())))
    }

    fn append(&self, entries: &[(u64, Vec<u8>)]) -> io::Result<()> {
        self.content.lock().entries.extend(entries.iter().cloned());
        Ok(())
    }

    fn truncate(&self, from: u64) -> io::Result<()> {
        self.content.lock().entries.split_off(&from);
        Ok(())
    }

    fn forget(&self, upto: u64) {
        let mut content = self.content.lock();
        content.entries = content.entries.split_off(&upto.saturating_add(1));
    }

    fn meta(&self, key: MetaKey) -> io::Result<Option<Vec<u8>>> {
        Ok(self.content.lock().meta.get(&key).cloned())
    }

    fn set_meta(&self, key: MetaKey, value: &[u8]) -> io::Result<()> {
        self.content.lock().meta.insert(key, value.to_vec());
        Ok(())
    }

    fn barrier(&self, done: SyncCallback) {
        done(Ok(()));
    }
}
