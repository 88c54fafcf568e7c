//! Reads a message from the spool for delivery.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use mxfleet_base::smtp::Envelope;
use mxfleet_util::spawn_blocking;

use super::error::ReadError;
use super::format::CHUNK_BYTES;
use super::read::{Fault, OpenSegment, ReadMode, Reader, Snapshot, StoredEntry};
use super::record::{self, ChunkLocation};
use super::shared::Shared;
use super::state::{RecipientState, RecoveredDestination, RecoveredEntry};
use super::{EntryId, Hold, MessageRecord, Ownership, corrupt};

/// How often reading an entry is attempted, since compaction can move the entry during a read.
const READ_ATTEMPTS: usize = 4;

/// A message that has been loaded from the spool, with the state of its delivery.
#[derive(Clone)]
pub struct Message {
    /// The message's queue ID.
    pub id: EntryId,
    pub envelope: Arc<Envelope>,
    /// The delivery state of each recipient, in envelope order.
    pub states: Vec<RecipientState>,
    /// The size of the message text.
    pub bytes: u64,
    /// When the end of the message text arrived, in Unix microseconds.
    pub received_at_us: u64,
    /// What keeps this host from delivering the message, if anything.
    pub hold: Hold,
    /// Which host delivers the message, and which host holds its copy.
    pub ownership: Ownership,
    body: Body,
    shared: Arc<Shared>,
}

#[derive(Clone)]
enum Body {
    Whole(Bytes),
    /// The chunks of an entry. A segment is opened only while a chunk is read, because an open file
    /// keeps its disk space for as long as a server takes to receive the message.
    Stored(Arc<[ChunkLocation]>),
    /// The chunks of a draft, which stay readable after the draft is discarded.
    Draft(Arc<[(OpenSegment, ChunkLocation)]>),
}

impl Message {
    /// Returns whether any recipient waits for its delivery. Otherwise the message is kept.
    pub fn is_waiting(&self) -> bool {
        self.states.iter().any(|state| state.outcome.is_none())
    }

    /// Returns what the hosts share about the message.
    pub fn record(&self) -> MessageRecord {
        MessageRecord::new(self.ownership, self.states.iter().map(|state| state.outcome).collect())
    }

    /// Returns the recipients without a final outcome, in the form that
    /// [`Recovered`](super::Recovered) yields.
    pub fn pending(&self) -> RecoveredEntry {
        let state = |index: &u32| self.states.get(*index as usize);
        let is_pending = |index| state(&index).is_some_and(|state| state.outcome.is_none());
        let destinations = self.envelope.by_destination(is_pending).into_iter();
        let destinations = destinations.map(|(destination, recipients)| {
            let due_us = recipients.iter().filter_map(state).map(|state| state.due_us).min();
            RecoveredDestination { destination, recipients, due_us: due_us.unwrap_or(0) }
        });
        RecoveredEntry {
            id: self.id,
            hold: self.hold,
            bytes: self.bytes,
            generated: self.envelope.generated.clone(),
            destinations: destinations.collect(),
        }
    }

    /// Returns a reader that starts at the beginning of the message text.
    pub fn text(&self) -> TextReader {
        TextReader {
            id: self.id,
            body: self.body.clone(),
            next_part: 0,
            shared: Arc::clone(&self.shared),
        }
    }
}

/// Reads the text of a message in pieces of at most 64 KiB, with verified checksums.
pub struct TextReader {
    id: EntryId,
    body: Body,
    next_part: usize,
    shared: Arc<Shared>,
}

impl TextReader {
    /// Creates a reader for a text that is already in memory.
    pub(super) fn in_memory(shared: &Arc<Shared>, id: EntryId, text: Bytes) -> Self {
        Self { id, body: Body::Whole(text), next_part: 0, shared: Arc::clone(shared) }
    }

    /// Creates a reader for the chunks of a draft, and opens their segments.
    pub(super) fn of_draft(
        shared: &Arc<Shared>,
        id: EntryId,
        parts: Vec<ChunkLocation>,
    ) -> Result<Self, ReadError> {
        let mut reader = Reader::new(shared);
        let open = |part: ChunkLocation| Ok((reader.segment(part.segment)?, part));
        match parts.into_iter().map(open).collect() {
            Ok(parts) => {
                Ok(Self { id, body: Body::Draft(parts), next_part: 0, shared: Arc::clone(shared) })
            }
            Err(Fault::Gone) => Err(gone(id)),
            Err(fault) => Err(handle_fault(shared, id, fault)),
        }
    }

    /// Skips the next `pieces` pieces of the text without reading them.
    pub fn skip(&mut self, pieces: usize) {
        match &mut self.body {
            Body::Whole(text) => {
                drop(text.split_to(pieces.saturating_mul(CHUNK_BYTES).min(text.len())))
            }
            Body::Stored(_) | Body::Draft(_) => {
                self.next_part = self.next_part.saturating_add(pieces);
            }
        }
    }

