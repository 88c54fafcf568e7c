//! The writer thread, the only one that appends records and changes the index.
//!
//! A round takes every request that waits, puts the records of all of them into one buffer, writes
//! that with one call, syncs once if a message is among them, and then answers. Status updates and
//! chunks need no sync of their own; updates get one within a second if no message brings it.
//!
//! **Invariant:** a commit is answered `Ok` only after a sync that covers its records, and entered
//! into the index only then. Records that were not covered when a write or sync failed lie beyond
//! a cut that the next segment's header records, so that they never come back.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mxfleet_util::workers::blocking_idle;
use tokio::sync::oneshot;

use super::active::ActiveSegment;
use super::entry::IndexEntry;
use super::error::SpoolError;
use super::format::{Cut, Kind, Location, RECORD_HEADER_BYTES, RecordHeader};
use super::index::{Applied, Index};
use super::item::UpdateItem;
use super::record::{self, ChunkLocation, EntryChange, EntryMeta};
use super::requests::{Commit, LiveRecord, Receipt, Request};
use super::shared::Shared;
use super::state::StatusUpdate;
use super::{EntryId, codec};

/// How long a change of an entry stays unsynced if no new message causes a sync.
const SYNC_AFTER: Duration = Duration::from_secs(1);
/// The pause before a failing disk is tried again.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The state of the thread that appends all records to the spool.
pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    /// The segment to which records are appended; `None` while the disk fails.
    pub(super) active: Option<ActiveSegment>,
    pub(super) next_segment: u32,
    /// The ends of segments whose last write or sync failed, until a new segment header has them.
    pub(super) cuts: Vec<Cut>,
    /// Records that are not synced yet, in order; empty without an active segment.
    pub(super) unsynced: Vec<Unsynced>,
    /// Changes that are in the index, and wait for a segment; empty while one is active.
    pub(super) redo: Vec<PendingChange>,
    /// The number of changes that were applied without a segment, which wraps around.
    unwritten: u32,
    /// Chunks of messages that are not committed yet.
    pub(super) drafts: HashMap<EntryId, Vec<ChunkLocation>>,
    pub(super) retry_at: Option<Instant>,
    /// The error with which requests are answered while there is no active segment.
    pub(super) failure: SpoolError,
    sync_due: Option<Instant>,
    pub(super) sync_needed: bool,
}

/// A record that was appended but is not synced yet, with what is needed to answer or repeat its
/// request.
pub(super) enum Unsynced {
    Commit {
        id: EntryId,
        entry: IndexEntry,
        parts: Vec<ChunkLocation>,
        answer: ReceiptSender,
    },
    Chunk {
        answer: Option<oneshot::Sender<Result<(), SpoolError>>>,
    },
    Change(PendingChange),
    Copy {
        copy: LiveRecord,
        moved: Vec<ChunkLocation>,
        parts: Vec<ChunkLocation>,
        at: Location,
        answer: oneshot::Sender<bool>,
    },
    Flush(oneshot::Sender<Result<(), SpoolError>>),
}

type CloseSender = oneshot::Sender<Result<(), SpoolError>>;
pub(super) type ReceiptSender = oneshot::Sender<Result<Receipt, SpoolError>>;

/// A change of an entry that is in the index, but not on stable storage yet.
pub(super) struct PendingChange {
    pub(super) id: EntryId,
    pub(super) change: EntryChange,
    /// Where the index expects the record of the change.
    pub(super) at: Location,
    pub(super) applied: Applied,
}

impl Writer {
    pub(super) fn new(shared: Arc<Shared>, next_segment: u32, cuts: Vec<Cut>) -> Self {
        Self {
            shared,
            active: None,
            next_segment,
            cuts,
            unsynced: Vec::new(),
            redo: Vec::new(),
            unwritten: 0,
            drafts: HashMap::new(),
            retry_at: None,
            failure: SpoolError::Closed,
            sync_due: None,
            sync_needed: false,
        }
    }

    /// Serves requests until [`Request::Close`] arrives.
    pub(super) fn run(mut self) {
        let mut requests = Vec::new();
        loop {
            // Group commit: all requests that arrived during the last sync share the next one.
            blocking_idle(|| self.shared.queue.take(&mut requests, self.deadline()));
            let close = self.begin_round(&mut requests);
            self.finish_round(close.is_some());
            if let Some(answer) = close {
                return self.close(answer);
            }
        }
    }

