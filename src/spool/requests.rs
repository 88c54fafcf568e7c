//! The queue of requests to the spool's writer thread.
//!
//! The writer takes all waiting requests at once, so the commits that arrive during one sync share
//! the next one (group commit).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;

use parking_lot::{Condvar, Mutex};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::entry::IndexEntry;
use super::error::SpoolError;
use super::format::{Kind, Location};
use super::item::Parties;
use super::record::{ChunkLocation, EntryChange, RemovalReason};
use super::state::StatusUpdate;
use super::{EntryId, Ownership};

/// A request to the spool's writer thread.
pub(super) enum Request {
    /// Appends chunks of a large message.
    Chunks {
        id: EntryId,
        texts: Vec<Bytes>,
        answer: oneshot::Sender<Result<(), SpoolError>>,
        room: MemoryPermit,
    },
    /// Copies a chunk of an uncommitted message for compaction, and answers whether that has worked.
    MoveChunk { id: EntryId, from: ChunkLocation, text: Bytes, answer: oneshot::Sender<bool> },
    /// Appends a small message, or the end of a large one.
    Commit(Box<Commit>),
    /// Asks for the locations of the chunks of an uncommitted message.
    Parts { id: EntryId, answer: oneshot::Sender<Vec<ChunkLocation>> },
    /// Discards the chunks of a message that was not committed.
    GiveUp(EntryId),
    /// Appends a status update or the removal of an entry.
    Change { id: EntryId, change: EntryChange },
    /// Copies a record for compaction.
    Copy(Box<CompactionRequest>),
    /// Seals `segment` if it is the active segment.
    Seal { segment: u32, answer: oneshot::Sender<()> },
    /// Makes all earlier requests durable.
    Flush(oneshot::Sender<Result<(), SpoolError>>),
    /// Makes all earlier requests durable, then ends the writer thread.
    Close(oneshot::Sender<Result<(), SpoolError>>),
}

/// A reservation within the memory limit of the writer's queue, released on drop.
pub(super) type MemoryPermit = Option<OwnedSemaphorePermit>;

/// A request to the writer to store a complete message.
pub(super) struct Commit {
    pub(super) id: EntryId,
    pub(super) envelope: Vec<u8>,
    pub(super) parties: Parties,
    /// The text of a small message, which is empty if the message is stored in chunks.
    pub(super) text: Bytes,
    pub(super) text_crc: u32,
    /// The chunks of a large message that the writer has not received yet.
    pub(super) last_chunks: Vec<Bytes>,
    /// The total number of the message's chunks, including `last_chunks`.
    pub(super) chunks: usize,
    /// The recipients' earlier results, if the message comes from another host.
    pub(super) updates: Vec<StatusUpdate>,
    pub(super) ownership: Ownership,
    /// Whether somebody waits for the commit. Otherwise it shares the sync of other records.
    pub(super) is_urgent: bool,
    pub(super) answer: oneshot::Sender<Result<Receipt, SpoolError>>,
    pub(super) room: MemoryPermit,
}

/// Confirms a commit. If the caller is gone and never claims it, the client got no 250 and will
/// send the message again, so the message is removed.
pub(super) struct Receipt {
    unclaimed: Option<(Arc<Queue>, EntryId)>,
}

impl Receipt {
    pub(super) fn new(queue: &Arc<Queue>, id: EntryId) -> Self {
        Self { unclaimed: Some((Arc::clone(queue), id)) }
    }

    pub(super) fn claim(mut self) {
        self.unclaimed = None;
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        if let Some((queue, id)) = self.unclaimed.take() {
            let change = EntryChange::Removal(RemovalReason::Abandoned);
            queue.push(Request::Change { id, change });
        }
    }
}

/// A request from compaction to append a copy of a live record.
pub(super) struct CompactionRequest {
    pub(super) what: LiveRecord,
    /// Receives whether the copy is on stable storage.
    pub(super) answer: oneshot::Sender<bool>,
}

