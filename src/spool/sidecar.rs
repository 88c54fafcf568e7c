//! The sidecar, or index file, of a sealed segment: its records without texts and envelopes, for
//! fast recovery. A missing, damaged or incomplete sidecar is rebuilt from the segment.
//!
//! The file has a header, the items, [`LENGTHS_MARK`], the length of each item's record, the number
//! of those lengths, and a checksum.

use super::codec::{Input, stored_len};
use super::item::Item;

const MAGIC: &[u8; 8] = b"mxfindex";
const VERSION: u16 = 3;
/// Ends the items, because no item begins like this. A release that does not know the lengths
/// stops reading here, so it need not scan the whole spool after a rollback.
const LENGTHS_MARK: &[u8; 8] = b"\xfflengths";
const CRC_BYTES: usize = 4;

/// The content of a segment's index file, with its items still encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Sidecar {
    pub(super) segment: u32,
    /// The segment's random salt, which shows that the sidecar belongs to that file.
    pub(super) salt: u64,
    /// The end of the segment's last valid record.
    pub(super) end: u32,
    /// The timestamp of the latest queue ID in the segment.
    pub(super) id_max: u64,
    items: Vec<u8>,
    /// The length of each item's record.
    lengths: Vec<u32>,
}

/// The place of an item in a sidecar. The default is the first item.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Position {
    index: usize,
    offset: usize,
}

impl Sidecar {
    /// Creates an empty sidecar for a segment.
    pub(super) fn new(segment: u32, salt: u64, end: u32) -> Self {
        Self { segment, salt, end, id_max: 0, items: Vec::new(), lengths: Vec::new() }
    }

    pub(super) fn push(&mut self, item: &Item) {
        item.encode(&mut self.items);
        self.lengths.push(item.bytes);
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.items.len() + size_of_val(&self.lengths[..]) + 64);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&self.segment.to_le_bytes());
        out.extend_from_slice(&self.salt.to_le_bytes());
        out.extend_from_slice(&self.end.to_le_bytes());
        out.extend_from_slice(&self.id_max.to_le_bytes());
        out.extend_from_slice(&self.items);
        out.extend_from_slice(LENGTHS_MARK);
        out.extend(self.lengths.iter().flat_map(|length| length.to_le_bytes()));
        out.extend_from_slice(&stored_len(self.lengths.len()).to_le_bytes());
        out.extend_from_slice(&crc32fast::hash(&out).to_le_bytes());
        out
    }

    /// Decodes a sidecar file. Returns `None` if it is damaged, has another format version, or
    /// lacks the lengths.
    pub(super) fn decode(mut bytes: Vec<u8>) -> Option<Self> {
        let body = bytes.len().checked_sub(CRC_BYTES)?;
        let crc = Input(&bytes[body..]).u32()?;
        bytes.truncate(body);
        if crc != crc32fast::hash(&bytes) {
            return None;
        }
        let mut input = Input(&bytes);
        if input.bytes(MAGIC.len())? != MAGIC || input.u16()? != VERSION {
            return None;
        }
        let (segment, salt, end) = (input.u32()?, input.u64()?, input.u32()?);
        let id_max = input.u64()?;
        let (items, lengths) = split_lengths(input.0)?;
        Some(Self { segment, salt, end, id_max, items: items.to_vec(), lengths })
    }

    /// Decodes the item at `*position`, and advances `position` to the next one. Items are in the
    /// order of their records.
    pub(super) fn item_at(&self, position: &mut Position) -> Option<Item> {
        let rest = self.items.get(position.offset..)?;
        let mut input = Input(rest);
        let item = Item::decode(&mut input, *self.lengths.get(position.index)?)?;
        position.index += 1;
        position.offset += rest.len() - input.0.len();
        Some(item)
    }
}

/// Splits the part of a sidecar between its header and its checksum into the encoded items and the
/// lengths of their records.
fn split_lengths(body: &[u8]) -> Option<(&[u8], Vec<u32>)> {
    let (rest, count) = body.split_last_chunk()?;
    let count = usize::try_from(u32::from_le_bytes(*count)).ok()?;
    let start = rest.len().checked_sub(count.checked_mul(size_of::<u32>())?)?;
    let (items, lengths) = rest.split_at(start);
    let lengths = lengths.as_chunks().0.iter().copied().map(u32::from_le_bytes);
    Some((items.strip_suffix(LENGTHS_MARK)?, lengths.collect()))
}
