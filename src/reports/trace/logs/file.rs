//! The file with the trace log of one host and day.
//!
//! The file has compressed blocks of lines and no search index, so it takes half the space of the
//! day's database and a fraction of the time to write. SQLite is used only to make changes atomic.

use std::io;
use std::path::Path;

use rusqlite::{Connection, OpenFlags, OptionalExtension as _, params};

use super::super::{day, days, lines};

/// The table of blocks. A block has the lines `first..next` of a stream, and a checksum of their
/// compressed form.
const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS block (stream INTEGER NOT NULL, \
    first INTEGER NOT NULL, next INTEGER NOT NULL, checksum INTEGER NOT NULL, \
    lines BLOB NOT NULL, UNIQUE (stream, first))";
const FIND_BLOCK: &str = "SELECT first, next, checksum, lines FROM block \
    WHERE stream = ? AND first <= ? ORDER BY first DESC LIMIT 1";
const PUT: &str = "INSERT OR REPLACE INTO block VALUES (?, ?, ?, ?, ?)";

/// Lines are added to a block until it has this size, which is the window of LZ4.
const BLOCK_BYTES: usize = 64 << 10;
/// The size of the write-ahead log in pages. Only the last block changes, so a short log is enough.
const WAL_PAGES: u64 = 128;
/// The maximum uncompressed size of lines that are compressed together. A single line is less than
/// a tenth of this size.
pub const LINES_BYTES_MAX: usize = 64 << 20;

/// Why a trace log cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum TraceLogError {
    /// The file is corrupt, or contains an invalid block or line.
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// The disk is full, or fails.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<rusqlite::Error> for TraceLogError {
    fn from(error: rusqlite::Error) -> Self {
        match day::is_corruption(&error) {
            true => Self::Damaged(error.to_string()),
            false => Self::Io(io::Error::other(error)),
        }
    }
}

impl From<serde_json::Error> for TraceLogError {
    fn from(error: serde_json::Error) -> Self {
        // The parser's message is left out, because it may quote an email address.
        Self::Damaged(format!("a line is invalid at column {}", error.column()))
    }
}

pub(super) fn compress(lines: &[u8]) -> Vec<u8> {
    lz4_flex::block::compress_prepend_size(lines)
}

/// Decompresses LZ4 data. Returns `None` if it is invalid or would exceed `LINES_BYTES_MAX`.
pub(super) fn decompress(packed: &[u8]) -> Option<Vec<u8>> {
    let (size, packed) = lz4_flex::block::uncompressed_size(packed).ok()?;
    (size <= LINES_BYTES_MAX).then(|| lz4_flex::block::decompress(packed, size).ok())?
}

/// Consecutive lines of a stream.
#[derive(Default)]
struct Block {
    first: u64,
    next: u64,
    lines: Vec<u8>,
}

/// An open file with the trace log of one host and day.
pub(super) struct TraceLog(Connection);

impl TraceLog {
    /// Opens or creates the trace log file at `path`.
    pub(super) fn open(path: &Path) -> Result<Self, TraceLogError> {
        days::create(path)?;
        let db = day::connect(path, OpenFlags::default())?;
        // Without `secure_delete`, an erased address could remain in unused parts of the file.
        db.pragma_update(None, "secure_delete", true)?;
        db.pragma_update(None, "journal_mode", "wal")?;
        db.pragma_update(None, "synchronous", "full")?;
        db.pragma_update(None, "wal_autocheckpoint", WAL_PAGES)?;
        db.pragma_update(None, "journal_size_limit", WAL_PAGES * day::PAGE_BYTES)?;
        db.pragma_update(None, "cache_size", WAL_PAGES / 4)?;
        db.execute_batch(SCHEMA)?;
        Ok(Self(db))
    }

