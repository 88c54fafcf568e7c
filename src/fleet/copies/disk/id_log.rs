//! Queue IDs in files: 16 bytes each, with a checksum. Pure.
//!
//! Each entry is valid by itself, so damage affects no other. The checksum includes the ID of the
//! host that wrote it, so the entries of another host are invalid.

use mxfleet_cluster::HostId;
use mxfleet_spool::EntryId;

/// The size of an entry: time, host of the queue ID, host that wrote it, and CRC-32.
pub(crate) const BYTES: usize = 16;

/// An entry that was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IdSlot {
    Valid(EntryId),
    /// Zeros: the space is reserved, or a power loss has interrupted the write.
    Unused,
    /// Another host wrote it, for example one that had this disk before.
    Foreign,
    Damaged,
}

/// The entry of a queue ID. `writer`: the ID of this host.
pub(crate) fn encode(id: EntryId, writer: HostId) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    bytes[..8].copy_from_slice(&id.micros().to_le_bytes());
    bytes[8..10].copy_from_slice(&id.node().to_le_bytes());
    bytes[10..12].copy_from_slice(&writer.to_le_bytes());
    let checksum = crc32fast::hash(&bytes[..12]);
    bytes[12..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

/// The queue ID that an entry names, which may be invalid.
pub(crate) fn peek(bytes: &[u8; BYTES]) -> Option<EntryId> {
    EntryId::new(
        u64::from_le_bytes(*bytes.first_chunk()?),
        u16::from_le_bytes([bytes[8], bytes[9]]),
    )
}

/// Check an entry that the host `writer` should have written.
pub(crate) fn decode(bytes: &[u8; BYTES], writer: HostId) -> IdSlot {
    match peek(bytes) {
        _ if *bytes == [0; BYTES] => IdSlot::Unused,
        Some(id) if encode(id, writer) == *bytes => IdSlot::Valid(id),
        Some(id) if encode(id, u16::from_le_bytes([bytes[10], bytes[11]])) == *bytes => {
            IdSlot::Foreign
        }
        Some(_) | None => IdSlot::Damaged,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_invalid_if_any_bit_differs_or_another_host_wrote_it() {
        let id = EntryId::new(1_780_000_000_000_000, 3).unwrap();
        assert_eq!(decode(&encode(id, 2), 2), IdSlot::Valid(id));
        assert_eq!(decode(&encode(id, 2), 1), IdSlot::Foreign);
        assert_eq!(decode(&[0; BYTES], 2), IdSlot::Unused);
        for bit in 0..8 * BYTES {
            let mut bytes = encode(id, 2);
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bytes, 2), IdSlot::Damaged, "bit {bit}");
        }
    }
}
