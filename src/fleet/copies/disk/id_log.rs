//! An append-only file of queue IDs. Each entry has its own checksum, so damage affects no other.

use std::io;
use std::sync::Arc;

use mxfleet_spool::{EntryId, SpoolFile};

use super::folder::Folder;

/// The size of an entry: time, host, two bytes of padding, and CRC-32.
pub(crate) const ENTRY_BYTES: usize = 16;

/// An append-only file of queue IDs that is open for writing. All methods block.
pub(crate) struct IdLog {
    file: Arc<dyn SpoolFile>,
    /// The offset in the file at which the next entry is written.
    pub(crate) bytes: u64,
}

impl IdLog {
    /// Opens or creates a file, and returns it with its valid IDs and the number of damaged
    /// entries.
    pub(crate) fn open(dir: &Folder, name: &str) -> io::Result<(Self, Vec<EntryId>, u64)> {
        let (file, content) = (dir.open(name)?, dir.read(name)?);
        let (entries, ids) = (content.as_chunks::<ENTRY_BYTES>().0, search(&content, |_| true));
        // An entry of zeros does not count as damaged, because that is what a power loss leaves of
        // a write.
        let damaged =
            entries.iter().filter(|entry| **entry != [0; ENTRY_BYTES]).count() - ids.len();
        Ok((Self { file, bytes: (entries.len() * ENTRY_BYTES) as u64 }, ids, damaged as u64))
    }

    /// Appends `ids` and syncs the file. After an error, the next call overwrites these entries.
    pub(crate) fn append(&mut self, ids: &[EntryId]) -> io::Result<()> {
        let entries: Vec<u8> = ids.iter().flat_map(|id| encode(*id)).collect();
        self.file.write_at(self.bytes, &[&entries])?;
        self.file.sync_data()?;
        self.bytes += entries.len() as u64;
        Ok(())
    }
}

/// Returns the valid IDs in the content of a file that `is_wanted` accepts. Checksums are computed
/// only for the wanted IDs.
pub(crate) fn search(file: &[u8], is_wanted: impl Fn(EntryId) -> bool) -> Vec<EntryId> {
    let wanted =
        |entry| decode_unchecked(entry).filter(|id| is_wanted(*id) && encode(*id) == *entry);
    file.as_chunks().0.iter().filter_map(wanted).collect()
}

fn encode(id: EntryId) -> [u8; ENTRY_BYTES] {
    let mut bytes = [0; ENTRY_BYTES];
    bytes[..8].copy_from_slice(&id.micros().to_le_bytes());
    bytes[8..10].copy_from_slice(&id.node().to_le_bytes());
    let checksum = crc32fast::hash(&bytes[..12]);
    bytes[12..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Returns the queue ID in an entry, without verifying the checksum.
fn decode_unchecked(bytes: &[u8; ENTRY_BYTES]) -> Option<EntryId> {
    EntryId::new(
        u64::from_le_bytes(*bytes.first_chunk()?),
        u16::from_le_bytes([bytes[8], bytes[9]]),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_invalid_if_any_bit_differs() {
        let id = EntryId::new(1_780_000_000_000_000, 3).unwrap();
        assert_eq!(search(&[[0; ENTRY_BYTES], encode(id)].concat(), |_| true), [id]);
        for bit in 0..8 * ENTRY_BYTES {
            let mut bytes = encode(id);
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(search(&bytes, |_| true), [], "bit {bit}");
        }
    }
}