    /// Returns the number of each stream in the file, with its length in lines.
    pub(super) fn lengths(&self) -> Result<Vec<(u64, u64)>, TraceLogError> {
        let sql = "SELECT stream, next FROM block WHERE (stream, first) IN \
                   (SELECT stream, max(first) FROM block GROUP BY stream)";
        let mut find = self.0.prepare(sql)?;
        let rows = find.query_map([], |row| row.try_into())?;
        Ok(rows.collect::<rusqlite::Result<_>>()?)
    }

    /// Durably appends lines to a stream, and returns its new length. `first` is the position of
    /// the first line, or `None` for the end of the stream. Lines that are already stored are
    /// skipped, and lines that would leave a gap are not added.
    pub(super) fn append(
        &self,
        stream: u64,
        first: Option<u64>,
        text: &[u8],
    ) -> Result<u64, TraceLogError> {
        let transaction = self.0.unchecked_transaction()?;
        let mut block = self.block(stream, i64::MAX.unsigned_abs())?.unwrap_or_default();
        let Some(known) = block.next.checked_sub(first.unwrap_or(block.next)) else {
            return Ok(block.next);
        };
        let mut new = lines::split(text).skip(usize::try_from(known).unwrap_or(usize::MAX));
        let mut line = new.next();
        while line.is_some() {
            if block.lines.len() >= BLOCK_BYTES {
                block = Block { first: block.next, next: block.next, lines: Vec::new() };
            }
            while let Some(text) = line.filter(|_| block.lines.len() < BLOCK_BYTES) {
                block.lines.extend(text);
                (block.next, line) = (block.next + 1, new.next());
            }
            self.put(stream, &block)?;
        }
        transaction.commit()?;
        Ok(block.next)
    }

    /// Returns about `bytes` bytes of lines from the position `at`, and the position after them.
    pub(super) fn read(
        &self,
        stream: u64,
        mut at: u64,
        bytes: usize,
    ) -> Result<(Vec<u8>, u64), TraceLogError> {
        let mut text = Vec::new();
        while text.len() < bytes
            && let Some(block) = self.block(stream, at)?.filter(|block| block.next > at)
        {
            let known = usize::try_from(at - block.first).unwrap_or(usize::MAX);
            lines::split(&block.lines).skip(known).for_each(|line| text.extend(line));
            at = block.next;
        }
        Ok((text, at))
    }

    /// Passes the lines of each block to `change`, which may return the same number of lines to
    /// replace them.
    pub(super) fn rewrite(
        &self,
        mut change: impl FnMut(&[u8]) -> serde_json::Result<Option<Vec<u8>>>,
    ) -> Result<(), TraceLogError> {
        let transaction = self.0.unchecked_transaction()?;
        for (stream, _) in self.lengths()? {
            let mut at = 0;
            while let Some(block) = self.block(stream, at)?.filter(|block| block.next > at) {
                at = block.next;
                if let Some(lines) = change(&block.lines)? {
                    self.put(stream, &Block { lines, ..block })?;
                }
            }
        }
        transaction.commit()?;
        // The write-ahead log is truncated, because it may still contain the old lines.
        Ok(self.0.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(()))?)
    }

    /// Returns the last block of `stream` that begins at or before the position `at`.
    fn block(&self, stream: u64, at: u64) -> Result<Option<Block>, TraceLogError> {
        let found =
            self.0.prepare_cached(FIND_BLOCK)?.query_row([stream, at], |row| row.try_into());
        let found: Option<(u64, u64, u32, Vec<u8>)> = found.optional()?;
        let Some((first, next, checksum, packed)) = found else { return Ok(None) };
        let lines = (crc32fast::hash(&packed) == checksum).then(|| decompress(&packed)).flatten();
        let lines = lines.ok_or_else(|| TraceLogError::Damaged("wrong checksum".to_owned()))?;
        Ok(Some(Block { first, next, lines }))
    }

    fn put(&self, stream: u64, block: &Block) -> rusqlite::Result<()> {
        let packed = compress(&block.lines);
        let row = params![stream, block.first, block.next, crc32fast::hash(&packed), packed];
        self.0.prepare_cached(PUT)?.execute(row).map(drop)
    }
}
