//! The tombstones of messages that have ended: the evidence on which a copy is released.
//!
//! A host has those of its own messages, and those that other hosts have reported. A tombstone is
//! true forever and on every host, so an old one is as good as a new one. Missing or damaged ones
//! cause marked duplicates, but no loss.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::ops::Range;

use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::HostId;
use mxfleet_spool::EntryId;
use parking_lot::Mutex;

use super::folder::Folder;
use super::id_log::{self, Contents, IdLog};

/// There is this number of files, so that the oldest part can be deleted.
const FILES_MAX: usize = 32;
/// Tombstones that wait for a full or failing disk, 16 MiB. Further ones are dropped.
const UNWRITTEN_MAX: usize = 1 << 20;

/// The tombstones on one host.
pub(crate) struct Tombstones {
    dir: Folder,
    /// The ID of this host.
    writer: HostId,
    file_bytes_max: u64,
    unwritten: Mutex<Vec<EntryId>>,
    /// `None` until the directory was read. Locked before `unwritten`, and during I/O.
    files: Mutex<Option<Files>>,
}

#[derive(Default)]
struct Files {
    /// The latest time in the IDs of each file, by its number.
    newest_us: BTreeMap<u64, u64>,
    /// The file with the highest number, unless it cannot be opened.
    last: Option<IdLog>,
    /// The tombstones of messages that began until this time may be missing.
    forgotten_us: u64,
}

impl Tombstones {
    /// Those in `dir`, which is read at the first use.
    pub(crate) fn new(dir: Folder, writer: HostId, bytes_max: u64) -> Self {
        let file_bytes_max = bytes_max / FILES_MAX as u64;
        Self { dir, writer, file_bytes_max, unwritten: Mutex::default(), files: Mutex::default() }
    }

    /// Add the messages that `take` returns. No search runs between the two steps.
    pub(crate) fn add(&self, take: impl FnOnce() -> Vec<EntryId>) -> Vec<EntryId> {
        let mut unwritten = self.unwritten.lock();
        let ids = take();
        if unwritten.len() < UNWRITTEN_MAX {
            unwritten.extend(&ids);
        }
        ids
    }

    /// Write the new ones to stable storage. Blocks.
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

    /// Those of `ids` that have ended, and the time until which messages that began then may lack
    /// their tombstones: microseconds since 1970, UTC. Blocks.
    pub(crate) fn find(&self, ids: &[EntryId]) -> (HashSet<EntryId>, u64) {
        let wanted: HashSet<EntryId> = ids.iter().copied().collect();
        let from_us = ids.iter().map(|id| id.micros()).min().unwrap_or(u64::MAX);
        let until_us = ids.iter().map(|id| id.micros() + 1).max().unwrap_or(0);
        self.search(&(from_us..until_us), wanted.len(), |id| wanted.contains(&id))
    }

    /// Whether a message has ended that `host` accepted in this period. Blocks.
    pub(crate) fn has_any(&self, host: HostId, period_us: &Range<u64>) -> bool {
        !self.search(period_us, 1, |id| id.node() == host).0.is_empty()
    }

    /// Search the newest file first, until there are `enough`. Also returns `forgotten_us`.
    fn search(
        &self,
        period_us: &Range<u64>,
        enough: usize,
        is_wanted: impl Fn(EntryId) -> bool,
    ) -> (HashSet<EntryId>, u64) {
        let is_wanted = |id: EntryId| period_us.contains(&id.micros()) && is_wanted(id);
        self.with_files(|files| {
            let mut found: HashSet<EntryId> =
                self.unwritten.lock().iter().copied().filter(|id| is_wanted(*id)).collect();
            for (number, newest_us) in files.newest_us.iter().rev() {
                if found.len() < enough && *newest_us >= period_us.start {
                    match self.readable(*number, self.dir.read(&name(*number))) {
                        Some(file) => found.extend(id_log::search(&file, self.writer, is_wanted)),
                        None => files.forgotten_us = files.forgotten_us.max(*newest_us),
                    }
                }
            }
            (found, files.forgotten_us)
        })
    }