    /// Returns the next piece of the text, or `None` at the end.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError::Corrupt`] if a chunk is damaged, and [`ReadError::Io`] if it cannot
    /// be read. The text is then incomplete, and the delivery must be aborted.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, ReadError> {
        let (id, shared, at) = (self.id, Arc::clone(&self.shared), self.next_part);
        let read = match &mut self.body {
            Body::Whole(text) if text.is_empty() => return Ok(None),
            Body::Whole(text) => return Ok(Some(text.split_to(CHUNK_BYTES.min(text.len())))),
            Body::Stored(parts) => {
                let Some(part) = parts.get(at).copied() else { return Ok(None) };
                spawn_blocking(move || read_chunk(&shared, id, at, part)).await
            }
            Body::Draft(parts) => {
                let Some((segment, part)) = parts.get(at).cloned() else { return Ok(None) };
                let failed = move |fault| handle_fault(&shared, id, fault);
                spawn_blocking(move || segment.chunk(id, part).map_err(failed)).await
            }
        };
        let text = read.map_err(|error| ReadError::Io { id, source: error.into() })??;
        self.next_part += 1;
        Ok(Some(text))
    }
}

/// Reads chunk number `at` of the entry `id`, which was at `part` unless compaction has moved it.
fn read_chunk(
    shared: &Shared,
    id: EntryId,
    at: usize,
    mut part: ChunkLocation,
) -> Result<Bytes, ReadError> {
    loop {
        let segment = Reader::new(shared).segment(part.segment);
        let fault = match segment.and_then(|segment| segment.chunk(id, part)) {
            Ok(text) => return Ok(text),
            Err(fault) => fault,
        };
        let now = shared.index.lock().parts(id).get(at).copied();
        match now {
            Some(now) if now == part => return Err(handle_fault(shared, id, fault)),
            Some(now) if now.size == part.size => part = now,
            // The entry has left the spool, which is no fault of the disk.
            Some(_) | None => return Err(gone(id)),
        }
    }
}

fn gone(id: EntryId) -> ReadError {
    ReadError::Io { id, source: io::ErrorKind::NotFound.into() }
}

/// Reads the entry `id`, or returns `None` if the index has no such entry.
pub(super) fn load(shared: &Arc<Shared>, id: EntryId) -> Result<Option<Message>, ReadError> {
    for _ in 0..READ_ATTEMPTS {
        let Some(snapshot) = Snapshot::of(shared, id) else { return Ok(None) };
        let stored = Reader::new(shared).read_entry(&snapshot, ReadMode::Now);
        match stored.and_then(|stored| assemble(shared, &snapshot, stored)) {
            Ok(message) => return Ok(Some(message)),
            Err(_) if is_stale(shared, &snapshot) => {}
            Err(fault) => return Err(handle_fault(shared, id, fault)),
        }
    }
    Err(ReadError::Io { id, source: io::ErrorKind::ResourceBusy.into() })
}

/// Returns whether the entry has changed since `snapshot`: its record has moved, or an update was
/// superseded, whose segment may be gone.
fn is_stale(shared: &Shared, snapshot: &Snapshot) -> bool {
    Snapshot::of(shared, snapshot.id).is_none_or(|now| now != *snapshot)
}

fn assemble(
    shared: &Arc<Shared>,
    snapshot: &Snapshot,
    stored: StoredEntry,
) -> Result<Message, Fault> {
    let envelope: Envelope =
        serde_json::from_slice(&stored.envelope).map_err(|_| Fault::Damaged)?;
    let body = if stored.parts.is_empty() {
        Body::Whole(stored.text)
    } else {
        Body::Stored(stored.parts.into())
    };
    Ok(Message {
        id: snapshot.id,
        states: record::states_after(envelope.recipients.len(), &stored.updates),
        bytes: snapshot.entry.bytes(),
        received_at_us: envelope.origin.received_at_us,
        hold: snapshot.entry.hold(shared.node_id),
        ownership: snapshot.entry.ownership(),
        envelope: Arc::new(envelope),
        body,
        shared: Arc::clone(shared),
    })
}

/// Converts a read fault to the caller's error. A damaged entry is set aside, so that
/// it is not retried forever.
fn handle_fault(shared: &Shared, id: EntryId, fault: Fault) -> ReadError {
    let source = match fault {
        Fault::Io(source) => source,
        Fault::Gone => io::ErrorKind::NotFound.into(),
        Fault::Damaged => match corrupt::set_aside(shared, id) {
            Ok(()) => return ReadError::Corrupt(id),
            Err(source) => source,
        },
    };
    let error = ReadError::Io { id, source };
    if error.is_damage() && shared.unreadable.lock().insert(id) {
        tracing::error!(%error, "cannot read an entry of the spool");
        shared.count_damage();
    }
    error
}
