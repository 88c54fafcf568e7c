//! The record of ended messages: the evidence on which a copy is released.
//!
//! It has the messages that ended on this host, and those whose end another host has reported. An
//! end is true forever and on every host, so an old record is as good as a new one. A record that
//! is short or damaged lacks evidence: that causes marked duplicates, but no loss.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::HostId;
use mxfleet_spool::EntryId;
use parking_lot::Mutex;

use super::folder::Folder;
use super::id_log::{self, BYTES, IdSlot};

/// The record has this number of files, so that the oldest part can be deleted.
const FILES_MAX: usize = 32;
/// Ends that wait for a full or failing disk, 16 MiB. Further ones are not recorded.
const UNWRITTEN_MAX: usize = 1 << 20;

/// The record of one host.
#[derive(Debug)]
pub(crate) struct Ended {
    dir: Folder,
    /// The ID of this host.
    writer: HostId,
    file_bytes_max: u64,
    unwritten: Mutex<Vec<EntryId>>,
    /// `None` until the directory was read. Locked before `unwritten`, and during I/O.
    files: Mutex<Option<Files>>,
}

#[derive(Debug, Default)]
struct Files {
    /// By their number.
    all: BTreeMap<u64, Summary>,
    /// The ends of messages that began until this time may be missing.
    forgotten_us: u64,
}

#[derive(Debug, Default, Clone, Copy)]
struct Summary {
    bytes: u64,
    /// The latest time in its IDs.
    newest_us: u64,
}

impl Ended {
    /// The record in `dir`, which is read at its first use.
    pub(crate) fn new(dir: Folder, writer: HostId, bytes_max: u64) -> Self {
        let file_bytes_max = bytes_max / FILES_MAX as u64;
        Self { dir, writer, file_bytes_max, unwritten: Mutex::default(), files: Mutex::default() }
    }

    /// Add the ends that `take` returns. No search runs between the two steps.
    pub(crate) fn add(&self, take: impl FnOnce() -> Vec<EntryId>) -> Vec<EntryId> {
        let mut unwritten = self.unwritten.lock();
        let ids = take();
        if unwritten.len() < UNWRITTEN_MAX {
            unwritten.extend(&ids);
        }
        ids
    }

    /// Write the new ends to stable storage. Blocks.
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

    /// Those of `ids` that have ended, and the time until which the record may lack messages that
    /// began then: microseconds since 1970, UTC. Blocks.
    pub(crate) fn find(&self, ids: &[EntryId]) -> (HashSet<EntryId>, u64) {
        let (mut wanted, mut found): (HashSet<EntryId>, _) =
            (ids.iter().copied().collect(), HashSet::new());
        let from_us = ids.iter().map(|id| id.micros()).min().unwrap_or(u64::MAX);
        let until_us = ids.iter().map(|id| id.micros() + 1).max().unwrap_or(0);
        let forgotten_us = self.search(&(from_us..until_us), |id, is_valid| {
            if wanted.contains(&id) && is_valid() {
                wanted.remove(&id);
                found.insert(id);
            }
            wanted.is_empty()
        });
        (found, forgotten_us)
    }

    /// Whether a message has ended that `host` accepted in this period. Blocks.
    pub(crate) fn has_any(&self, host: HostId, period_us: &Range<u64>) -> bool {
        let mut has_any = false;
        self.search(period_us, |id, is_valid| {
            has_any |= id.node() == host && is_valid();
            has_any
        });
        has_any
    }

    /// Show `look` the ends of messages from this period, the newest file first, until it returns
    /// `true`. It gets a function that checks the entry. Returns `forgotten_us`.
    fn search(
        &self,
        period_us: &Range<u64>,
        mut look: impl FnMut(EntryId, &dyn Fn() -> bool) -> bool,
    ) -> u64 {
        self.with_files(|files| {
            let mut look = |id: EntryId, is_valid: &dyn Fn() -> bool| {
                period_us.contains(&id.micros()) && look(id, is_valid)
            };
            let mut is_done = self.unwritten.lock().iter().any(|id| look(*id, &|| true));
            let recent = files.all.iter().filter(|(_, file)| file.newest_us >= period_us.start);
            for (number, file) in recent.rev() {
                if is_done {
                    break;
                }
                let bytes = self.read(*number).unwrap_or_else(|| {
                    files.forgotten_us = files.forgotten_us.max(file.newest_us);
                    Vec::new()
                });
                is_done = bytes.as_chunks().0.iter().any(|entry| {
                    let is_valid =
                        || matches!(entries::decode(entry, self.writer), IdSlot::Valid(_));
                    entries::peek(entry).is_some_and(|id| look(id, &is_valid))
                });
            }
            files.forgotten_us
        })
    }

    fn with_files<T>(&self, work: impl FnOnce(&mut Files) -> T) -> T {
        work(self.files.lock().get_or_insert_with(|| self.check()))
    }

