//! All files of the log: which one is written, where the entries are, and which file is next.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::disk::{MetaKey, SyncCallback};
use super::segment::{LogRecord, Segment};

/// Why the log could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    /// Another process has the log open.
    #[error("{0} is in use by another process")]
    Busy(PathBuf),
    /// A file of the log could not be read or written.
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    /// Records are missing or damaged.
    #[error("the Raft log in {path} is damaged: {what}")]
    Damaged { path: PathBuf, what: String },
}

/// All segment files of a Raft log.
pub(super) struct Segments {
    dir: PathBuf,
    pub(super) log: Mutex<Log>,
    /// The spare segment. Code that needs both locks must lock `log` first.
    next: Mutex<NextSegment>,
    broken: AtomicBool,
}

/// The segment in which the log continues when the current segment is full.
struct NextSegment {
    number: u64,
    ready: Option<Segment>,
}

pub(super) struct Log {
    /// The full segments, oldest first.
    old: VecDeque<Segment>,
    newest: Segment,
    pub(super) content: LogIndex,
}

/// The in-memory index of the segments: the location of each entry, and the metadata values.
#[derive(Default)]
pub(super) struct LogIndex {
    pub(super) entries: BTreeMap<u64, EntryLocation>,
    pub(super) meta: BTreeMap<MetaKey, Vec<u8>>,
    /// The first log index that is not purged.
    pub(super) first_kept: u64,
}

/// The location of a log entry in a segment file.
pub(super) struct EntryLocation {
    pub(super) file: Arc<File>,
    pub(super) at: u64,
    pub(super) length: usize,
}

impl LogIndex {
    fn apply(&mut self, file: &Arc<File>, at: usize, record: &LogRecord<'_>) {
        match *record {
            LogRecord::Entry(index, value) => {
                let place =
                    EntryLocation { file: Arc::clone(file), at: at as u64, length: value.len() };
                self.entries.insert(index, place);
            }
            LogRecord::Truncate(from) => drop(self.entries.split_off(&from)),
            LogRecord::Meta(key, value) => drop(self.meta.insert(key, value.to_vec())),
            LogRecord::Next => {}
        }
    }
}

impl Log {
    /// Reads the segments in `dir`, or creates the first segment if there is none.
    fn open(dir: &Path) -> Result<(Self, NextSegment), OpenError> {
        let io = |source| OpenError::Io { path: dir.to_owned(), source };
        let damaged = |what| OpenError::Damaged { path: dir.to_owned(), what };
        let mut files = Segment::list(dir).map_err(io)?;
        // Segments before a gap in the numbers are ignored: they hold purged entries and could not
        // be deleted.
        let gap = files.windows(2).rposition(|pair| pair[0].0 + 1 != pair[1].0);
        files.drain(..gap.map_or(0, |gap| gap + 1));
        let (mut old, mut newest, mut spare) = (VecDeque::new(), None, None);
        let mut content = LogIndex::default();
        for (number, path) in files {
            let see =
                |file: &Arc<File>, at, record: &LogRecord<'_>| content.apply(file, at, record);
            let (segment, continues) = Segment::open(number, path, see).map_err(io)?;
            if newest.is_some() {
                if !segment.is_empty() {
                    return Err(damaged(format!("file {:x} has no end", number - 1)));
                }
                spare = Some(segment);
            } else if continues {
                old.push_back(segment);
            } else {
                newest = Some(segment);
            }
        }
        let newest = match newest {
            Some(newest) if newest.is_empty() && !newest.is_allocated().map_err(io)? => None,
            newest => newest,
        };
        let newest = match (newest, old.back()) {
            (Some(newest), _) => newest,
            (None, None) => Segment::create(dir, 1).map_err(io)?,
            (None, Some(last)) => {
                return Err(damaged(format!("file {:x} is missing", last.number + 1)));
            }
        };
        let mut next = NextSegment { number: newest.number + 1, ready: None };
        if let Some(spare) = spare {
            match spare.is_allocated() {
                Ok(true) => next.ready = Some(spare),
                Ok(false) => spare.remove().map_err(io)?,
                Err(error) => return Err(io(error)),
            }
        }
        // A killed process may have left unsynced writes.
        newest.file.sync_data().map_err(io)?;
        Ok((Self { old, newest, content }, next))
    }

    /// Takes the oldest segment out of the log, if nothing in it is still needed.
    fn pop_obsolete(&mut self) -> Option<Segment> {
        // No segment is freed while the newest is empty, because the newest lacks the metadata
        // values until its first write.
        let first_kept = self.content.first_kept;
        let is_free = |old: &Segment| old.last_index.is_none_or(|index| index < first_kept);
        let any = !self.newest.is_empty() && self.old.front().is_some_and(is_free);
        any.then(|| self.old.pop_front()).flatten()
    }
}