/// The record that compaction asks the writer to copy.
pub(super) enum LiveRecord {
    /// The record is an entry in the state of `snapshot`, with its updates. The entry's `parts` in
    /// segment `from` were sent before as chunks with the same ID.
    IndexEntry {
        id: EntryId,
        snapshot: IndexEntry,
        ownership: Option<Location>,
        updates: Vec<StatusUpdate>,
        envelope: Vec<u8>,
        text: Bytes,
        parts: Vec<ChunkLocation>,
        from: u32,
    },
    /// The record is a status update that no later update has superseded.
    Update { id: EntryId, update: StatusUpdate, from: Location },
    /// The record ended an entry whose own record still exists in segment `home`.
    Ending { kind: Kind, id: EntryId, meta: Vec<u8>, home: u32 },
}

/// The queue of requests to the spool's writer thread.
pub(super) struct Queue {
    state: Mutex<State>,
    wake: Condvar,
    /// Wakes a simulated writer.
    #[cfg(feature = "testing")]
    pub(super) pushed: tokio::sync::Notify,
    /// The number of messages that are being received.
    drafts: AtomicUsize,
    room: Arc<Semaphore>,
    /// The total permits of `room`, one per KiB. A larger request takes all of them instead of
    /// waiting forever.
    room_max: u32,
}

#[derive(Default)]
struct State {
    requests: Vec<Request>,
    closed: bool,
}

/// A guard that counts a message as being received.
pub(super) struct IncomingGuard(Arc<Queue>);

impl Drop for IncomingGuard {
    fn drop(&mut self) {
        self.0.drafts.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Queue {
    /// Creates a queue that holds at most `bytes_max` of message text.
    pub(super) fn new(bytes_max: usize) -> Self {
        let all = kib(bytes_max).clamp(1, Semaphore::MAX_PERMITS);
        let room_max = u32::try_from(all).unwrap_or(u32::MAX);
        Self {
            state: Mutex::default(),
            wake: Condvar::new(),
            #[cfg(feature = "testing")]
            pushed: tokio::sync::Notify::new(),
            drafts: AtomicUsize::new(0),
            room: Arc::new(Semaphore::new(room_max as usize)),
            room_max,
        }
    }

    /// Waits until `bytes` of text fit into the queue's memory limit, and reserves them.
    pub(super) async fn reserve(&self, bytes: usize) -> Result<MemoryPermit, SpoolError> {
        let permits = u32::try_from(kib(bytes)).unwrap_or(u32::MAX).min(self.room_max);
        let room = Arc::clone(&self.room).acquire_many_owned(permits).await;
        room.map(Some).map_err(|_| SpoolError::Closed)
    }

    /// Sends a request to the writer. If the writer has ended, the request is dropped, which closes
    /// its reply channel.
    pub(super) fn push(&self, request: Request) {
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        state.requests.push(request);
        #[cfg(feature = "testing")]
        self.pushed.notify_one();
        drop(state);
        self.wake.notify_one();
    }

    /// Counts a message as being received, until the returned guard is dropped.
    pub(super) fn count_incoming(self: &Arc<Self>) -> IncomingGuard {
        self.drafts.fetch_add(1, Ordering::Relaxed);
        IncomingGuard(Arc::clone(self))
    }

    /// Returns the number of messages that are being received.
    pub(super) fn drafts(&self) -> usize {
        self.drafts.load(Ordering::Relaxed)
    }

    /// Waits for requests until `deadline`, and moves all of them into `taken`. The buffers are
    /// swapped to reuse memory.
    pub(super) fn take(&self, taken: &mut Vec<Request>, deadline: Option<Instant>) {
        taken.clear();
        let mut state = self.state.lock();
        while state.requests.is_empty() {
            match deadline {
                Some(deadline) if Instant::now() >= deadline => return,
                Some(deadline) => _ = self.wake.wait_until(&mut state, deadline),
                None => self.wake.wait(&mut state),
            }
        }
        std::mem::swap(&mut state.requests, taken);
    }

    /// Closes the queue, dropping the waiting requests and all later ones.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        let dropped = std::mem::take(&mut state.requests);
        drop(state);
        drop(dropped);
        self.room.close();
    }
}

fn kib(bytes: usize) -> usize {
    bytes.div_ceil(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_text_beyond_the_limit_waits_for_all_permits() {
        let queue = Queue::new(64 * 1024);
        let all = queue.reserve(1024 * 1024).await.unwrap();
        assert_eq!(queue.room.available_permits(), 0);
        drop(all);
        assert_eq!(queue.room.available_permits(), 64);
    }
}
