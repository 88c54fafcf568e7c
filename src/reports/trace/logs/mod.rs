//! Trace logs: the records of the trace in a form that hosts can exchange and keep at little cost.
//!
//! A host, the *origin*, appends all that it writes into its databases to its trace log as well.
//! The trace log consists of *streams*, each with the lines of one day and process. Lines keep
//! their positions, so two hosts compare trace logs by the lengths of the streams, and any host
//! that has a trace log can pass it on. A trace log is unpacked into databases only when somebody
//! needs it.
//!
//! All methods of `TraceLogs` may block on disk I/O.

pub(super) mod export;
mod file;
mod housekeeping;
mod own;
mod store;
mod unpack;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use mxfleet_base::system::clock::wall_us;
use mxfleet_state::HostId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub use self::file::LINES_BYTES_MAX;
use self::store::Store;
use self::unpack::UnpackState;
use super::{TraceLimits, days};

/// The size of the lines that are sent or unpacked together, about 2,000 messages.
const PIECE_BYTES: usize = 1 << 20;
/// How far a replica's coverage advances before it is saved. After a restart, the replica may
/// wrongly regard the records of this much time as missing.
const COVERAGE_SAVED_EVERY_US: u64 = 30_000_000;
/// The largest difference that is assumed between the clocks of two hosts.
const SKEW_MAX_US: u64 = 300_000_000;

/// The ID of a stream: the trace log lines of one day that one process has written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stream {
    /// The start of the day: microseconds since 1970, UTC.
    pub day_us: u64,
    /// The time at which the stream was started, in microseconds since 1970.
    pub number: u64,
}

/// The number of lines of each stream.
pub type StreamLengths = BTreeMap<Stream, u64>;

/// The period for which a trace log has all records, in microseconds since 1970, UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The start of the period if earlier days were deleted for lack of space, or else 0.
    pub since_us: u64,
    /// The end of the period. The host that writes the trace log may have later records.
    pub until_us: u64,
}

impl Coverage {
    /// Returns a sort key that is greater for better coverage: a later end, then an earlier start.
    pub fn rank(self) -> impl Ord {
        (self.until_us, std::cmp::Reverse(self.since_us))
    }
}

/// A summary of how much a host stores of one trace log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TraceLogSummary {
    /// The number of lines that the host has of each stream.
    pub lengths: StreamLengths,
    /// The period for which the host has all records, or `None` if it is not known to have all.
    pub coverage: Option<Coverage>,
}

/// The header of a run of consecutive trace log lines. Their text is sent separately.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Piece {
    /// The host that wrote the lines.
    pub origin: HostId,
    /// The stream that the lines belong to.
    pub stream: Stream,
    /// The position of the first line in the stream.
    pub first: u64,
    /// The number of the last address erasure that was applied to the lines.
    pub erased: u64,
}

/// The trace logs on this host: its own, and those that it keeps for other hosts.
pub struct TraceLogs {
    /// The folder of this host's own databases.
    trace_dir: PathBuf,
    limits: TraceLimits,
    /// Which trace logs have been unpacked into databases. Lock this before `store`.
    unpacked: Mutex<UnpackState>,
    store: Mutex<Store>,
}

impl TraceLogs {
    pub(super) fn open(dir: &Path, trace_dir: &Path, limits: TraceLimits) -> Self {
        let store = Mutex::new(Store::open(dir, limits.bytes_max));
        Self { trace_dir: trace_dir.to_owned(), limits, unpacked: Mutex::default(), store }
    }

    /// Closes the open files, as a switch to another day does. While they are open, their caches
    /// hide damage.
    #[cfg(test)]
    pub(super) fn close_files(&self) {
        self.store.lock().open.clear();
    }

    /// Returns a summary of each trace log on this host, including its own, by the host that wrote
    /// it.
    pub fn summaries(&self) -> BTreeMap<HostId, TraceLogSummary> {
        let store = self.store.lock();
        let holding = |origin: &HostId| {
            let lengths = store.lengths.get(origin).cloned().unwrap_or_default();
            let coverage = store.manifest.coverage.get(origin).map(|coverage| Coverage {
                since_us: coverage.since_us.max(store.manifest.evicted_us),
                ..*coverage
            });
            (*origin, TraceLogSummary { lengths, coverage })
        };
        store.lengths.keys().chain(store.manifest.coverage.keys()).map(holding).collect()
    }

