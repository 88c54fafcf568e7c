//! A small separate file with the end of the log, to detect a log that lost its last records.
//!
//! The log ends at the first record that cannot be read, whether a crash or damage caused that. A
//! voter must not start with a shorter log: it could vote twice in one term, or lack entries that
//! it acknowledged. The guard is a lower bound: it is raised after a sync and lowered before a
//! truncation.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use mxfleet_util::codec;
use mxfleet_util::codec::Kind;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::raft::Vote;

/// The minimum interval between two updates of the guard file after appends. Each costs a write
/// without a sync.
const RECORD_EVERY: Duration = Duration::from_millis(500);
/// The size of the guard file. It fits into one sector, so that a write is never torn.
const FILE_BYTES: usize = 128;

/// A lower bound for the vote and the length of an intact log.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct Least {
    pub(super) vote: Option<Vote>,
    /// The first index that an intact log may lack.
    pub(super) end: u64,
}

#[derive(Debug)]
struct Inner {
    file: File,
    least: Least,
    recorded: Option<Instant>,
}

/// The guard file, which records how far the Raft log must reach, so that lost records are
/// detected.
#[derive(Debug)]
pub(crate) struct Guard {
    inner: Mutex<Inner>,
}

impl Guard {
    /// Opens or creates the guard file. Damaged content is ignored and later overwritten.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut bytes = [0; FILE_BYTES];
        let length = file.read_at(&mut bytes, 0)?;
        let envelope = bytes.split_first().map(|(size, rest)| rest.get(..usize::from(*size)));
        let least = match envelope {
            Some(Some(envelope)) if length > 0 => codec::decode(Kind::Meta, envelope)
                .inspect_err(
                    |error| tracing::warn!(%error, "the guard file of the Raft log cannot be read"),
                )
                .unwrap_or_default(),
            _ => Least::default(),
        };
        let inner = Inner { file, least, recorded: None };
        if length == 0 {
            inner.write()?; // reserves its space, should the disk become full
        }
        Ok(Self { inner: Mutex::new(inner) })
    }

    pub(super) fn lower_bound(&self) -> Least {
        self.inner.lock().least.clone()
    }

    /// Records that `vote` is durable in the log.
    pub(super) fn record_vote(&self, vote: Vote) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.least.vote = Some(vote);
        inner.write()?;
        inner.file.sync_data()
    }

    /// Records that the entries below `end` are durable. The write may be delayed, which only
    /// weakens the check.
    pub(super) fn record_append(&self, end: u64) {
        let mut inner = self.inner.lock();
        inner.least.end = inner.least.end.max(end);
        if inner.recorded.is_none_or(|recorded| recorded.elapsed() >= RECORD_EVERY) {
            inner.recorded = Some(Instant::now());
            if let Err(error) = inner.write() {
                tracing::warn!(%error, "the guard file of the Raft log was not written");
            }
        }
    }

    /// Records that the entries from `end` on will be deleted.
    pub(super) fn record_truncation(&self, end: u64) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.least.end = inner.least.end.min(end);
        inner.write()?;
        inner.file.sync_data()
    }
}

impl Drop for Inner {
    /// Records the exact end of the log at a clean stop, so that later damage is detected.
    fn drop(&mut self) {
        if let Err(error) = self.write() {
            tracing::warn!(%error, "the guard file of the Raft log was not written");
        }
    }
}

impl Inner {
    fn write(&self) -> io::Result<()> {
        let envelope = codec::encode(Kind::Meta, &self.least)?;
        let mut bytes = [0; FILE_BYTES];
        let size = u8::try_from(envelope.len()).map_err(io::Error::other)?;
        let end = usize::from(size) + 1;
        let place = bytes.get_mut(1..end).ok_or(io::ErrorKind::InvalidInput)?;
        place.copy_from_slice(&envelope);
        bytes[0] = size;
        self.file.write_all_at(&bytes, 0)
    }
}