    /// Returns when the writer must wake up even without requests, to sync or to retry a failing
    /// disk.
    pub(super) fn deadline(&self) -> Option<Instant> {
        [self.sync_due, self.retry_at].into_iter().flatten().min()
    }

    /// Puts the records of the requests into the write buffer. Returns the channel for the answer
    /// to [`Request::Close`], if that is among the requests.
    pub(super) fn begin_round(&mut self, requests: &mut Vec<Request>) -> Option<CloseSender> {
        // Other threads conclude from this time that the disk has stalled.
        *self.shared.busy_since.lock() = Some(Instant::now());
        let mut close = None;
        for request in requests.drain(..) {
            match request {
                Request::Close(answer) => close = Some(answer),
                request => self.accept(request),
            }
        }
        close
    }

    pub(super) fn close(mut self, answer: CloseSender) {
        self.shared.set_writable(false);
        self.shared.queue.close();
        if let Some(active) = self.active.take() {
            active.seal(&self.shared, false);
        }
        let outcome = if self.unsynced.is_empty() && self.redo.is_empty() {
            Ok(())
        } else {
            Err(SpoolError::Disk("updates could not be written".into()))
        };
        let _ = answer.send(outcome);
    }

    /// Writes the buffer, and syncs if it contains a message or if changes have waited long enough.
    pub(super) fn finish_round(&mut self, closing: bool) {
        let now = Instant::now();
        if self.retry_at.is_some_and(|at| now >= at) || (closing && self.active.is_none()) {
            self.reopen();
        }
        let due = self.sync_due.is_some_and(|at| now >= at);
        // A client waits for a message, so it is synced at once. Nobody waits for a result, so
        // results share a later sync.
        if self.sync_needed || due || closing {
            self.sync();
        } else {
            self.write();
        }
        let waiting = self
            .unsynced
            .iter()
            .any(|record| matches!(record, Unsynced::Change(_) | Unsynced::Commit { .. }));
        if !waiting {
            self.sync_due = None;
        } else if self.sync_due.is_none() {
            self.sync_due = Some(now + SYNC_AFTER);
        }
        *self.shared.busy_since.lock() = None;
    }

    /// Handles one request, and adds its records to the write buffer.
    fn accept(&mut self, request: Request) {
        match request {
            Request::Chunks { id, texts, answer, room: _room } => {
                match self.append_chunks(id, &texts) {
                    Ok(()) => self.unsynced.push(Unsynced::Chunk { answer: Some(answer) }),
                    Err(error) => drop(answer.send(Err(error))),
                }
            }
            Request::MoveChunk { id, from, text, answer } => {
                let _ = answer.send(self.move_chunk(id, from, &text).is_ok());
            }
            Request::Commit(commit) => self.commit(*commit),
            Request::Parts { id, answer } => {
                let _ = answer.send(self.drafts.get(&id).cloned().unwrap_or_default());
            }
            Request::GiveUp(id) => self.abandon_draft(id),
            Request::Change { id, change } => self.write_change(id, change),
            Request::Copy(copy) => self.copy(*copy),
            Request::Seal { segment, answer } => {
                if self.active.as_ref().is_none_or(|active| active.segment == segment) {
                    self.roll_segment();
                    // The header of the new segment keeps the latest queue ID after the other
                    // segments are removed.
                    self.reopen();
                }
                let _ = answer.send(());
            }
            Request::Flush(answer) => {
                self.reopen();
                if self.active.is_some() {
                    self.unsynced.push(Unsynced::Flush(answer));
                    self.sync_needed = true;
                } else {
                    let _ = answer.send(Err(self.failure.clone()));
                }
            }
            // `begin_round` handles this request itself.
            Request::Close(_) => {}
        }
    }

