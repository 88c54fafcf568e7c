//! The spool's file format: segment headers and record headers.
//!
//! A segment has a 4 KiB header, followed by records. A record has a 40-byte header, *meta* (the
//! data of the spool) and *text* (a part of the message as sent by the client). Header, meta and
//! text each have a CRC-32: a damaged body does not affect the following records, and recovery can
//! skip texts.
//!
//! The checksum of a record header includes the random salt of the segment and the offset of the
//! record. A sender does not know the salt, so a message cannot contain a valid record.

use mxfleet_state::HostId;

use super::codec::Input;
use super::id::EntryId;

/// The largest chunk of a large message.
pub(super) const CHUNK_BYTES: usize = 64 * 1024;
/// Size of a segment header.
pub(super) const SEGMENT_HEADER_BYTES: u32 = 4096;
/// Size of a record header.
pub(super) const RECORD_HEADER_BYTES: u32 = 40;
/// The size of one copy of the segment header. Two copies are stored, to survive a bad sector.
const HEADER_COPY_BYTES: usize = 2048;
/// The maximum number of older segments whose valid end (`Cut`) one segment header records.
pub(super) const CUTS_MAX: usize = 200;

const SEGMENT_MAGIC: &[u8; 8] = b"mxfspool";
const VERSION: u16 = 2;
/// The bytes with which each record starts. After damage, recovery searches for them to find the
/// next record.
pub(super) const RECORD_MAGIC: &[u8; 4] = b"\x8dMR\n";
const FLAG_ENDS: u8 = 1;

/// The position and length of a record. No segment has the number 0, so the default means no record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(super) struct Location {
    pub(super) segment: u32,
    pub(super) offset: u32,
    /// The length of the whole record, including its header.
    pub(super) bytes: u32,
}

impl Location {
    pub(super) const NONE: Self = Self { segment: 0, offset: 0, bytes: 0 };

    /// Returns the location of the record with this `header` at `offset` of `segment`.
    pub(super) fn of(segment: u32, offset: u32, header: &RecordHeader) -> Self {
        Self { segment, offset, bytes: header.stored_bytes() }
    }
}

/// Marks an older segment as valid only up to `end`: a write or sync failed there, and later
/// records were not acknowledged. The mark is stored in the header of the next segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cut {
    pub(super) segment: u32,
    pub(super) end: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) segment: u32,
    pub(super) node: HostId,
    pub(super) salt: u64,
    /// The timestamp of the latest queue ID that was assigned before the segment was created.
    pub(super) id_floor: u64,
    pub(super) cuts: Vec<Cut>,
}

/// Why a segment header cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum HeaderError {
    #[error("both copies of the segment header are damaged")]
    Damaged,
    #[error("written by another version (format {0})")]
    Version(u16),
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut copy = Vec::with_capacity(HEADER_COPY_BYTES);
        copy.extend_from_slice(SEGMENT_MAGIC);
        copy.extend_from_slice(&VERSION.to_le_bytes());
        copy.extend_from_slice(&self.node.to_le_bytes());
        copy.extend_from_slice(&self.segment.to_le_bytes());
        copy.extend_from_slice(&self.salt.to_le_bytes());
        copy.extend_from_slice(&self.id_floor.to_le_bytes());
        let cuts = &self.cuts[..self.cuts.len().min(CUTS_MAX)];
        copy.extend_from_slice(&super::codec::stored_len(cuts.len()).to_le_bytes());
        for cut in cuts {
            copy.extend_from_slice(&cut.segment.to_le_bytes());
            copy.extend_from_slice(&cut.end.to_le_bytes());
        }
        copy.extend_from_slice(&crc32fast::hash(&copy).to_le_bytes());
        copy.resize(HEADER_COPY_BYTES, 0);
        copy.repeat(2)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        let (first, second) = bytes.split_at(bytes.len().min(HEADER_COPY_BYTES));
        Self::decode_copy(first).or_else(|error| Self::decode_copy(second).map_err(|_| error))
    }

    fn decode_copy(copy: &[u8]) -> Result<Self, HeaderError> {
        Self::decode_fields(copy).unwrap_or(Err(HeaderError::Damaged))
    }

    fn decode_fields(copy: &[u8]) -> Option<Result<Self, HeaderError>> {
        let mut input = Input(copy);
        if input.bytes(SEGMENT_MAGIC.len())? != SEGMENT_MAGIC {
            return None;
        }
        let version = input.u16()?;
        if version != VERSION {
            return Some(Err(HeaderError::Version(version)));
        }
        let node = input.u16()?;
        let segment = input.u32().filter(|segment| *segment != 0)?;
        let (salt, id_floor) = (input.u64()?, input.u64()?);
        let count = usize::try_from(input.u32()?).ok().filter(|count| *count <= CUTS_MAX)?;
        let mut cuts = Vec::with_capacity(count);
        for _ in 0..count {
            cuts.push(Cut { segment: input.u32()?, end: input.u32()? });
        }
        let used = copy.len() - input.0.len();
        (input.u32()? == crc32fast::hash(&copy[..used])).then_some(Ok(Self {
            segment,
            node,
            salt,
            id_floor,
            cuts,
        }))
    }
}

