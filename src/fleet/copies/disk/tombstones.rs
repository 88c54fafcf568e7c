//! The tombstones of messages that have ended: the evidence on which a copy is released.
//!
//! A host has the tombstones of its own messages, and those that other hosts have reported. A
//! tombstone is true forever and on every host, so its age does not matter. Missing or damaged
//! tombstones cause marked duplicates, but no loss.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;

use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_spool::EntryId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::folder::Folder;
use super::id_log::{self, IdLog};

/// The number of files across which the tombstones are split, so that the oldest file can be
/// deleted.
const FILES_MAX: usize = 32;
/// The most tombstones that wait in memory (16 MiB) while the disk is full or failing. Further
/// tombstones are dropped.
const UNWRITTEN_MAX: usize = 1 << 20;
/// The length of the periods by which tombstone files are indexed. A search reads only the files
/// with messages from the periods of the wanted IDs.
const PERIOD_US: u64 = 60_000_000;

/// The IDs of the messages that this host knows to have ended, stored in a series of files.
pub(crate) struct Tombstones {
    dir: Folder,
    file_bytes_max: u64,
    unwritten: Mutex<Vec<EntryId>>,
    /// Notified when there are new tombstones to write.
    pub(crate) added: Notify,
    /// The index of the files; `None` until the directory was read. This lock is taken before
    /// `unwritten`, and is held during I/O.
    files: Mutex<Option<Files>>,
}

#[derive(Default)]
struct Files {
    /// For each file number, the periods in which the messages of that file arrived.
    periods: BTreeMap<u64, BTreeSet<u64>>,
    /// The file with the highest number, unless it cannot be opened.
    last: Option<IdLog>,
}

impl Tombstones {
    /// Creates the store for the tombstones in `dir`, which is read at the first use.
    pub(crate) fn new(dir: Folder, bytes_max: u64) -> Self {
        let (unwritten, added, files) = Default::default();
        Self { dir, file_bytes_max: bytes_max / FILES_MAX as u64, unwritten, added, files }
    }

    pub(crate) fn add(&self, ids: impl IntoIterator<Item = EntryId>) {
        let mut unwritten = self.unwritten.lock();
        if unwritten.len() < UNWRITTEN_MAX {
            unwritten.extend(ids.into_iter().inspect(|_| self.added.notify_one()));
        }
    }

    /// Writes the new tombstones to stable storage. This function blocks.
    pub(crate) fn write(&self) -> io::Result<()> {
        self.with_files(|files| {
            let ids = self.unwritten.lock().clone();
            if !ids.is_empty() {
                self.append(files, &ids)?;
                self.unwritten.lock().drain(..ids.len());
            }
            Ok(())
        })
    }

    /// Returns the messages among `ids` that have a tombstone. This function blocks.
    pub(crate) fn find(&self, ids: &[EntryId]) -> HashSet<EntryId> {
        let (wanted, periods) = (BTreeSet::from_iter(ids), periods_of(ids));
        let range = wanted.first().copied()..=wanted.last().copied();
        let is_wanted = |id| range.contains(&Some(&id)) && wanted.contains(&id);
        self.with_files(|files| {
            let mut found: HashSet<EntryId> =
                self.unwritten.lock().iter().copied().filter(|id| is_wanted(*id)).collect();
            for (number, its_periods) in files.periods.iter().rev() {
                if found.len() < wanted.len() && !its_periods.is_disjoint(&periods) {
                    let file = self.ok_or_report(*number, self.dir.read(&file_name(*number)));
                    found.extend(id_log::search(&file.unwrap_or_default(), is_wanted));
                }
            }
            found
        })
    }

    fn with_files<T>(&self, work: impl FnOnce(&mut Files) -> T) -> T {
        work(self.files.lock().get_or_insert_with(|| self.load_files()))
    }