    fn commit(&mut self, commit: Commit) {
        let Commit { id, envelope, parties, text, text_crc, chunks, updates, .. } = commit;
        let (ownership, answer, _room) = (commit.ownership, commit.answer, commit.room);
        // Space is reserved before the chunks are counted, because reserving can make a segment
        // fail that has chunks of this message.
        let updates_bytes: u64 = updates.iter().map(record::update_size).sum();
        let bytes = entry_bytes(&envelope, &text, chunks) + updates_bytes;
        if let Err(error) =
            self.append_chunks(id, &commit.last_chunks).and_then(|()| self.reserve(bytes))
        {
            self.abandon_draft(id);
            let _ = answer.send(Err(error));
            return;
        }
        let parts = self.drafts.remove(&id).unwrap_or_default();
        // A segment has failed and taken earlier chunks with it, so the text has a hole.
        if parts.len() != chunks {
            discard_draft(&mut self.shared.index.lock(), &parts);
            let _ = answer.send(Err(SpoolError::Incomplete));
            return;
        }
        let meta = EntryMeta { ownership, updates, parts, envelope: &envelope };
        let bytes = meta.encode();
        let text_crc = (codec::stored_len(text.len()), text_crc);
        let header = record::header_with_crc(entry_kind(chunks), id, &bytes, text_crc);
        let size = match chunks {
            0 => text.len() as u64,
            _ => meta.parts.iter().map(|part| u64::from(part.size)).sum(),
        };
        let at = self.put(&header, &bytes, text);
        let mut entry = IndexEntry::new(at, size, parties);
        entry.restore_state(
            ownership,
            &meta.updates.iter().map(UpdateItem::from).collect::<Vec<_>>(),
        );
        self.sync_needed |= commit.is_urgent;
        self.unsynced.push(Unsynced::Commit { id, entry, parts: meta.parts, answer });
    }

    /// Applies a change of an entry, and writes it now or after the disk has recovered.
    ///
    /// **Invariant:** the index has each result even if the disk cannot store it. So the holder
    /// learns of it, and the message is not delivered again when this process has ended.
    fn write_change(&mut self, id: EntryId, change: EntryChange) {
        // The message has left the queue since the change was requested.
        if self.shared.index.lock().get(id).is_none() {
            return;
        }
        let reserved = self.reserve(record::change_bytes(&change)).ok();
        // To bound memory, updates that only postpone a retry are dropped: after a restart the
        // retry is merely too early.
        if matches!(change, EntryChange::Update(StatusUpdate::Deferred { .. }))
            && reserved.is_none()
            && self.redo.len() >= self.shared.limits.status_updates_waiting_max
        {
            return;
        }
        let at = reserved.unwrap_or_else(|| self.placeholder());
        let Some(applied) = self.shared.index.lock().change(id, &change, at) else { return };
        let pending = PendingChange { id, change, at, applied };
        match reserved {
            Some(_) => self.put_change(pending),
            None => self.redo.push(pending),
        }
    }

    /// Returns a unique location in segment 0, which never exists. A reader then takes the state of
    /// the recipient from the index.
    fn placeholder(&mut self) -> Location {
        self.unwritten = self.unwritten.checked_add(1).unwrap_or(1);
        Location { offset: self.unwritten, ..Location::NONE }
    }

    /// Appends the record of a change at its reserved position.
    pub(super) fn put_change(&mut self, pending: PendingChange) {
        let PendingChange { id, ref change, at, applied: Applied { home, ends } } = pending;
        let (kind, meta) = match change {
            EntryChange::Update(update) => (Kind::Update, record::encode_update_meta(home, update)),
            EntryChange::Removal(reason) => {
                (Kind::Removal, record::encode_removal_meta(home, *reason))
            }
        };
        let header = RecordHeader { ends, ..record::header(kind, id, &meta, &[]) };
        let placed = self.put(&header, &meta, Bytes::new());
        debug_assert_eq!(placed, at, "the record is at the reserved position");
        self.unsynced.push(Unsynced::Change(pending));
    }

    /// Writes and syncs the buffer, and confirms all waiting messages.
    fn sync(&mut self) {
        self.sync_needed = false;
        // A failed write has already answered the waiting requests.
        if !self.write() {
            return;
        }
        let Some(active) = self.active.as_mut() else { return };
        match active.sync() {
            Ok(()) => {
                self.shared.index.lock().synced = active.next_location(0);
                self.confirm_synced();
            }
            // A failed sync is never repeated: the kernel may have dropped the pages, and would
            // report success.
            Err(error) => self.abandon_segment(&error, true),
        }
    }

    /// Writes the buffer to the active segment, without a sync. Returns `false` on failure.
    pub(super) fn write(&mut self) -> bool {
        let Some(active) = self.active.as_mut() else { return true };
        if active.buffered() == 0 {
            return true;
        }
        if let Err(error) = active.write() {
            self.abandon_segment(&error, false);
            return false;
        }
        let (number, end) = (active.segment, active.end());
        if let Some(segment) = self.shared.index.lock().segments.get_mut(number) {
            segment.end = end;
        }
        // Chunks are confirmed without a sync, because the sync of their commit covers them.
        for record in &mut self.unsynced {
            if let Unsynced::Chunk { answer } = record
                && let Some(answer) = answer.take()
            {
                let _ = answer.send(Ok(()));
            }
        }
        true
    }