/// The kind of a record in a segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The record holds a small message with its envelope.
    Message = 1,
    /// The record holds a part of a large message's text, and counts only once its `Commit`
    /// follows.
    Chunk = 2,
    /// The record holds the envelope of a large message and the locations of its chunks.
    Commit = 3,
    /// The record holds the result for one recipient, or a change of the ownership or hold.
    Update = 4,
    /// The record removes an entry from the spool.
    Removal = 5,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub(super) kind: Kind,
    /// Whether this record ends its entry, which then leaves the spool.
    pub(super) ends: bool,
    pub(super) id: EntryId,
    pub(super) meta_bytes: u32,
    pub(super) text_bytes: u32,
    pub(super) meta_crc: u32,
    pub(super) text_crc: u32,
}

impl RecordHeader {
    /// Returns the size of the whole record, including this header.
    pub(super) fn record_bytes(&self) -> u64 {
        u64::from(RECORD_HEADER_BYTES) + u64::from(self.meta_bytes) + u64::from(self.text_bytes)
    }

    /// Returns [`Self::record_bytes`] of a record in a segment, whose offsets have 32 bits.
    pub(super) fn stored_bytes(&self) -> u32 {
        u32::try_from(self.record_bytes()).unwrap_or(u32::MAX)
    }

    /// Appends to `out` the header for a record at `offset` of the segment with `salt`.
    pub(super) fn encode(&self, salt: u64, offset: u32, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(RECORD_MAGIC);
        out.push(self.kind as u8);
        out.push(if self.ends { FLAG_ENDS } else { 0 });
        out.extend_from_slice(&self.id.node().to_le_bytes());
        out.extend_from_slice(&self.id.micros().to_le_bytes());
        for field in [self.meta_bytes, self.text_bytes, self.meta_crc, self.text_crc] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        let crc = header_crc(salt, offset, &out[start..]);
        out.extend_from_slice(&0_u32.to_le_bytes());
        out.extend_from_slice(&crc.to_le_bytes());
    }

    /// Decodes the header of the record at `offset`. Returns `None` if `bytes` hold no valid
    /// header.
    pub(super) fn decode(bytes: &[u8], salt: u64, offset: u32) -> Option<Self> {
        let mut input = Input(bytes);
        if input.bytes(RECORD_MAGIC.len())? != RECORD_MAGIC {
            return None;
        }
        let kind = match input.u8()? {
            1 => Kind::Message,
            2 => Kind::Chunk,
            3 => Kind::Commit,
            4 => Kind::Update,
            5 => Kind::Removal,
            _ => return None,
        };
        let ends = input.u8()? & FLAG_ENDS != 0;
        let node = input.u16()?;
        let id = EntryId::new(input.u64()?, node)?;
        let header = Self {
            kind,
            ends,
            id,
            meta_bytes: input.u32()?,
            text_bytes: input.u32()?,
            meta_crc: input.u32()?,
            text_crc: input.u32()?,
        };
        let covered = bytes.len() - input.0.len();
        let reserved = input.u32()?;
        let crc = input.u32()?;
        (reserved == 0 && crc == header_crc(salt, offset, &bytes[..covered])).then_some(header)
    }
}

fn header_crc(salt: u64, offset: u32, fields: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&salt.to_le_bytes());
    crc.update(&offset.to_le_bytes());
    crc.update(fields);
    crc.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> RecordHeader {
        RecordHeader {
            kind: Kind::Commit,
            ends: false,
            id: EntryId::new(1_780_000_000_000_000, 9).unwrap(),
            meta_bytes: 700,
            text_bytes: 0,
            meta_crc: 1,
            text_crc: 2,
        }
    }

    #[test]
    fn a_record_header_reads_back_only_at_its_place_and_with_its_salt() {
        let mut bytes = Vec::new();
        record().encode(7, 4096, &mut bytes);
        assert_eq!(bytes.len(), RECORD_HEADER_BYTES as usize);
        assert_eq!(RecordHeader::decode(&bytes, 7, 4096), Some(record()));
        assert_eq!(RecordHeader::decode(&bytes, 7, 4097), None);
        assert_eq!(RecordHeader::decode(&bytes, 8, 4096), None);
    }

    #[test]
    fn a_record_header_with_any_bit_flipped_or_any_byte_missing_is_none() {
        let mut bytes = Vec::new();
        record().encode(7, 4096, &mut bytes);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(RecordHeader::decode(&flipped, 7, 4096), None, "bit {bit}");
        }
        for size in 0..bytes.len() {
            assert_eq!(RecordHeader::decode(&bytes[..size], 7, 4096), None);
        }
    }

    #[test]
    fn a_segment_header_survives_the_loss_of_one_copy() {
        let header = SegmentHeader {
            segment: 12,
            node: 3,
            salt: 99,
            id_floor: 55,
            cuts: vec![Cut { segment: 11, end: 8192 }],
        };
        let bytes = header.encode();
        assert_eq!(bytes.len(), SEGMENT_HEADER_BYTES as usize);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x10;
            assert_eq!(SegmentHeader::decode(&damaged), Ok(header.clone()));
        }
        let mut both = bytes;
        both[30] ^= 1;
        both[30 + HEADER_COPY_BYTES] ^= 1;
        assert_eq!(SegmentHeader::decode(&both), Err(HeaderError::Damaged));
        assert_eq!(SegmentHeader::decode(&both[..20]), Err(HeaderError::Damaged));
    }
}
