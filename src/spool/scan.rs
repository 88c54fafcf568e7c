//! Reads the records of a segment that may be damaged.
//!
//! **Invariant:** no input causes a panic, memory is bounded by the metadata of one record, and
//! time is linear in the segment's length. Message text is never mistaken for a record.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use super::format::{RECORD_HEADER_BYTES, RECORD_MAGIC, RecordHeader, SEGMENT_HEADER_BYTES};
use super::fs::SpoolFile;

/// The minimum size of a read while text is verified or searched.
const WINDOW_BYTES: usize = 256 * 1024;
/// The minimum size of a read at the start of a record, whose text may not be needed.
const RECORD_WINDOW_BYTES: usize = 8 * 1024;

/// Bytes that can be read at any offset: a segment file, or a slice of memory.
pub(super) trait ReadAt {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
}

impl ReadAt for Arc<dyn SpoolFile> {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.as_ref().read_at(offset, buffer)
    }
}

impl ReadAt for &[u8] {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let rest = usize::try_from(offset).ok().and_then(|start| self.get(start..)).unwrap_or(&[]);
        let size = rest.len().min(buffer.len());
        buffer[..size].copy_from_slice(&rest[..size]);
        Ok(size)
    }
}

/// How much of each record a scan verifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScanDepth {
    /// The scan verifies the checksums of the header and the metadata.
    Meta,
    /// The scan verifies the checksums of the header, the metadata and the text.
    Text,
}

/// What a scan finds next in a segment: a valid record or damage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ScannedPart {
    /// The scan found a valid record at offset `at`.
    Record { at: u32, header: RecordHeader, meta: Vec<u8> },
    /// The scan found damaged bytes that are followed by a valid record.
    Bad(Damage),
}

/// A damaged part of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Damage {
    pub(super) at: u32,
    pub(super) size: u32,
    /// The header of the damaged record, if the header itself is valid.
    pub(super) header: Option<RecordHeader>,
}

/// What follows the last valid record of a segment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct SegmentTail {
    /// The offset at which the last valid record ends.
    pub(super) end: u32,
    /// Records with a valid header and a damaged body. At the end of a segment they come from an
    /// unfinished write.
    pub(super) unfinished: Vec<Damage>,
    /// Whether nonzero bytes follow the last recognizable record.
    pub(super) garbage: bool,
}

impl SegmentTail {
    /// Returns whether the segment ends with an unfinished write.
    pub(super) fn is_torn(&self) -> bool {
        self.garbage || !self.unfinished.is_empty()
    }
}

/// Iterates over the records of one segment.
pub(super) struct Scan<R> {
    window: Window<R>,
    salt: u64,
    depth: ScanDepth,
    offset: u64,
    end: u64,
    /// The damaged parts since the last valid record, which count as an unfinished write unless a
    /// valid record follows.
    doubtful: VecDeque<Damage>,
    ready: VecDeque<ScannedPart>,
    tail: SegmentTail,
}

impl<R: ReadAt> Scan<R> {
    /// Creates a scan of the segment with `salt`, up to the offset `end`.
    pub(super) fn new(source: R, salt: u64, end: u64, depth: ScanDepth) -> Self {
        Self {
            window: Window { source, start: 0, data: Vec::new(), filled: 0 },
            salt,
            depth,
            offset: u64::from(SEGMENT_HEADER_BYTES),
            // Offsets are 32 bits wide; nothing beyond was ever written.
            end: end.min(u64::from(u32::MAX)),
            doubtful: VecDeque::new(),
            ready: VecDeque::new(),
            tail: SegmentTail { end: SEGMENT_HEADER_BYTES, ..SegmentTail::default() },
        }
    }

    /// Returns the next record or damaged part, or `None` at the end, when [`Scan::tail`] is known.
    pub(super) fn next(&mut self) -> io::Result<Option<ScannedPart>> {
        loop {
            if let Some(found) = self.ready.pop_front() {
                return Ok(Some(found));
            }
            let Some((at, header)) = self.header_here()? else {
                match self.next_header()? {
                    Some(offset) => {
                        let size = to_u32(offset - self.offset);
                        let bad = Damage { at: to_u32(self.offset), size, header: None };
                        self.doubtful.push_back(bad);
                        self.offset = offset;
                        continue;
                    }
                    None => return self.finish(),
                }
            };
            let meta = self.verified_meta(&header)?;
            self.offset += header.record_bytes();
            match meta {
                Some(meta) => {
                    self.tail.end = to_u32(self.offset);
                    self.ready.extend(self.doubtful.drain(..).map(ScannedPart::Bad));
                    self.ready.push_back(ScannedPart::Record { at, header, meta });
                }
                None => self.doubtful.push_back(Damage {
                    at,
                    size: to_u32(header.record_bytes()),
                    header: Some(header),
                }),
            }
        }
    }

    /// Returns what follows the last valid record. The result is complete once [`Scan::next`] has
    /// returned `None`.
    pub(super) fn tail(&self) -> &SegmentTail {
        &self.tail
    }

