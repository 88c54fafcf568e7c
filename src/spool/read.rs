//! Reads records by their position and verifies all checksums.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use mxfleet_base::smtp::Enhanced;

use super::EntryId;
use super::RecipientOutcome;
use super::entry::{IndexEntry, RecipientSlot};
use super::format::{Kind, Location, RECORD_HEADER_BYTES, RecordHeader};
use super::fs::SpoolFile;
use super::record::{self, ChunkLocation, EntryMeta};
use super::shared::Shared;
use super::state::StatusUpdate;

/// The bytes that the first read of an entry allows for its metadata, in addition to the text.
/// Nearly all envelopes are smaller.
const META_GUESS_BYTES: u64 = 2048;

/// Why a record could not be read.
#[derive(Debug)]
pub(super) enum Fault {
    /// The segment file was removed, because the entry was moved or has ended.
    Gone,
    /// The record fails a checksum, is truncated, or is not the expected record.
    Damaged,
    Io(io::Error),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::Gone,
            _ => Self::Io(error),
        }
    }
}

/// A copy of an index entry, which lets a reader work without holding the index lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Snapshot {
    pub(super) id: EntryId,
    pub(super) entry: IndexEntry,
    pub(super) ownership: Option<Location>,
}

impl Snapshot {
    pub(super) fn of(shared: &Shared, id: EntryId) -> Option<Self> {
        let index = shared.index.lock();
        let entry = index.get(id)?.clone();
        Some(Self { id, entry, ownership: index.ownership_update(id) })
    }
}

/// A record that was read from a segment, with verified checksums.
pub(super) struct VerifiedRecord {
    pub(super) header: RecordHeader,
    pub(super) meta: Bytes,
    pub(super) text: Bytes,
}

/// An entry as read from disk, combined with its later updates.
pub(super) struct StoredEntry {
    /// The latest update of each recipient that has one.
    pub(super) updates: Vec<StatusUpdate>,
    pub(super) envelope: Bytes,
    /// The text of a small message, which is empty if the message is stored in chunks.
    pub(super) text: Bytes,
    pub(super) parts: Vec<ChunkLocation>,
}

/// Reads entries, and opens each segment once.
pub(super) struct Reader<'a> {
    shared: &'a Shared,
    files: HashMap<u32, OpenSegment>,
}

/// An open segment file, which stays readable even after the file is removed.
#[derive(Clone)]
pub(super) struct OpenSegment {
    pub(super) file: Arc<dyn SpoolFile>,
    pub(super) salt: u64,
}

impl<'a> Reader<'a> {
    pub(super) fn new(shared: &'a Shared) -> Self {
        Self { shared, files: HashMap::new() }
    }

    pub(super) fn segment(&mut self, number: u32) -> Result<OpenSegment, Fault> {
        if let Some(open) = self.files.get(&number) {
            return Ok(open.clone());
        }
        let salt = self.shared.index.lock().segments.get(number).map(|segment| segment.salt);
        let salt = salt.ok_or(Fault::Gone)?;
        let open = OpenSegment { file: self.shared.open_segment(number)?, salt };
        self.files.insert(number, open.clone());
        Ok(open)
    }

    /// Reads the entry of `snapshot` from disk, with the latest update of each recipient.
    pub(super) fn read_entry(
        &mut self,
        snapshot: &Snapshot,
        care: ReadMode,
    ) -> Result<StoredEntry, Fault> {
        let home = snapshot.entry.home;
        let guess = META_GUESS_BYTES + snapshot.entry.inline_bytes();
        let record = self.segment(home.segment)?.record(home.offset, guess)?;
        let kind_ok = matches!(record.header.kind, Kind::Message | Kind::Commit);
        if record.header.id != snapshot.id || !kind_ok {
            return Err(Fault::Damaged);
        }
        let meta = EntryMeta::decode(&record.meta).ok_or(Fault::Damaged)?;
        let mut updates = meta.updates;
        for (recipient, slot) in (0_u32..).zip(snapshot.entry.slots()) {
            if slot.update == Location::NONE {
                continue;
            }
            let newest = match self.read_update(snapshot.id, slot.update) {
                Ok(update) => update,
                Err(fault) if care == ReadMode::Exact && !self.is_lost(slot.update, &fault) => {
                    return Err(Fault::Gone);
                }
                Err(_) => update_from_slot(recipient, *slot),
            };
            let older = |update: &StatusUpdate| {
                record::recipient_of(update) != record::recipient_of(&newest)
            };
            updates.retain(older);
            updates.push(newest);
        }
        let envelope = record.meta.slice_ref(meta.envelope);
        Ok(StoredEntry { updates, envelope, text: record.text, parts: meta.parts })
    }