    /// Reads and indexes all tombstone files, and logs damaged entries.
    fn load_files(&self) -> Files {
        let names = self.dir.list().into_iter().flatten();
        let numbers = names.filter_map(|name| Some((name.parse::<u32>().ok()?.into(), [].into())));
        let mut files = Files { periods: numbers.collect(), last: None };
        for (number, periods) in &mut files.periods {
            let opened = self.ok_or_report(*number, IdLog::open(&self.dir, &file_name(*number)));
            files.last = opened.map(|(log, ids, damaged)| {
                if damaged > 0 {
                    tracing::error!(
                        "{damaged} entries of {} are damaged, and are ignored; other hosts may \
                         deliver these messages again",
                        self.path(*number)
                    );
                    METRICS.ended_records_damaged_total.inc_by(damaged);
                }
                *periods = periods_of(&ids);
                log
            });
        }
        files
    }

    fn append(&self, files: &mut Files, ids: &[EntryId]) -> io::Result<()> {
        let last = files.periods.keys().next_back().copied();
        let (number, log) = match last.zip(files.last.take()) {
            Some((number, log)) if log.bytes < self.file_bytes_max => (number, log),
            Some(_) | None => {
                let number = last.map_or(0, |last| last + 1);
                (number, IdLog::open(&self.dir, &file_name(number))?.0)
            }
        };
        files.periods.entry(number).or_default().extend(periods_of(ids));
        files.last.insert(log).append(ids)?;
        if files.periods.len() > FILES_MAX
            && let Some((number, _)) = files.periods.pop_first()
        {
            self.dir.remove(&file_name(number))?;
        }
        Ok(())
    }

    fn path(&self, number: u64) -> String {
        self.dir.path.join(file_name(number)).display().to_string()
    }

    /// Returns what was read from a tombstone file, or logs and counts the error. An unreadable
    /// file is no evidence that a message has ended.
    fn ok_or_report<T>(&self, number: u64, read: io::Result<T>) -> Option<T> {
        if let Err(error) = &read {
            let path = self.path(number);
            tracing::error!(%error, "cannot read {path}; its messages may arrive twice");
            METRICS.ended_records_damaged_total.inc();
        }
        read.ok()
    }
}

fn file_name(number: u64) -> String {
    format!("{number:08}")
}

fn periods_of(ids: &[EntryId]) -> BTreeSet<u64> {
    ids.iter().map(|id| id.micros() / PERIOD_US).collect()
}

#[cfg(test)]
mod tests {
    use super::id_log::ENTRY_BYTES;
    use super::*;

    fn ids(numbers: impl IntoIterator<Item = u64>) -> Vec<EntryId> {
        numbers.into_iter().map(|number| EntryId::new(number * PERIOD_US / 4, 3).unwrap()).collect()
    }

    fn open(dir: &std::path::Path) -> Tombstones {
        Tombstones::new(Folder::real(dir), (FILES_MAX * 10 * ENTRY_BYTES) as u64)
    }

    #[test]
    fn an_end_is_found_at_once_and_after_a_restart_until_newer_ones_displace_it() {
        let dir = tempfile::tempdir().unwrap();
        let ended = open(dir.path());
        ended.add(ids(1..11));
        assert_eq!(ended.find(&ids(10..12)), HashSet::from_iter(ids([10])));
        ended.write().unwrap();
        let ended = open(dir.path());
        assert_eq!(ended.find(&ids(1..20)), HashSet::from_iter(ids(1..11)));
        for file in 1..=FILES_MAX as u64 {
            ended.add(ids(10 * file + 1..10 * file + 11));
            ended.write().unwrap();
        }
        assert_eq!(ended.find(&ids([10, 11, 200])), HashSet::from_iter(ids([11, 200])));
    }

    #[test]
    fn a_damaged_entry_is_no_evidence_and_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let ended = open(dir.path());
        ended.add(ids(1..4));
        ended.write().unwrap();
        let before = METRICS.ended_records_damaged_total.get();
        let mut bytes = std::fs::read(dir.path().join(file_name(0))).unwrap();
        // The second entry names another message.
        bytes[ENTRY_BYTES..][..8].copy_from_slice(&ids([9])[0].micros().to_le_bytes());
        bytes.extend([1; 5]);
        std::fs::write(dir.path().join(file_name(0)), bytes).unwrap();
        assert_eq!(open(dir.path()).find(&ids(1..10)), HashSet::from_iter(ids([1, 3])));
        assert!(METRICS.ended_records_damaged_total.get() > before);
    }
}
