//! Writes the records that compaction copies, and updates the index.
//!
//! **Invariant:** the index keeps the old location until the new record is synced, and the new
//! record comes in the log after every update that is folded into it. So a crash at any moment
//! leaves one or two complete records of the entry, and recovery can use the newer one.

use bytes::Bytes;

use super::EntryId;
use super::codec;
use super::format::{Kind, Location, RECORD_HEADER_BYTES, RecordHeader};
use super::item::UpdateItem;
use super::record::{self, ChunkLocation, EntryMeta};
use super::requests::{CompactionRequest, LiveRecord};
use super::writer::{Unsynced, Writer, entry_bytes, entry_kind, release_draft};

/// A record that compaction has encoded and is ready to append.
struct PreparedRecord {
    header: RecordHeader,
    meta: Vec<u8>,
    /// The new locations of the chunks that compaction has copied.
    moved: Vec<ChunkLocation>,
    /// The locations of all chunks of the entry, whether moved or not.
    parts: Vec<ChunkLocation>,
}

/// Why compaction does not rewrite a record.
#[derive(PartialEq)]
enum Skipped {
    /// The record is no longer needed, so its segment can be removed without it.
    Obsolete,
    /// The entry has changed since the record was read, so its segment must stay for now.
    Changed,
}

impl Writer {
    /// Copies a record for compaction, unless its entry has changed.
    pub(super) fn copy(&mut self, copy: CompactionRequest) {
        let CompactionRequest { what, answer } = copy;
        let id = what.id();
        // Make room first, because doing so can make a segment fail, which changes the index.
        if self.reserve(bytes_of(&what)).is_err() {
            self.abandon_draft(id);
            let _ = answer.send(false);
            return;
        }
        let ready = match self.prepare_copy(&what) {
            Ok(ready) => ready,
            Err(skipped) => {
                self.abandon_draft(id);
                let _ = answer.send(skipped == Skipped::Obsolete);
                return;
            }
        };
        let text = what.text();
        let at = self.put(&ready.header, &ready.meta, text);
        let (moved, parts) = (ready.moved, ready.parts);
        self.unsynced.push(Unsynced::Copy { copy: what, moved, parts, at, answer });
        self.sync_needed = true;
    }

    /// Encodes the record that replaces the one in the old segment.
    fn prepare_copy(&mut self, what: &LiveRecord) -> Result<PreparedRecord, Skipped> {
        match what {
            LiveRecord::IndexEntry {
                id,
                snapshot,
                ownership,
                updates,
                envelope,
                text,
                parts,
                from,
            } => {
                let index = self.shared.index.lock();
                let same =
                    index.get(*id) == Some(snapshot) && index.ownership_update(*id) == *ownership;
                drop(index);
                let moving = parts.iter().filter(|part| part.segment == *from).count();
                if !same || self.drafts.get(id).map_or(0, Vec::len) != moving {
                    return Err(Skipped::Changed);
                }
                let moved = self.drafts.remove(id).unwrap_or_default();
                let (mut parts, mut new) = (parts.clone(), moved.iter());
                for part in parts.iter_mut().filter(|part| part.segment == *from) {
                    new.next().into_iter().for_each(|new| *part = *new);
                }
                let (ownership, updates) = (snapshot.ownership(), updates.clone());
                let meta = EntryMeta { ownership, updates, parts, envelope };
                let bytes = meta.encode();
                let header = record::header(entry_kind(meta.parts.len()), *id, &bytes, text);
                Ok(PreparedRecord { header, meta: bytes, moved, parts: meta.parts })
            }
            LiveRecord::Update { id, update, from } => {
                let index = self.shared.index.lock();
                let needed = index.is_latest_update(*id, UpdateItem::from(update), *from);
                let home = index.get(*id).filter(|_| needed).map(|entry| entry.home.segment);
                drop(index);
                let meta = record::encode_update_meta(home.ok_or(Skipped::Obsolete)?, update);
                let header = record::header(Kind::Update, *id, &meta, &[]);
                Ok(PreparedRecord { header, meta, moved: Vec::new(), parts: Vec::new() })
            }
            // The entry may have been transferred back since it ended. A copy of the old end record
            // would end the new entry, so the segment with the old entry must be removed first.
            LiveRecord::Ending { id, .. } if self.has_entry(*id) => Err(Skipped::Changed),
            LiveRecord::Ending { kind, id, meta, .. } => {
                let header = RecordHeader { ends: true, ..record::header(*kind, *id, meta, &[]) };
                Ok(PreparedRecord {
                    header,
                    meta: meta.clone(),
                    moved: Vec::new(),
                    parts: Vec::new(),
                })
            }
        }
    }

    /// Returns whether an entry with this ID is in the index, or will be after the next sync.
    fn has_entry(&self, id: EntryId) -> bool {
        let coming =
            |record: &Unsynced| matches!(record, Unsynced::Commit { id: of, .. } if *of == id);
        self.shared.index.lock().get(id).is_some() || self.unsynced.iter().any(coming)
    }

    /// Points the index to a record that compaction has copied, once the copy is synced.
    pub(super) fn finish_copy(
        &mut self,
        copy: LiveRecord,
        moved: &[ChunkLocation],
        parts: &[ChunkLocation],
        at: Location,
    ) {
        let mut index = self.shared.index.lock();
        match copy {
            LiveRecord::IndexEntry { id, snapshot, ownership, from, .. } => {
                if index.relocate(id, &snapshot, (from, at), parts) {
                    index.ownership_folded(id, ownership);
                }
                release_draft(&mut index, moved);
            }
            LiveRecord::Update { id, update, from } => {
                index.move_update(id, UpdateItem::from(&update), from, at);
            }
            LiveRecord::Ending { home, .. } => index.segments.note_ending(at, home),
        }
    }
}

impl LiveRecord {
    fn id(&self) -> EntryId {
        match self {
            Self::IndexEntry { id, .. } | Self::Update { id, .. } | Self::Ending { id, .. } => *id,
        }
    }

    fn text(&self) -> Bytes {
        match self {
            Self::IndexEntry { text, .. } => text.clone(),
            Self::Update { .. } | Self::Ending { .. } => Bytes::new(),
        }
    }
}

/// Returns an upper bound for the size of the copied record.
pub(super) fn bytes_of(what: &LiveRecord) -> u64 {
    match what {
        LiveRecord::IndexEntry { updates, envelope, text, parts, .. } => {
            let updates: u64 = updates.iter().map(|update| record::update_size(update) + 4).sum();
            updates + entry_bytes(envelope, text, parts.len())
        }
        LiveRecord::Update { update, .. } => record::update_size(update),
        LiveRecord::Ending { meta, .. } => {
            u64::from(RECORD_HEADER_BYTES) + u64::from(codec::stored_len(meta.len()))
        }
    }
}