    /// Updates the index and answers the waiting requests, now that all written records are on
    /// stable storage.
    fn confirm_synced(&mut self) {
        let (mut copies, mut flushes) = (Vec::new(), Vec::new());
        for record in std::mem::take(&mut self.unsynced) {
            match record {
                Unsynced::Commit { id, entry, parts, answer } => {
                    self.drafts.remove(&id);
                    let mut index = self.shared.index.lock();
                    // The entry is inserted before its draft is released, so that the segment
                    // always has live bytes.
                    index.insert(id, entry, &parts);
                    release_draft(&mut index, &parts);
                    drop(index);
                    let _ = answer.send(Ok(Receipt::new(&self.shared.queue, id)));
                }
                Unsynced::Copy { copy, moved, parts, at, answer } => {
                    self.finish_copy(copy, &moved, &parts, at);
                    copies.push(answer);
                }
                Unsynced::Flush(answer) => flushes.push(answer),
                Unsynced::Change(_) | Unsynced::Chunk { .. } => {}
            }
        }
        // Changes that must be written again are not durable yet.
        if self.redo.is_empty() {
            self.shared.index.lock().segments.mark_synced();
        }
        // Compactions and flushes are answered last, because only now can their callers remove the
        // segments that the sync has made obsolete.
        for answer in copies {
            let _ = answer.send(true);
        }
        for answer in flushes {
            let _ = answer.send(Ok(()));
        }
    }

    /// Reserves `size` bytes in the active segment, or in a new segment if the active one is full.
    pub(super) fn reserve(&mut self, size: u64) -> Result<Location, SpoolError> {
        let batch_bytes_max = self.shared.limits.spool_batch_bytes_max;
        if self.active.as_ref().is_some_and(|active| active.buffered() >= batch_bytes_max) {
            self.write();
        }
        if self.active.as_ref().is_some_and(|active| !active.has_room(size)) {
            self.roll_segment();
        }
        if self.active.is_none() {
            self.open_if_due()?;
        }
        let active = self.active.as_ref().ok_or_else(|| self.failure.clone())?;
        Ok(active.next_location(u32::try_from(size).unwrap_or(u32::MAX)))
    }

    /// Appends a record at the reserved position, and returns that position.
    pub(super) fn put(&mut self, header: &RecordHeader, meta: &[u8], text: Bytes) -> Location {
        match self.active.as_mut() {
            Some(active) => active.put(header, meta, text),
            // This case does not occur, because callers reserve a position first.
            None => Location::NONE,
        }
    }

    /// Syncs and seals the full active segment, so that only the latest segment is ever unsynced.
    fn roll_segment(&mut self) {
        let full = self.active.as_ref().map(|active| active.segment);
        self.sync();
        // A failed sync may have opened a new active segment, which must not be sealed.
        if let Some(active) = self.active.take_if(|active| Some(active.segment) == full) {
            active.seal(&self.shared, false);
        }
    }
}

/// Returns the kind of an entry's record, which depends on whether the text is in separate chunks.
pub(super) fn entry_kind(chunks: usize) -> Kind {
    if chunks == 0 { Kind::Message } else { Kind::Commit }
}

/// Returns an upper bound for the size of an entry's record without updates.
pub(super) fn entry_bytes(envelope: &[u8], text: &[u8], chunks: usize) -> u64 {
    let fixed = u64::from(RECORD_HEADER_BYTES) + 64;
    fixed + (envelope.len() + text.len() + chunks * 12) as u64
}

/// Discards the chunks of an uncommitted message, and notes that their segments contain dead text.
pub(super) fn discard_draft(index: &mut Index, parts: &[ChunkLocation]) {
    release_draft(index, parts);
    parts.iter().for_each(|part| index.segments.mark_dead_text(part.segment));
}

/// Stops counting the chunks of an uncommitted message as live bytes of their segments.
pub(super) fn release_draft(index: &mut Index, parts: &[ChunkLocation]) {
    parts.iter().for_each(|part| index.segments.release_draft(part.record()));
}
