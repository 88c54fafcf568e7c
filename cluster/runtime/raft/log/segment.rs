//! One file of the log: a sequence of records in space that was allocated ahead of time.
//!
//! ```text
//! length u32 | crc-32 u32 | kind u8 | number u64 | value
//! ```
//!
//! Numbers are big-endian; the length is that of the value. Each checksum continues the previous
//! one, and the first starts from the file's number. So records from before a file was reused are
//! never read, nor those after a record that a crash left incomplete.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::disk::MetaKey;

/// The size of a segment file. A log has at least two: the current segment and the next.
const SEGMENT_BYTES: usize = 4 << 20;
/// The free disk space below which no segment is created, so that other files can still be written.
const FREE_BYTES_MIN: u64 = 2 * SEGMENT_BYTES as u64;
const HEADER_BYTES: usize = 17;
const EXTENSION: &str = "log";
/// One page of zeros, for filling new segments. Linux caches a file in folios of the size of its
/// writes, so after larger writes each small append would dirty a large folio.
static ZEROS: [u8; 4096] = [0; 4096];

/// One change of the Raft log, as it is stored in a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LogRecord<'a> {
    /// The record stores the entry with this index, replacing any earlier entry with that index.
    Entry(u64, &'a [u8]),
    /// The entry with this index and all later entries are removed.
    Truncate(u64),
    /// The record sets a metadata value, such as the vote.
    Meta(MetaKey, &'a [u8]),
    /// The log continues in the next file.
    Next,
}

impl<'a> LogRecord<'a> {
    fn fields(&self) -> (u8, u64, &'a [u8]) {
        match *self {
            Self::Entry(index, value) => (1, index, value),
            Self::Truncate(from) => (2, from, &[]),
            Self::Meta(key, value) => (3, key.number(), value),
            Self::Next => (4, 0, &[]),
        }
    }

    pub(super) fn value(&self) -> &'a [u8] {
        self.fields().2
    }

    fn from_fields(kind: u8, number: u64, value: &'a [u8]) -> Option<Self> {
        match kind {
            1 => Some(Self::Entry(number, value)),
            2 => Some(Self::Truncate(number)),
            3 => MetaKey::from_number(number).map(|key| Self::Meta(key, value)),
            4 => Some(Self::Next),
            _ => None,
        }
    }

    /// Parses the first record in `bytes`, and returns it with its size and checksum if it is
    /// intact. `before` is the previous checksum.
    fn read(bytes: &'a [u8], before: u32) -> Option<(Self, usize, u32)> {
        let length = u32::from_be_bytes(*bytes.first_chunk()?);
        let checksum = u32::from_be_bytes(*bytes.get(4..)?.first_chunk()?);
        let end = HEADER_BYTES.checked_add(usize::try_from(length).ok()?)?;
        let body = bytes.get(8..end)?;
        if checksum_of(before, length, body) != checksum {
            return None;
        }
        let number = u64::from_be_bytes(*body.get(1..)?.first_chunk()?);
        let record = Self::from_fields(*body.first()?, number, bytes.get(HEADER_BYTES..end)?)?;
        Some((record, end, checksum))
    }

    /// Appends the encoded record to `out`, and returns its checksum, which continues the checksum
    /// `before`.
    fn write_to(&self, out: &mut Vec<u8>, before: u32) -> io::Result<u32> {
        let (kind, number, value) = self.fields();
        let length = u32::try_from(value.len()).map_err(io::Error::other)?;
        let start = out.len();
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&[0; 4]);
        out.push(kind);
        out.extend_from_slice(&number.to_be_bytes());
        out.extend_from_slice(value);
        let checksum = checksum_of(before, length, out.get(start + 8..).unwrap_or_default());
        if let Some(place) = out.get_mut(start + 4..start + 8) {
            place.copy_from_slice(&checksum.to_be_bytes());
        }
        Ok(checksum)
    }
}

fn checksum_of(before: u32, length: u32, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(before);
    hasher.update(&length.to_be_bytes());
    hasher.update(body);
    hasher.finalize()
}

/// Returns the value from which the chain of checksums starts in segment `number`.
fn checksum_seed(number: u64) -> u32 {
    crc32fast::hash(&number.to_be_bytes())
}

fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016x}.{EXTENSION}"))
}

/// An open file of the log.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) file: Arc<File>,
    path: PathBuf,
    /// The byte offset at which the next record is written.
    end: usize,
    /// The checksum of the last record.
    checksum: u32,
    /// The highest index of any entry in this segment.
    pub(super) last_index: Option<u64>,
}

