//! Reads the files of the blacklist's outbox at startup.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use mxfleet_cluster::UnixTime;

use super::record::{Batch, Event, EventKey, Record};

pub(super) const SUFFIX: &str = ".outbox";
const INCARNATION_FILE: &str = "incarnation";

/// An I/O error that occurred while the outbox was being opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {path}: {source}")]
pub struct OutboxError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OutboxError {
    move |source| OutboxError::new(action, path, source)
}

impl OutboxError {
    pub(super) fn new(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self { action, path: path.to_owned(), source }
    }
}

/// The state that is recovered from all outbox files at startup.
#[derive(Debug, Default)]
pub(super) struct OutboxContent {
    /// Events that the fleet has not counted yet, in the order of their numbers.
    pub(super) pending: Vec<(u64, Event)>,
    /// The batch that was still being proposed when the previous process ended.
    pub(super) batch: Option<Batch>,
    /// All events on disk, by message and recipient.
    pub(super) earlier: HashMap<EventKey, Event>,
    /// The event number up to which all events were counted or dropped.
    pub(super) done: u64,
    /// The highest event number in use.
    pub(super) last: u64,
    pub(super) files: Vec<OldFile>,
}

/// An outbox file to which no more records are appended.
#[derive(Debug)]
pub(super) struct OldFile {
    pub(super) path: PathBuf,
    pub(super) content: FileSummary,
}

/// A summary of the records in an outbox file, which determines when the file can be deleted.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct FileSummary {
    /// The number of the file's first event, or 0 if the file has none.
    pub(super) first: u64,
    /// The number of the file's last event, or 0 if the file has none.
    pub(super) last: u64,
    pub(super) has_batch: bool,
}

impl FileSummary {
    pub(super) fn add(&mut self, record: &Record) {
        match record {
            Record::Event(number, _) => {
                self.last = self.last.max(*number);
                self.first = if self.first == 0 { *number } else { self.first.min(*number) };
            }
            Record::Batch(_) => self.has_batch = true,
            Record::Done(_) | Record::Seen(_) => {}
        }
    }
}

/// Reads all outbox files in `dir`. Unreadable files are logged and skipped.
pub(super) fn read_outbox(dir: &Path) -> Result<OutboxContent, OutboxError> {
    std::fs::create_dir_all(dir).map_err(failed("create", dir))?;
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(failed("list", dir))? {
        let path = entry.map_err(failed("list", dir))?.path();
        if path.to_string_lossy().ends_with(SUFFIX) {
            paths.push(path);
        }
    }
    paths.sort();
    let mut found = OutboxContent::default();
    for path in paths {
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) => {
                let path = path.display();
                tracing::error!(%error, "cannot read {path}; its events wait for the next start");
                continue;
            }
        };
        let content = found.add(&bytes);
        found.files.push(OldFile { path, content });
    }
    let done = found.done;
    found.pending.retain(|(number, _)| *number > done);
    found.pending.sort_by_key(|(number, _)| *number);
    found.batch = found.batch.take().filter(|batch| batch.last > done);
    Ok(found)
}

impl OutboxContent {
    /// Adds the records of one file up to its first damaged line, and returns the file's summary.
    fn add(&mut self, bytes: &[u8]) -> FileSummary {
        let mut content = FileSummary::default();
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            let Some(record) = line.strip_suffix(b"\n").and_then(Record::read) else {
                tracing::warn!("a file of the blacklist's outbox ends in an incomplete line");
                break;
            };
            content.add(&record);
            match record {
                Record::Event(number, event) => {
                    self.earlier.insert(event.key(), event.clone());
                    self.pending.push((number, event));
                }
                Record::Batch(batch) => {
                    let id = |batch: &Batch| (batch.incarnation, batch.sequence);
                    if self.batch.as_ref().is_none_or(|newest| id(newest) < id(&batch)) {
                        self.batch = Some(batch);
                    }
                }
                Record::Done(number) => self.done = self.done.max(number),
                Record::Seen(event) => drop(self.earlier.insert(event.key(), event)),
            }
        }
        self.last = self.last.max(content.last).max(self.done);
        content
    }
}

/// Stores and returns a number for this run of the process that is higher than all earlier ones.
/// `now` makes the number increase even if its file is lost. The file is overwritten in place,
/// which also works on a full disk.
pub(super) fn next_incarnation(dir: &Path, now: UnixTime) -> Result<u64, OutboxError> {
    let path = dir.join(INCARNATION_FILE);
    let last = std::fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
    let incarnation = last.map_or(0, |last: u64| last + 1).max(now.ms());
    let write = || {
        let mut file = File::options().write(true).create(true).truncate(false).open(&path)?;
        // The length is constant and fits into a sector: a crash leaves the old or the new number.
        file.write_all(format!("{incarnation:020}\n").as_bytes())?;
        file.sync_all()?;
        File::open(dir)?.sync_all()
    };
    write().map_err(|source| OutboxError::new("write", &path, source))?;
    Ok(incarnation)
}