    fn read_update(&mut self, id: EntryId, at: Location) -> Result<StatusUpdate, Fault> {
        let record = self.segment(at.segment)?.record(at.offset, 0)?;
        let ours = record.header.id == id && record.header.kind == Kind::Update;
        let update = ours.then(|| record::decode_update_meta(&record.meta)).flatten();
        update.map(|(_, update)| update).ok_or(Fault::Damaged)
    }

    /// Returns whether an unreadable update is lost for good. In the active segment, it may just
    /// not be written yet.
    fn is_lost(&self, at: Location, fault: &Fault) -> bool {
        let index = self.shared.index.lock();
        let sealed = index.segments.get(at.segment).is_some_and(|segment| segment.sealed);
        matches!(fault, Fault::Damaged) && sealed
    }
}

/// When an unreadable status update may be replaced with the state in the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadMode {
    /// Any unreadable update is replaced with the state in the index, which lacks the server's
    /// reply.
    Now,
    /// An unreadable update is replaced only if it is lost for good, because compaction stores the
    /// result.
    Exact,
}

/// Rebuilds a recipient's status update from the index, which lacks the server's reply.
fn update_from_slot(recipient: u32, slot: RecipientSlot) -> StatusUpdate {
    let (reply, at_us) = (String::new(), 0);
    match slot.outcome {
        Some(outcome) => {
            let dsn = Enhanced(if outcome == RecipientOutcome::Delivered { 2 } else { 5 }, 0, 0);
            StatusUpdate::Final { recipient, outcome, dsn, reply, at_us }
        }
        None => {
            let (attempts, due_us, warned) = (slot.attempts(), slot.due_us(), slot.warned);
            let dsn = Enhanced(4, 0, 0);
            StatusUpdate::Deferred {
                recipient,
                attempts,
                due_us,
                dsn,
                reply,
                at_us,
                failure: None,
                warned,
            }
        }
    }
}

impl OpenSegment {
    /// Reads and verifies the record at `offset`. `guess` is the expected size of its body.
    pub(super) fn record(&self, offset: u32, guess: u64) -> Result<VerifiedRecord, Fault> {
        const HEADER: usize = RECORD_HEADER_BYTES as usize;
        let guess = usize::try_from(guess).unwrap_or(0).min(1 << 20);
        let mut bytes = vec![0; HEADER + guess];
        let filled = match self.file.read_at(u64::from(offset), &mut bytes) {
            // The bad sector may lie beyond the end of this record.
            Err(_) if guess > 0 => return self.record(offset, 0),
            read => read?,
        };
        bytes.truncate(filled);
        let head = bytes.get(..HEADER).ok_or(Fault::Damaged)?;
        let header = RecordHeader::decode(head, self.salt, offset).ok_or(Fault::Damaged)?;
        let size = usize::try_from(header.record_bytes()).map_err(|_| Fault::Damaged)?;
        if bytes.len() < size {
            let missing = bytes.len();
            bytes.resize(size, 0);
            let at = u64::from(offset) + missing as u64;
            if self.file.read_at(at, &mut bytes[missing..])? < size - missing {
                return Err(Fault::Damaged);
            }
        }
        bytes.truncate(size);
        let body = Bytes::from(bytes).slice(HEADER..);
        let meta = body.slice(..header.meta_bytes as usize);
        let text = body.slice(header.meta_bytes as usize..);
        let good =
            crc32fast::hash(&meta) == header.meta_crc && crc32fast::hash(&text) == header.text_crc;
        if good { Ok(VerifiedRecord { header, meta, text }) } else { Err(Fault::Damaged) }
    }

    /// Reads and verifies the text of one chunk of message `id`.
    pub(super) fn chunk(&self, id: EntryId, part: ChunkLocation) -> Result<Bytes, Fault> {
        let record = self.record(part.offset, u64::from(part.size))?;
        let ours = record.header.id == id && record.header.kind == Kind::Chunk;
        if ours && record.header.text_bytes == part.size {
            Ok(record.text)
        } else {
            Err(Fault::Damaged)
        }
    }
}
