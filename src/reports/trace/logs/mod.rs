//! Trace logs: the records of the trace in a form that hosts can exchange and keep at little cost.
//!
//! A host, the *origin*, appends all that it writes into its databases to its trace log as well.
//! The trace log consists of *streams*, each with the lines of one day and process. Lines keep
//! their positions, so two hosts compare trace logs by the lengths of the streams, and any host
//! that has a trace log can pass it on. A trace log is unpacked into databases only when somebody
//! needs it.
//!
//! All methods block.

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
use mxfleet_cluster::HostId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub use self::file::LINES_BYTES_MAX;
use self::store::Store;
use self::unpack::Unpacked;
use super::{TraceLimits, days};

/// Size of the lines that are sent or unpacked together, about 2,000 messages.
const PIECE_BYTES: usize = 1 << 20;
/// After a restart, a replica may regard the records of this much more time as missing.
const COVERAGE_SAVED_EVERY_US: u64 = 30_000_000;
/// Clocks of different hosts differ by less than this.
const SKEW_MAX_US: u64 = 300_000_000;

/// The lines of one day that one process has written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stream {
    /// The start of the day: microseconds since 1970, UTC.
    pub day_us: u64,
    /// The time at which it was begun, in the same unit.
    pub number: u64,
}

/// The number of lines of each stream.
pub type Lengths = BTreeMap<Stream, u64>;

/// The period of which a trace log has all records: microseconds since 1970, UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// Earlier days were deleted for lack of space; 0 if none was.
    pub since_us: u64,
    /// The origin may have recorded more after this time.
    pub until_us: u64,
}

impl Coverage {
    /// Greater for the better one.
    pub fn rank(self) -> impl Ord {
        (self.until_us, std::cmp::Reverse(self.since_us))
    }
}

/// What a host has of one trace log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Holding {
    /// Its streams.
    pub lengths: Lengths,
    /// `None` if it has not been complete yet.
    pub coverage: Option<Coverage>,
}

/// Consecutive lines of a stream, without their text.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Piece {
    /// The host that wrote them.
    pub origin: HostId,
    /// Their stream.
    pub stream: Stream,
    /// The position of the first one.
    pub first: u64,
    /// The number of the last erasure that was applied to them.
    pub erased: u64,
}

/// The trace logs on this host.
pub struct TraceLogs {
    /// The folder of this host's own databases.
    trace_dir: PathBuf,
    limits: TraceLimits,
    /// Locked before `store`.
    unpacked: Mutex<Unpacked>,
    store: Mutex<Store>,
}

impl TraceLogs {
    pub(super) fn open(dir: &Path, trace_dir: &Path, limits: TraceLimits) -> Self {
        let store = Mutex::new(Store::open(dir, limits.bytes_max));
        Self { trace_dir: trace_dir.to_owned(), limits, unpacked: Mutex::default(), store }
    }

    /// Close the files, as the use of another day does. Until then, their caches hide damage.
    #[cfg(test)]
    pub(super) fn close_files(&self) {
        self.store.lock().open.clear();
    }

    /// All trace logs by their origins, with that of this host.
    pub fn holdings(&self) -> BTreeMap<HostId, Holding> {
        let store = self.store.lock();
        let holding = |origin: &HostId| {
            let lengths = store.lengths.get(origin).cloned().unwrap_or_default();
            let coverage = store.manifest.coverage.get(origin).map(|coverage| Coverage {
                since_us: coverage.since_us.max(store.manifest.evicted_us),
                ..*coverage
            });
            (*origin, Holding { lengths, coverage })
        };
        store.lengths.keys().chain(store.manifest.coverage.keys()).map(holding).collect()
    }

    /// The lines of a stream from a position on, compressed, for another host.
    pub fn read(&self, origin: HostId, stream: Stream, first: u64) -> io::Result<(Piece, Vec<u8>)> {
        let erased = self.erased(); // the lines must not be older
        let (lines, _) = self.lines(origin, stream, first)?;
        Ok((Piece { origin, stream, first, erased }, file::compress(&lines)))
    }

    /// Some lines of a stream, and the position after them. It is an error if there are none.
    fn lines(&self, origin: HostId, stream: Stream, first: u64) -> io::Result<(Vec<u8>, u64)> {
        let mut store = self.store.lock();
        let length = store.lengths.get(&origin).and_then(|lengths| lengths.get(&stream));
        let read = |trace_log: &file::TraceLog| trace_log.read(stream.number, first, PIECE_BYTES);
        let found = match length.is_some_and(|length| *length > first) {
            true => store.with(origin, stream.day_us, read)?,
            false => (Vec::new(), first),
        };
        if found.0.is_empty() {
            store.reload(origin, stream.day_us)?;
            return Err(io::Error::other("a trace log was deleted in the meantime"));
        }
        Ok(found)
    }

    /// Durably add what another host has read. Returns the length of the stream.
    ///
    /// **Invariant:** lines from a host that has missed an erasure are refused.
    pub fn append(&self, piece: Piece, packed: &[u8]) -> io::Result<u64> {
        self.append_after(piece, packed, |_| Ok(()))
    }

    /// The same, but `first` gets the lines before they are added.
    pub(super) fn append_after(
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
        if piece.stream.day_us < store.first_us() {
            return Err(io::Error::other("the day is no longer kept"));
        }
        first(&lines)?;
        store.append(piece.origin, piece.stream, Some(piece.first), &lines)
    }

    /// Compare a trace log with that of another host. If this one has all of it, it has its
    /// coverage as well. Returns the first day that is kept here, and the lengths.
    pub fn compare(&self, origin: HostId, other: &Holding) -> io::Result<(u64, Lengths)> {
        let mut store = self.store.lock();
        let lengths = store.lengths.get(&origin).cloned().unwrap_or_default();
        let first_us = store.first_us();
        // One from a clock that was ahead would never be replaced.
        let is_past = |known: &&Coverage| known.until_us <= wall_us() + SKEW_MAX_US;
        let known = store.manifest.coverage.get(&origin).filter(is_past).copied();
        if let Some(coverage) =
            other.coverage.filter(|other| Some(other.rank()) > known.map(Coverage::rank))
            && other.beyond(first_us, &lengths).next().is_none()
        {
            let coarse = |it: Coverage| (it.since_us, it.until_us / COVERAGE_SAVED_EVERY_US);
            if known.map(coarse) == Some(coarse(coverage)) {
                store.manifest.coverage.insert(origin, coverage);
            } else {
                store.update(|manifest| _ = manifest.coverage.insert(origin, coverage))?;
            }
        }
        Ok((first_us, lengths))
    }
}

impl Holding {
    /// The streams since a day of which `other` lacks lines, the newest first, with the positions
    /// of these.
    pub fn beyond(
        &self,
        first_us: u64,
        other: &Lengths,
    ) -> impl Iterator<Item = (Stream, std::ops::Range<u64>)> {
        let kept = self.lengths.iter().rev().filter(move |(stream, _)| stream.day_us >= first_us);
        kept.map(|(stream, length)| (*stream, other.get(stream).copied().unwrap_or(0)..*length))
            .filter(|(_, lacking)| !lacking.is_empty())
    }
}