impl Segments {
    /// Reads the segments in `dir`, or creates the first segment if there is none.
    pub(super) fn open(dir: &Path) -> Result<Self, OpenError> {
        let (log, next) = Log::open(dir)?;
        let (log, next) = (Mutex::new(log), Mutex::new(next));
        Ok(Self { dir: dir.to_owned(), log, next, broken: AtomicBool::new(false) })
    }

    /// Marks the log as broken after a failed write or sync, so that it refuses further reads and
    /// writes.
    pub(super) fn mark_broken(&self) {
        self.broken.store(true, Ordering::Release);
    }

    /// Locks and returns the log, unless an earlier write or sync has failed.
    pub(super) fn lock_if_usable(&self) -> io::Result<MutexGuard<'_, Log>> {
        if self.broken.load(Ordering::Acquire) {
            return Err(io::Error::other(
                "an earlier write of the Raft log failed; restart this node",
            ));
        }
        Ok(self.log.lock())
    }

    /// Writes a record, and returns whether that started a new segment.
    pub(super) fn write(&self, log: &mut Log, record: &LogRecord<'_>) -> io::Result<bool> {
        let meta = &log.content.meta;
        let bytes = meta.values().map(Vec::len).sum::<usize>() + record.value().len();
        let is_full = !log.newest.is_empty() && !log.newest.has_room(meta.len() + 1, bytes);
        if is_full {
            self.advance(log)?;
        }
        let Log { newest, content, .. } = log;
        let mut records = Vec::new();
        if newest.is_empty() {
            // Each segment begins with all metadata values, so that earlier segments can be freed.
            records.extend(content.meta.iter().map(|(key, value)| LogRecord::Meta(*key, value)));
        }
        records.push(*record);
        let at = newest.write(&records)?;
        drop(records);
        content.apply(&newest.file, at, record);
        Ok(is_full)
    }

    /// Ends and syncs the current segment, and continues the log in the next segment.
    fn advance(&self, log: &mut Log) -> io::Result<()> {
        let mut next = self.next.lock();
        let number = next.number;
        let ready = next.ready.take().map_or_else(|| Segment::create(&self.dir, number), Ok);
        // Any error counts as a full disk, because nothing was written and the write can be
        // repeated.
        let segment = ready.map_err(|error| io::Error::new(io::ErrorKind::StorageFull, error))?;
        // After a restart, the log continues in the next segment only if the current segment has an
        // end record.
        if let Err(error) = log.newest.write(&[LogRecord::Next]) {
            next.ready = Some(segment);
            return Err(error);
        }
        log.newest.file.sync_data().map_err(io::Error::other)?;
        next.number += 1;
        log.old.push_back(std::mem::replace(&mut log.newest, segment));
        Ok(())
    }

    /// Syncs all writes so far, and passes the result to each callback in `waiting`.
    pub(super) fn sync(&self, waiting: Vec<SyncCallback>) {
        // Older files were synced when they were completed.
        let synced = self.lock_if_usable().map(|log| Arc::clone(&log.newest.file));
        let synced = synced.and_then(|file| file.sync_data());
        if let Err(error) = &synced
            && !self.broken.swap(true, Ordering::AcqRel)
        {
            tracing::error!(%error, "the Raft log cannot be synced; this node must restart");
        }
        for done in waiting {
            done(match &synced {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            });
        }
    }

    /// Frees obsolete segments and prepares the next segment. Returns whether that segment is
    /// ready.
    pub(super) fn recycle(&self) -> bool {
        while let Some(old) = self.take_obsolete() {
            let mut next = self.next.lock();
            let freed = if next.ready.is_some() {
                old.remove()
            } else {
                old.reuse(&self.dir, next.number).map(|segment| next.ready = Some(segment))
            };
            if let Err(error) = freed {
                tracing::warn!(%error, "an old file of the Raft log was not removed");
            }
        }
        let mut next = self.next.lock();
        if next.ready.is_none() {
            // An error is ignored here, because the write that needs this segment will report it.
            next.ready = Segment::create(&self.dir, next.number).ok();
        }
        next.ready.is_some()
    }

    /// Takes the oldest segment out of the log if it is obsolete, and returns it once the newer
    /// segments are durable.
    fn take_obsolete(&self) -> Option<Segment> {
        let mut log = self.lock_if_usable().ok()?;
        let old = log.pop_obsolete()?;
        match log.newest.file.sync_data() {
            Ok(()) => Some(old),
            Err(error) => {
                tracing::error!(%error, "the Raft log cannot be synced; this node must restart");
                self.mark_broken();
                None
            }
        }
    }
}
