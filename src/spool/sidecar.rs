//! The sidecar, or index file, of a sealed segment: its records without texts and envelopes, for
//! fast recovery. A sidecar that is missing, damaged or of another version is rebuilt from the
//! segment.

use super::codec::Input;
use super::item::Item;

const MAGIC: &[u8; 8] = b"mxfindex";
const VERSION: u16 = 4;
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
}

impl Sidecar {
    /// Creates an empty sidecar for a segment.
    pub(super) fn new(segment: u32, salt: u64, end: u32) -> Self {
        Self { segment, salt, end, id_max: 0, items: Vec::new() }
    }

    pub(super) fn push(&mut self, item: &Item) {
        item.encode(&mut self.items);
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.items.len() + 64);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&self.segment.to_le_bytes());
        out.extend_from_slice(&self.salt.to_le_bytes());
        out.extend_from_slice(&self.end.to_le_bytes());
        out.extend_from_slice(&self.id_max.to_le_bytes());
        out.extend_from_slice(&self.items);
        out.extend_from_slice(&crc32fast::hash(&out).to_le_bytes());
        out
    }

    /// Decodes a sidecar file. Returns `None` if it is damaged or has another format version.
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
        let items = bytes.split_off(bytes.len() - input.0.len());
        Some(Self { segment, salt, end, id_max, items })
    }

    /// Decodes the item at `*position`, and advances `position` to the next one. Items are in the
    /// order of their records.
    pub(super) fn item_at(&self, position: &mut usize) -> Option<Item> {
        let rest = self.items.get(*position..)?;
        let mut input = Input(rest);
        let item = Item::decode(&mut input)?;
        *position += rest.len() - input.0.len();
        Some(item)
    }
}