    /// Reads lines of a stream from the position `first`, compressed for sending to another host.
    ///
    /// # Errors
    ///
    /// Fails if the stream has no lines from `first` on, or its file cannot be read. A damaged file
    /// is deleted, and causes `InvalidData`.
    pub fn read(&self, origin: HostId, stream: Stream, first: u64) -> io::Result<(Piece, Vec<u8>)> {
        let erased = self.last_erasure(); // the lines must not be older
        let (lines, _) = self.lines(origin, stream, first)?;
        Ok((Piece { origin, stream, first, erased }, file::compress(&lines)))
    }

    /// Returns lines of a stream from `first` on, and the position after them. Fails if there are
    /// none.
    fn lines(&self, origin: HostId, stream: Stream, first: u64) -> io::Result<(Vec<u8>, u64)> {
        let mut store = self.store.lock();
        let length = store.lengths.get(&origin).and_then(|lengths| lengths.get(&stream));
        let read = |trace_log: &file::TraceLog| trace_log.read(stream.number, first, PIECE_BYTES);
        let found = match length.is_some_and(|length| *length > first) {
            true => store.with_file(origin, stream.day_us, read)?,
            false => (Vec::new(), first),
        };
        if found.0.is_empty() {
            store.reload(origin, stream.day_us)?;
            return Err(io::Error::other("a trace log was deleted in the meantime"));
        }
        Ok(found)
    }

    /// Durably appends compressed lines from another host, and returns the new length of the
    /// stream.
    ///
    /// **Invariant:** lines from a host that has missed an erasure are refused.
    ///
    /// # Errors
    ///
    /// Fails if `packed` is invalid, the two hosts have applied different erasures, or the day is
    /// no longer kept. Also fails if the disk reserve or the size limit is reached, or the file
    /// cannot be written.
    pub fn append(&self, piece: Piece, packed: &[u8]) -> io::Result<u64> {
        self.append_with_hook(piece, packed, |_| Ok(()))
    }

    /// Appends lines like `append`, but passes them to the callback `first` beforehand.
    pub(super) fn append_with_hook(
        &self,
        piece: Piece,
        packed: &[u8],
        first: impl FnOnce(&[u8]) -> io::Result<()>,
    ) -> io::Result<u64> {
        let lines = file::decompress(packed).ok_or(io::ErrorKind::InvalidData)?;
        days::check_space(&self.trace_dir, self.limits.reserve_bytes)?;
        let mut store = self.store.lock();
        if piece.erased != store.manifest.erased {
            return Err(io::Error::other("an address has yet to be erased on one of the hosts"));
        }
        if piece.stream.day_us < store.first_kept_us() {
            return Err(io::Error::other("the day is no longer kept"));
        }
        first(&lines)?;
        store.append(piece.origin, piece.stream, Some(piece.first), &lines)
    }

    /// Compares the trace log of `origin` with another host's summary, and adopts that host's
    /// coverage if all its lines are here. Returns the first day that is kept here, and the local
    /// stream lengths.
    ///
    /// # Errors
    ///
    /// Fails if the new coverage cannot be saved in the manifest.
    pub fn compare(
        &self,
        origin: HostId,
        other: &TraceLogSummary,
    ) -> io::Result<(u64, StreamLengths)> {
        let mut store = self.store.lock();
        let lengths = store.lengths.get(&origin).cloned().unwrap_or_default();
        let first_us = store.first_kept_us();
        // Coverage that ends in the future is ignored: it comes from a wrong clock, and would never
        // be replaced.
        let is_past = |known: &&Coverage| known.until_us <= wall_us() + SKEW_MAX_US;
        let known = store.manifest.coverage.get(&origin).filter(is_past).copied();
        if let Some(coverage) =
            other.coverage.filter(|other| Some(other.rank()) > known.map(Coverage::rank))
            && other.missing_from(first_us, &lengths).next().is_none()
        {
            let coarse = |it: Coverage| (it.since_us, it.until_us / COVERAGE_SAVED_EVERY_US);
            if known.map(coarse) == Some(coarse(coverage)) {
                store.manifest.coverage.insert(origin, coverage);
            } else {
                store.update_manifest(|manifest| _ = manifest.coverage.insert(origin, coverage))?;
            }
        }
        Ok((first_us, lengths))
    }
}

impl TraceLogSummary {
    /// Returns the ranges of lines that `other` lacks in the streams since the day `first_us`,
    /// newest first.
    pub fn missing_from(
        &self,
        first_us: u64,
        other: &StreamLengths,
    ) -> impl Iterator<Item = (Stream, std::ops::Range<u64>)> {
        let kept = self.lengths.iter().rev().filter(move |(stream, _)| stream.day_us >= first_us);
        kept.map(|(stream, length)| (*stream, other.get(stream).copied().unwrap_or(0)..*length))
            .filter(|(_, lacking)| !lacking.is_empty())
    }
}