    /// Returns the record header at the current offset, if it is valid and the record fits into the
    /// segment.
    fn header_here(&mut self) -> io::Result<Option<(u32, RecordHeader)>> {
        let at = to_u32(self.offset);
        let room = self.end.saturating_sub(self.offset);
        let bytes = self.window.get(self.offset, RECORD_HEADER_BYTES as usize)?;
        let header = RecordHeader::decode(bytes, self.salt, at);
        Ok(header.filter(|header| header.record_bytes() <= room).map(|header| (at, header)))
    }

    /// Returns the metadata of the current record, or `None` if a checksum is wrong.
    fn verified_meta(&mut self, header: &RecordHeader) -> io::Result<Option<Vec<u8>>> {
        let start = self.offset + u64::from(RECORD_HEADER_BYTES);
        let size = header.meta_bytes as usize;
        let meta = self.window.get(start, size)?;
        if meta.len() < size || crc32fast::hash(meta) != header.meta_crc {
            return Ok(None);
        }
        let meta = meta.to_vec();
        if self.depth == ScanDepth::Text {
            let mut crc = crc32fast::Hasher::new();
            let (mut at, mut left) = (start + size as u64, header.text_bytes as usize);
            while left > 0 {
                let piece = self.window.piece_at(at)?;
                let piece = &piece[..left.min(piece.len())];
                if piece.is_empty() {
                    return Ok(None);
                }
                crc.update(piece);
                at += piece.len() as u64;
                left -= piece.len();
            }
            if crc.finalize() != header.text_crc {
                return Ok(None);
            }
        }
        Ok(Some(meta))
    }

    /// Searches for the next valid record header after the current offset, and returns its offset.
    fn next_header(&mut self) -> io::Result<Option<u64>> {
        let mut offset = self.offset + 1;
        while offset < self.end {
            let piece = self.window.piece_at(offset)?;
            if piece.len() < RECORD_MAGIC.len() {
                break;
            }
            let Some(index) = memchr::memmem::find(piece, RECORD_MAGIC) else {
                // The magic bytes may continue in the next piece.
                offset += (piece.len() - RECORD_MAGIC.len() + 1) as u64;
                continue;
            };
            let before = std::mem::replace(&mut self.offset, offset + index as u64);
            let header = self.header_here()?;
            let here = std::mem::replace(&mut self.offset, before);
            if header.is_some() {
                return Ok(Some(here));
            }
            offset = here + 1;
        }
        Ok(None)
    }

    fn finish(&mut self) -> io::Result<Option<ScannedPart>> {
        self.tail.unfinished.extend(self.doubtful.drain(..));
        let mut offset = self.offset;
        while offset < self.end && !self.tail.garbage {
            let piece = self.window.piece_at(offset)?;
            let left = usize::try_from(self.end - offset).unwrap_or(usize::MAX);
            let piece = &piece[..left.min(piece.len())];
            if piece.is_empty() {
                break;
            }
            self.tail.garbage = !is_zero(piece);
            offset += piece.len() as u64;
        }
        // Moving to the end makes later calls to `next` return at once.
        self.offset = self.end;
        Ok(None)
    }
}

/// Returns whether all bytes are zero. Each byte is compared with the next one, which uses the fast
/// comparison of slices: a new segment has many megabytes of zeros.
fn is_zero(bytes: &[u8]) -> bool {
    bytes.first().is_none_or(|first| *first == 0 && bytes[1..] == bytes[..bytes.len() - 1])
}

/// Converts an offset or record length to 32 bits, which suffice because a scan ends below 4 GiB.
fn to_u32(offset: u64) -> u32 {
    u32::try_from(offset).unwrap_or(u32::MAX)
}

/// A read buffer that holds one contiguous range of a segment.
struct Window<R> {
    source: R,
    start: u64,
    data: Vec<u8>,
    /// The number of bytes in `data` that were read.
    filled: usize,
}

impl<R: ReadAt> Window<R> {
    /// Returns `size` bytes at `offset`, or fewer at the end of the source.
    fn get(&mut self, offset: u64, size: usize) -> io::Result<&[u8]> {
        let rest = self.fill_from(offset, size, RECORD_WINDOW_BYTES)?;
        Ok(&rest[..size.min(rest.len())])
    }

    /// Returns the buffered bytes from `offset` on: at least enough for a record header, except at
    /// the end of the source.
    fn piece_at(&mut self, offset: u64) -> io::Result<&[u8]> {
        self.fill_from(offset, RECORD_HEADER_BYTES as usize, WINDOW_BYTES)
    }

    /// Returns all buffered bytes from `offset` on, after refilling the buffer if it has fewer than
    /// `size`.
    fn fill_from(&mut self, offset: u64, size: usize, read_min: usize) -> io::Result<&[u8]> {
        let skip = offset.checked_sub(self.start).and_then(|skip| usize::try_from(skip).ok());
        let skip =
            skip.filter(|skip| skip.checked_add(size).is_some_and(|needed| needed <= self.filled));
        if skip.is_none() {
            let wanted = size.max(read_min);
            if self.data.len() < wanted {
                self.data = vec![0; wanted];
            }
            self.filled = 0; // also if the read fails
            self.filled = self.source.read_at(offset, &mut self.data[..wanted])?;
            self.start = offset;
        }
        Ok(&self.data[skip.unwrap_or(0)..self.filled])
    }
}
