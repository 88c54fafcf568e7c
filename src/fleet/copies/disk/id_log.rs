//! An append-only file of queue IDs: 16 bytes each, with a checksum.
//!
//! Each entry is valid by itself, so damage affects no other. The checksum includes the ID of the
//! host that wrote it, so the entries of another host are invalid.

use std::io;
use std::sync::Arc;

use mxfleet_cluster::HostId;
use mxfleet_spool::{EntryId, SpoolFile};

use super::folder::Folder;

/// The size of an entry: time, host of the queue ID, host that wrote it, and CRC-32.
pub(crate) const BYTES: usize = 16;

/// A file that is open for writing. All calls block.
pub(crate) struct IdLog {
    file: Arc<dyn SpoolFile>,
    /// The ID of this host.
    writer: HostId,
    /// The end of its entries.
    bytes: u64,
}

/// What a file had when it was opened.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) ids: Vec<EntryId>,
    /// The number of entries that another host wrote.
    pub(crate) foreign: u64,
    pub(crate) damaged: u64,
}

impl IdLog {
    /// Open a file, or create it.
    pub(crate) fn open(dir: &Folder, name: &str, writer: HostId) -> io::Result<(Self, Contents)> {
        let (file, mut contents, mut bytes) = (dir.open(name)?, Contents::default(), 0);
        for (count, entry) in (1..).zip(dir.read(name)?.as_chunks().0) {
            match decode(entry, writer) {
                IdSlot::Valid(id) => contents.ids.push(id),
                IdSlot::Unused => continue,
                IdSlot::Foreign => contents.foreign += 1,
                IdSlot::Damaged => contents.damaged += 1,
            }
            bytes = count * BYTES as u64;
        }
        Ok((Self { file, writer, bytes }, contents))
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Reserve space, so that entries can be written on a full disk.
    pub(crate) fn reserve(&self, bytes: u64) {
        let _ = self.file.preallocate(bytes); // some file systems cannot
    }

    /// Write entries to the page cache, where they survive the process.
    pub(crate) fn append(&mut self, ids: &[EntryId]) -> io::Result<()> {
        let entries: Vec<u8> = ids.iter().flat_map(|id| encode(*id, self.writer)).collect();
        self.file.write_at(self.bytes, &entries)?;
        self.bytes += entries.len() as u64;
        Ok(())
    }

    /// Write entries to stable storage. After an error, the next ones take their place.
    pub(crate) fn append_synced(&mut self, ids: &[EntryId]) -> io::Result<()> {
        let start = self.bytes;
        self.append(ids)?;
        self.file.sync_data().inspect_err(|_| self.bytes = start)
    }

    /// Erase all entries, and keep their space.
    pub(crate) fn clear(&mut self) -> io::Result<()> {
        let bytes = usize::try_from(std::mem::take(&mut self.bytes)).map_err(io::Error::other)?;
        self.file.write_at(0, &vec![0; bytes])
    }
}

/// The valid IDs in the content of a file that are wanted. Only their checksums are computed.
pub(crate) fn search(
    file: &[u8],
    writer: HostId,
    is_wanted: impl Fn(EntryId) -> bool,
) -> Vec<EntryId> {
    let wanted = |entry| peek(entry).filter(|id| is_wanted(*id) && encode(*id, writer) == *entry);
    file.as_chunks().0.iter().filter_map(wanted).collect()
}

/// An entry that was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IdSlot {
    Valid(EntryId),
    /// Zeros: the space is reserved, or a power loss has interrupted the write.
    Unused,
    /// Another host wrote it, for example one that had this disk before.
    Foreign,
    Damaged,
}

/// The entry of a queue ID. `writer`: the ID of this host.
fn encode(id: EntryId, writer: HostId) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    bytes[..8].copy_from_slice(&id.micros().to_le_bytes());
    bytes[8..10].copy_from_slice(&id.node().to_le_bytes());
    bytes[10..12].copy_from_slice(&writer.to_le_bytes());
    let checksum = crc32fast::hash(&bytes[..12]);
    bytes[12..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

/// The queue ID that an entry names, which may be invalid.
fn peek(bytes: &[u8; BYTES]) -> Option<EntryId> {
    EntryId::new(
        u64::from_le_bytes(*bytes.first_chunk()?),
        u16::from_le_bytes([bytes[8], bytes[9]]),
    )
}

/// Check an entry that the host `writer` should have written.
fn decode(bytes: &[u8; BYTES], writer: HostId) -> IdSlot {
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