    /// Read all files, and report what is invalid.
    fn check(&self) -> Files {
        let names = self.dir.list().into_iter().flatten();
        let numbers = names.filter_map(|name| name.parse::<u32>().ok());
        let mut files = Files::default();
        for number in numbers.map(u64::from) {
            let path = self.path(number);
            let bytes = self.read(number).unwrap_or_default();
            let (mut newest_us, mut foreign, mut invalid) = (0, 0, 0);
            for entry in bytes.as_chunks().0 {
                match entries::decode(entry, self.writer) {
                    IdSlot::Valid(id) => newest_us = id.micros().max(newest_us),
                    IdSlot::Unused => {}
                    IdSlot::Foreign => foreign += 1,
                    IdSlot::Damaged => invalid += 1,
                }
            }
            let path = path.display();
            if foreign > 0 {
                tracing::warn!(
                    "{foreign} entries of {path} are from another host, and are ignored"
                );
            }
            if invalid > 0 {
                tracing::error!(
                    "{invalid} entries of {path} are damaged, and are ignored; other hosts may \
                     deliver these messages again"
                );
                METRICS.ended_records_damaged_total.inc_by(invalid);
                files.forgotten_us = files.forgotten_us.max(newest_us);
            }
            let bytes = (bytes.len() / BYTES * BYTES) as u64;
            files.all.insert(number, Summary { bytes, newest_us });
        }
        if let Some((1.., oldest)) = files.all.first_key_value() {
            files.forgotten_us = files.forgotten_us.max(oldest.newest_us);
        }
        files
    }

    fn append(&self, files: &mut Files, ids: &[EntryId]) -> io::Result<()> {
        let (number, mut summary) = match files.all.last_key_value() {
            Some((number, last)) if last.bytes < self.file_bytes_max => (*number, *last),
            Some((number, _)) => (number + 1, Summary::default()),
            None => (0, Summary::default()),
        };
        let file = self.dir.open(&name(number))?;
        let bytes: Vec<u8> = ids.iter().flat_map(|id| entries::encode(*id, self.writer)).collect();
        file.write_at(summary.bytes, &bytes)?;
        file.sync_data()?;
        summary.bytes += bytes.len() as u64;
        summary.newest_us = ids.iter().map(|id| id.micros()).fold(summary.newest_us, u64::max);
        files.all.insert(number, summary);
        if files.all.len() > FILES_MAX
            && let Some((number, oldest)) = files.all.pop_first()
        {
            files.forgotten_us = files.forgotten_us.max(oldest.newest_us);
            self.dir.remove(&name(number))?;
        }
        Ok(())
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.path.join(name(number))
    }

    /// The content of a file. One that cannot be read is reported, and is no evidence.
    fn read(&self, number: u64) -> Option<Vec<u8>> {
        let read = self.dir.read(&name(number)).inspect_err(|error| {
let path = self.path(number);
        tracing::error!(%error, "cannot read {}; its messages may arrive twice", path.display());
        METRICS.ended_records_damaged_total.inc();
    });
        read.ok()
    }
}

fn name(number: u64) -> String {
    format!("{number:08}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(micros: Range<u64>) -> Vec<EntryId> {
        micros.map(|micros| EntryId::new(micros, 3).unwrap()).collect()
    }

    fn open(dir: &std::path::Path, writer: HostId) -> Ended {
        Ended::new(Folder::real(dir), writer, (FILES_MAX * 10 * BYTES) as u64)
    }

    #[test]
    fn an_end_is_found_at_once_and_after_a_restart_until_newer_ones_displace_it() {
        let dir = tempfile::tempdir().unwrap();
        let ended = open(dir.path(), 1);
        ended.add(|| ids(1..11));
        assert_eq!(ended.find(&ids(10..12)), (HashSet::from_iter(ids(10..11)), 0));
        ended.write().unwrap();
        let ended = open(dir.path(), 1);
        assert_eq!(ended.find(&ids(1..20)), (HashSet::from_iter(ids(1..11)), 0));
        assert!(ended.has_any(3, &(10..20)));
        assert!(!ended.has_any(3, &(11..20)) && !ended.has_any(2, &(0..20)));
        for file in 1..=FILES_MAX as u64 {
            ended.add(|| ids(10 * file + 1..10 * file + 11));
            ended.write().unwrap();
        }
        assert_eq!(ended.find(&ids(10..12)), (HashSet::from_iter(ids(11..12)), 10));
        assert!(open(dir.path(), 1).find(&ids(1..2)).1 >= 10, "a restart knows what is missing");
    }

    #[test]
    fn a_damaged_or_foreign_entry_is_no_evidence_and_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let ended = open(dir.path(), 1);
        ended.add(|| ids(1..4));
        ended.write().unwrap();
        let before = METRICS.ended_records_damaged_total.get();
        assert_eq!(open(dir.path(), 2).find(&ids(1..4)).0, HashSet::new());
        let mut bytes = std::fs::read(ended.path(0)).unwrap();
        bytes[BYTES] = 9; // the second entry names another message
        bytes.truncate(3 * BYTES + 5);
        std::fs::write(ended.path(0), bytes).unwrap();
        let (found, forgotten_us) = open(dir.path(), 1).find(&ids(1..10));
        assert_eq!((found, forgotten_us), (HashSet::from([ids(1..2)[0], ids(3..4)[0]]), 3));
        assert!(METRICS.ended_records_damaged_total.get() > before);
    }
}