impl Segment {
    /// Creates a segment file, preallocates all its space, and makes it durable.
    pub(super) fn create(dir: &Path, number: u64) -> io::Result<Self> {
        let path = path(dir, number);
        let space = rustix::fs::statvfs(dir)?;
        if space.f_bavail.saturating_mul(space.f_frsize) < FREE_BYTES_MIN {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let allocate = || {
            let mut options = File::options();
            options.read(true).write(true).create(true).truncate(true).mode(0o600);
            let file = options.open(&path)?;
            for at in (0..SEGMENT_BYTES).step_by(ZEROS.len()) {
                file.write_all_at(&ZEROS, at as u64)?;
            }
            file.sync_all()?;
            File::open(dir)?.sync_all()?;
            Ok(file)
        };
        match allocate() {
            Ok(file) => Ok(Self::empty(number, path, file)),
            Err(error) => {
                // Deleting the incomplete file frees its space. If that fails, the next start
                // removes it.
                let _ = fs::remove_file(&path);
                Err(error)
            }
        }
    }

    fn empty(number: u64, path: PathBuf, file: File) -> Self {
        let (file, checksum) = (Arc::new(file), checksum_seed(number));
        Self { number, file, path, end: 0, checksum, last_index: None }
    }

    /// Renames this file to segment `number`, so that new records reuse its space.
    pub(super) fn reuse(self, dir: &Path, number: u64) -> io::Result<Self> {
        let path = path(dir, number);
        fs::rename(&self.path, &path)?;
        File::open(dir)?.sync_all()?;
        Ok(Self { number, path, end: 0, checksum: checksum_seed(number), last_index: None, ..self })
    }

    /// Deletes the segment's file.
    pub(super) fn remove(self) -> io::Result<()> {
        fs::remove_file(&self.path)
    }

    /// Returns the numbers and paths of the segments in `dir`, in ascending order.
    pub(super) fn list(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == EXTENSION)
                && let Some(stem) = path.file_stem().and_then(|stem| stem.to_str())
                && let Ok(number) = u64::from_str_radix(stem, 16)
            {
                files.push((number, path));
            }
        }
        files.sort();
        Ok(files)
    }

    /// Opens a segment and passes each record to `read`, with the offset of its value. Returns the
    /// segment, and whether the log continues in the next segment.
    pub(super) fn open(
        number: u64,
        path: PathBuf,
        mut read: impl FnMut(&Arc<File>, usize, &LogRecord<'_>),
    ) -> io::Result<(Self, bool)> {
        let bytes = fs::read(&path)?;
        let file = File::options().read(true).write(true).open(&path)?;
        let mut this = Self::empty(number, path, file);
        while let Some((record, size, checksum)) =
            bytes.get(this.end..).and_then(|rest| LogRecord::read(rest, this.checksum))
        {
            read(&this.file, this.end + HEADER_BYTES, &record);
            this.advance(&record, size, checksum);
            if record == LogRecord::Next {
                return Ok((this, true));
            }
        }
        Ok((this, false))
    }

    fn advance(&mut self, record: &LogRecord<'_>, size: usize, checksum: u32) {
        self.end += size;
        self.checksum = checksum;
        if let LogRecord::Entry(index, _) = record {
            self.last_index = self.last_index.max(Some(*index));
        }
    }

    /// Returns whether the file has the full size of a segment.
    pub(super) fn is_allocated(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.len() >= SEGMENT_BYTES as u64)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.end == 0
    }

    /// Returns whether `records` records with `value_bytes` of values in total still fit, along
    /// with the end record.
    pub(super) fn has_room(&self, records: usize, value_bytes: usize) -> bool {
        self.end + value_bytes + (records + 1) * HEADER_BYTES <= SEGMENT_BYTES
    }

    /// Appends records, which must fit, and returns the offset of the last record's value. After a
    /// failure, the next write starts at the same offset.
    pub(super) fn write(&mut self, records: &[LogRecord<'_>]) -> io::Result<usize> {
        let mut bytes = Vec::new();
        let (mut checksum, mut last) = (self.checksum, 0);
        let mut written = Vec::new();
        for record in records {
            last = bytes.len();
            checksum = record.write_to(&mut bytes, checksum)?;
            written.push((bytes.len() - last, checksum));
        }
        self.file.write_all_at(&bytes, self.end as u64)?;
        let place = self.end + last + HEADER_BYTES;
        for (record, (size, checksum)) in records.iter().zip(written) {
            self.advance(record, size, checksum);
        }
        Ok(place)
    }
}