    fn with_files<T>(&self, work: impl FnOnce(&mut Files) -> T) -> T {
        work(self.files.lock().get_or_insert_with(|| self.check()))
    }

    /// Read all files, and report what is invalid.
    fn check(&self) -> Files {
        let names = self.dir.list().into_iter().flatten();
        let numbers = names.filter_map(|name| Some((name.parse::<u32>().ok()?.into(), 0)));
        let mut files = Files { newest_us: numbers.collect(), ..Files::default() };
        for (number, newest_us) in &mut files.newest_us {
            let opened = IdLog::open(&self.dir, &name(*number), self.writer);
            let (log, contents) = self.readable(*number, opened).unzip();
            let Contents { ids, foreign, damaged } = contents.unwrap_or_default();
            (files.last, *newest_us) = (log, newest_of(&ids));
            let path = self.path(*number);
            if foreign > 0 {
                tracing::warn!(
                    "{foreign} entries of {path} are from another host, and are ignored"
                );
            }
            if damaged > 0 {
                tracing::error!(
                    "{damaged} entries of {path} are damaged, and are ignored; other hosts may \
                     deliver these messages again"
                );
                METRICS.ended_records_damaged_total.inc_by(damaged);
                files.forgotten_us = files.forgotten_us.max(*newest_us);
            }
        }
        if let Some((1.., oldest_us)) = files.newest_us.first_key_value() {
            files.forgotten_us = files.forgotten_us.max(*oldest_us);
        }
        files
    }

    fn append(&self, files: &mut Files, ids: &[EntryId]) -> io::Result<()> {
        let last = files.newest_us.keys().next_back().copied();
        let (number, log) = match last.zip(files.last.take()) {
            Some((number, log)) if log.bytes() < self.file_bytes_max => (number, log),
            Some(_) | None => {
                let number = last.map_or(0, |last| last + 1);
                (number, IdLog::open(&self.dir, &name(number), self.writer)?.0)
            }
        };
        let newest_us = files.newest_us.entry(number).or_default();
        *newest_us = newest_of(ids).max(*newest_us);
        files.last.insert(log).append_synced(ids)?;
        if files.newest_us.len() > FILES_MAX
            && let Some((number, oldest_us)) = files.newest_us.pop_first()
        {
            files.forgotten_us = files.forgotten_us.max(oldest_us);
            self.dir.remove(&name(number))?;
        }
        Ok(())
    }

    fn path(&self, number: u64) -> String {
        self.dir.path.join(name(number)).display().to_string()
    }

    /// A file that cannot be read is reported, and is no evidence.
    fn readable<T>(&self, number: u64, read: io::Result<T>) -> Option<T> {
        if let Err(error) = &read {
            let path = self.path(number);
            tracing::error!(%error, "cannot read {path}; its messages may arrive twice");
            METRICS.ended_records_damaged_total.inc();
        }
        read.ok()
    }
}

fn name(number: u64) -> String {
    format!("{number:08}")
}

fn newest_of(ids: &[EntryId]) -> u64 {
    ids.iter().map(|id| id.micros()).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::id_log::BYTES;
    use super::*;

    fn ids(micros: Range<u64>) -> Vec<EntryId> {
        micros.map(|micros| EntryId::new(micros, 3).unwrap()).collect()
    }

    fn open(dir: &std::path::Path, writer: HostId) -> Tombstones {
        Tombstones::new(Folder::real(dir), writer, (FILES_MAX * 10 * BYTES) as u64)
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
        let mut bytes = std::fs::read(dir.path().join(name(0))).unwrap();
        bytes[BYTES] = 9; // the second entry names another message
        bytes.truncate(3 * BYTES + 5);
        std::fs::write(dir.path().join(name(0)), bytes).unwrap();
        let (found, forgotten_us) = open(dir.path(), 1).find(&ids(1..10));
        assert_eq!((found, forgotten_us), (HashSet::from([ids(1..2)[0], ids(3..4)[0]]), 3));
        assert!(METRICS.ended_records_damaged_total.get() > before);
    }
}
