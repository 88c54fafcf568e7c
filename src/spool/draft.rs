//! Writes one incoming message to the spool.
//!
//! Most messages stay in memory until they are complete, and wake the writer once. A very large
//! one, or any beyond a chunk while memory is short, is sent to the writer in steps: one is written
//! while the next is filled. On the disk, a small message is one record, and all others are in
//! chunks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mxfleet_base::smtp::Envelope;
use mxfleet_base::system::clock::micros;
use mxfleet_base::system::queue_clock::DRIFT_MAX;
use mxfleet_state::HostId;
use mxfleet_util::{Since, spawn_blocking};
use tokio::sync::oneshot;

use super::error::SpoolError;
use super::format::CHUNK_BYTES;
use super::fresh::Reservation;
use super::item::Parties;
use super::message::{Message, TextReader};
use super::record::ChunkLocation;
use super::replica::{Replica, TextStream};
use super::requests::{Commit, IncomingGuard, Receipt, Request};
use super::shared::Shared;
use super::state::{MessageCopy, Queued, RecipientOutcome, RecipientState, updates_for};
use super::{EntryId, MessageRecord, Ownership};

/// How often a waiting draft checks whether the disk has stalled. Nearly all messages are stored
/// before the first check.
const STALL_CHECK_EVERY: Duration = Duration::from_secs(1);
/// The minimum chunk size. Smaller chunks would consist mostly of record headers.
const CHUNK_BYTES_MIN: usize = 4 * 1024;
/// The maximum size of an envelope as JSON. A thousand recipients of the greatest length need far
/// less.
const ENVELOPE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A message being written. Dropping it without [`Draft::commit`] discards it.
pub struct Draft {
    shared: Arc<Shared>,
    /// Counts the message for [`Spool::incoming`](super::Spool::incoming) until it is stored.
    incoming: Option<IncomingGuard>,
    id: EntryId,
    /// The text that the writer has not received yet.
    buffer: Vec<u8>,
    /// The shared memory that is reserved while `buffer` is larger than a session's own allowance.
    reservation: Option<Reservation>,
    /// The size of the whole text, if `buffer` was allocated for it, or else 0.
    expected_bytes: usize,
    bytes: u64,
    /// The number of chunks that the writer has received.
    chunks: usize,
    /// Copies the message to another host.
    replica: Option<Arc<dyn Replica>>,
    /// Sends the text of a large message to the holder of its copy while the text arrives.
    stream: Option<TextStream>,
    /// Whether the next chunk may be streamed to the host that will hold the copy.
    streams: bool,
    in_flight: Option<oneshot::Receiver<Result<(), SpoolError>>>,
    /// Whether a call on the draft failed or was canceled, so that text is missing.
    broken: bool,
    /// Whether the commit has been sent to the writer.
    ended: bool,
    /// Whether the message is on its way to the quarantine, so that no client waits for it.
    is_rejected: bool,
}

impl Draft {
    pub(super) fn new(
        shared: &Arc<Shared>,
        id: EntryId,
        replica: Option<Arc<dyn Replica>>,
    ) -> Self {
        Self {
            incoming: Some(shared.queue.count_incoming()),
            shared: Arc::clone(shared),
            id,
            buffer: Vec::new(),
            reservation: None,
            expected_bytes: 0,
            bytes: 0,
            chunks: 0,
            replica,
            stream: None,
            streams: true,
            in_flight: None,
            broken: false,
            ended: false,
            is_rejected: false,
        }
    }

    /// Allocates the memory for a text of `bytes` at once if the limits allow that, because a
    /// buffer that grows is copied each time.
    pub(super) fn with_size(mut self, bytes: u64) -> Self {
        let (limits, bytes) = (&self.shared.limits, usize::try_from(bytes).unwrap_or(usize::MAX));
        let is_small = bytes <= limits.inline_message_bytes_max;
        if !is_small && bytes <= limits.fresh_message_bytes_max {
            self.reservation = self.shared.fresh.reserve(bytes);
        }
        if is_small || self.reservation.is_some() {
            (self.buffer, self.expected_bytes) = (Vec::with_capacity(bytes), bytes);
        }
        self
    }

    /// Returns the queue ID that the message will have.
    pub fn id(&self) -> EntryId {
        self.id
    }

    /// Returns a future that completes when the disk has stalled. Calls on the draft wait as long
    /// as the disk does, so a caller that owes a client a reply should cancel them at that point.
    pub fn stall(&self) -> impl Future<Output = ()> + use<> {
        let shared = Arc::clone(&self.shared);
        async move {
            while !shared.is_stalled() {
                tokio::time::sleep(STALL_CHECK_EVERY).await;
            }
        }
    }

    /// Appends text as the client sent it: dot-stuffed, with CRLF, without the final dot. Waits if
    /// the disk is slower than the client.
    ///
    /// # Errors
    ///
    /// Returns [`SpoolError::TooLarge`] if the text would reach 4 GiB. Also fails if the disk is
    /// full or failing, or the spool is closed; after that, or after a canceled call, the draft
    /// only returns [`SpoolError::Incomplete`].
    pub async fn push(&mut self, mut text: &[u8]) -> Result<(), SpoolError> {
        if self.broken {
            return Err(SpoolError::Incomplete);
        }
        let bytes = self.bytes + text.len() as u64;
        // The index stores the size in 32 bits.
        if bytes > u64::from(u32::MAX) {
            return Err(SpoolError::TooLarge);
        }
        self.bytes = bytes;
        // If this future is cancelled while it waits, the rest of `text` is lost.
        self.broken = true;
        while !text.is_empty() {
            let filled = self.buffer.len() % self.chunk_bytes();
            if filled == 0 && !self.buffer.is_empty() && !self.grow() {
                self.send_buffer().await?;
            }
            let (now, later) = text.split_at(text.len().min(self.chunk_bytes() - filled));
            self.buffer.extend_from_slice(now);
            text = later;
        }
        self.broken = false;
        Ok(())
    }

    /// Makes room for another chunk in the buffer. Returns `false` if the memory limits do not
    /// allow that.
    fn grow(&mut self) -> bool {
        let (limits, length) = (&self.shared.limits, self.buffer.len());
        // A small message needs no reservation: it is written as one record with its envelope.
        if self.chunks == 0 && length < limits.inline_message_bytes_max.max(self.expected_bytes) {
            return true;
        }
        if length >= limits.fresh_message_bytes_max {
            return false;
        }
        let capacity = (length + self.chunk_bytes()).next_power_of_two();
        // The old reservation is released first, so that it does not count against the new one.
        self.reservation = None;
        self.reservation = self.shared.fresh.reserve(capacity);
        if self.reservation.is_some() {
            self.buffer.reserve_exact(capacity - length);
        }
        self.reservation.is_some()
    }

    fn chunk_bytes(&self) -> usize {
        self.shared.limits.inline_message_bytes_max.clamp(CHUNK_BYTES_MIN, CHUNK_BYTES)
    }

    /// Returns a reader of the text written so far. The text can be read several times.
    ///
    /// # Errors
    ///
    /// Returns [`SpoolError::Incomplete`] if an earlier failure has lost text. For a message that
    /// is partly on disk, also fails if its chunks cannot be written or opened, or the spool is
    /// closed.
    pub async fn text(&mut self) -> Result<TextReader, SpoolError> {
        if self.broken {
            return Err(SpoolError::Incomplete);
        }
        if self.chunks == 0 {
            let text = self.shared.fresh.wrap(self.buffer.clone()).0;
            return Ok(TextReader::in_memory(&self.shared, self.id, text));
        }
        if !self.buffer.is_empty() {
            // If this future is canceled while it waits, the buffered text is lost.
            self.broken = true;
            self.send_buffer().await?;
            self.broken = false;
        }
        self.chunks_written().await?;
        let mut parts = self.parts().await?;
        loop {
            let (shared, id, tried) = (Arc::clone(&self.shared), self.id, parts.clone());
            let opened = spawn_blocking(move || TextReader::of_draft(&shared, id, parts));
            let error = match opened.await.map_err(|_| SpoolError::Closed)? {
                Ok(reader) => return Ok(reader),
                Err(error) => error,
            };
            // Compaction may have moved a chunk meanwhile.
            parts = self.parts().await?;
            if parts == tried {
                return Err(SpoolError::Disk(error.to_string()));
            }
        }
    }

    /// Returns where the chunks are that the writer has received.
    async fn parts(&mut self) -> Result<Vec<ChunkLocation>, SpoolError> {
        let (answer, answered) = oneshot::channel();
        self.shared.queue.push(Request::Parts { id: self.id, answer });
        let parts = answered.await.map_err(|_| SpoolError::Closed)?;
        // Chunks are missing if the disk has failed.
        (parts.len() == self.chunks).then_some(parts).ok_or(SpoolError::Incomplete)
    }

    /// Discards the text, and begins again with the same queue ID.
    pub fn restart(self) -> Self {
        let (shared, id) = (Arc::clone(&self.shared), self.id);
        let replica = self.replica.clone();
        drop(self);
        // Another host may still have the first text, so the new text is not streamed, but sent
        // when it is complete.
        let mut draft = Self::new(&shared, id, replica);
        draft.streams = false;
        draft
    }

    /// Stores the complete message, on this host and through the [`Replica`]. After `Ok`, message
    /// and envelope are on stable storage.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or failing, the spool is closed, the envelope is too large, or
    /// text or recipients are missing. Returns [`SpoolError::NotCopied`] if no host can store a
    /// required copy. After an error, or if this future is canceled, this host never delivers the
    /// message, unless it is a requeued one.
    pub async fn commit(mut self, mut envelope: Envelope) -> Result<Queued, SpoolError> {
        self.correct_date(&mut envelope.origin.received_at_us);
        let states = vec![RecipientState::default(); envelope.recipients.len()];
        let replica = self.replica.clone();
        let holder = replica.as_ref().and_then(|it| it.holder_for(&envelope, self.stream.as_ref()));
        let ownership = self.first_ownership(holder);
        // Until the end of this function, another host that asks about the message gets "busy", not
        // "missing".
        let mut storing = replica.as_ref().map(|_| self.shared.begin_storing(self.id, ownership));
        // A requeued message releases its original wherever it turns up, even after an error here.
        // A tombstone would then end both.
        let is_requeued = envelope.requeued_from.is_some();
        storing.iter_mut().for_each(|storing| storing.may_stay = is_requeued);
        let whole = MessageCopy { envelope, states, ownership };
        let (queued, stored) = self.store(whole).await?;
        let receipt = match replica {
            // The text is in memory, so both hosts can store it at the same time. A requeued message
            // must be on the disk with its original first, or a crash could leave both to be sent.
            Some(replica) if queued.text.is_some() && !is_requeued => {
                tokio::try_join!(stored, replica.copy(&queued, ownership, None))?.0
            }
            // The copy may have to be read from this disk, so it waits for the sync.
            Some(replica) => {
                let receipt = stored.await?;
                replica.copy(&queued, ownership, self.stream.take()).await?;
                receipt
            }
            None => stored.await?,
        };
        // Every earlier return drops the receipt, and the writer then removes the message.
        receipt.claim();
        storing.iter_mut().for_each(|storing| storing.may_stay = true);
        Ok(queued)
    }

    /// Stores a message that another host has copied or transferred to this one.
    ///
    /// # Errors
    ///
    /// Returns [`SpoolError::Incomplete`] if text is missing, the states do not match the
    /// recipients, or the message has ended. Also fails if the disk is full or failing,
    /// the spool is closed, or the envelope is too large.
    pub async fn commit_copy(mut self, copied: MessageCopy) -> Result<Queued, SpoolError> {
        let outcomes = copied.states.iter().map(|state| state.outcome).collect();
        if MessageRecord::new(copied.ownership, outcomes) == MessageRecord::Ended {
            return Err(SpoolError::Incomplete);
        }
        let (queued, stored) = self.store(copied).await?;
        stored.await?.claim();
        Ok(queued)
    }

    /// Stores a rejected message in the quarantine, and leaves its copy for later. Each of the
    /// `states` must have an outcome. The future completes after the next sync, which may take a
    /// second, but [`Spool::flush_kept`](super::Spool::flush_kept) knows of the message at once.
    ///
    /// # Errors
    ///
    /// Fails like [`Draft::commit_copy`].
    pub fn quarantine(
        mut self,
        envelope: Envelope,
        states: Vec<RecipientState>,
    ) -> impl Future<Output = Result<(), SpoolError>> {
        (self.stream, self.streams, self.is_rejected) = (None, false, true);
        self.shared.quarantining.lock().insert(self.id);
        async move {
            let ownership = self.first_ownership(None);
            let (_, stored) = self.store(MessageCopy { envelope, states, ownership }).await?;
            stored.await?.claim();
            self.replica.iter().for_each(|replica| replica.copy_later(self.id));
            Ok(())
        }
    }

    /// Stores the renewal of a kept message, with the states of its recipients.
    ///
    /// # Errors
    ///
    /// Fails like [`Draft::commit_copy`].
    pub async fn commit_renewal(
        self,
        old: &Message,
        version: Since<19>,
    ) -> Result<Queued, SpoolError> {
        let ownership = Ownership::new(self.shared.node_id, None).with_copies_kept(version);
        let (envelope, states) = (Envelope::clone(&old.envelope), old.states.clone());
        self.commit_copy(MessageCopy { envelope, states, ownership }).await
    }

    fn first_ownership(&self, holder: Option<HostId>) -> Ownership {
        let first = Ownership::new(self.shared.node_id, holder);
        let version = self.replica.as_ref().and_then(|replica| replica.copies_kept());
        version.map_or(first, |version| first.with_copies_kept(version))
    }

    /// Replaces the time of arrival if the wall clock is or has been wrong. If a message's ID is
    /// ahead of the clock, the trace files the message under this time, so the time must be as
    /// unique as the ID.
    fn correct_date(&self, received_at_us: &mut u64) {
        let Some(clock) = self.shared.clock.get() else { return };
        let date_us = clock.date_us(self.id.time());
        if date_us != self.id.micros() || date_us.abs_diff(*received_at_us) > micros(DRIFT_MAX) {
            *received_at_us = date_us;
        }
    }

    /// Sends the commit to this host's writer. The message is deleted again unless the caller
    /// claims the receipt that the returned future yields.
    async fn store(
        &mut self,
        copied: MessageCopy,
    ) -> Result<(Queued, impl Future<Output = Result<Receipt, SpoolError>> + use<>), SpoolError>
    {
        let MessageCopy { envelope, states, ownership } = copied;
        let is_needed =
            states.iter().any(|state| state.outcome.is_none_or(RecipientOutcome::is_kept));
        if self.broken || !is_needed || states.len() != envelope.recipients.len() {
            return Err(SpoolError::Incomplete);
        }
        let json = serde_json::to_vec(&envelope).map_err(|_| SpoolError::Incomplete)?;
        if json.len() > ENVELOPE_BYTES_MAX {
            return Err(SpoolError::TooLarge);
        }
        let ((rest, kept), is_whole) = (self.take_buffer(), self.chunks == 0);
        let (mut text, mut last_chunks) = (rest.clone(), Vec::new());
        if !is_whole || rest.len() > self.shared.limits.inline_message_bytes_max {
            last_chunks = self.next_chunks(std::mem::take(&mut text)).await?;
        }
        // This is the backpressure: sessions wait while the writer has too many bytes to write.
        let room = self.shared.queue.reserve(rest.len() + json.len()).await?;
        let (answer, answered) = oneshot::channel();
        // The writer now owns the chunks, so dropping this draft must not discard them.
        self.ended = true;
        self.shared.queue.push(Request::Commit(Box::new(Commit {
            id: self.id,
            envelope: json,
            parties: Parties::of(&envelope),
            text_crc: crc32fast::hash(&text),
            text,
            chunks: self.chunks + last_chunks.len(),
            last_chunks,
            updates: updates_for(&states),
            ownership,
            is_urgent: !self.is_rejected,
            answer,
            room,
        })));
        let queued = Queued {
            id: self.id,
            bytes: self.bytes,
            envelope: Arc::new(envelope),
            text: (kept && is_whole).then_some(rest),
            states,
            hold: ownership.hold_for(self.shared.node_id),
        };
        let incoming = self.incoming.take();
        let stored = async move {
            let receipt = answered.await.map_err(|_| SpoolError::Closed)?;
            drop(incoming);
            receipt
        };
        Ok((queued, stored))
    }

    /// Takes the buffered text, and returns with it whether the cache limit lets it stay in memory.
    fn take_buffer(&mut self) -> (Bytes, bool) {
        self.reservation = None;
        self.shared.fresh.wrap(std::mem::take(&mut self.buffer))
    }

    async fn send_buffer(&mut self) -> Result<(), SpoolError> {
        let (text, _) = self.take_buffer();
        self.send_chunks(text).await
    }

    /// Sends a part of the text to the writer, which appends it as chunks.
    pub(super) async fn send_chunks(&mut self, text: Bytes) -> Result<(), SpoolError> {
        if self.chunks == 0 && self.streams {
            self.stream = self.replica.as_ref().and_then(|replica| replica.stream(self.id));
        }
        let (bytes, texts) = (text.len(), self.next_chunks(text).await?);
        let room = self.shared.queue.reserve(bytes).await?;
        let (answer, answered) = oneshot::channel();
        self.in_flight = Some(answered);
        self.chunks += texts.len();
        self.shared.queue.push(Request::Chunks { id: self.id, texts, answer, room });
        Ok(())
    }

    /// Cuts the next part of the text into chunks, and streams it to the host that has received the
    /// earlier parts.
    async fn next_chunks(&mut self, text: Bytes) -> Result<Vec<Bytes>, SpoolError> {
        // Only one part is in flight, which bounds the memory of a client that is faster than the
        // disk.
        self.chunks_written().await?;
        self.shared.space.check(self.bytes)?;
        if let Some(stream) = self.stream.as_mut().filter(|_| self.streams && !text.is_empty()) {
            self.streams = stream.send(&text).await;
        }
        Ok(text.chunks(self.chunk_bytes()).map(|chunk| text.slice_ref(chunk)).collect())
    }

    /// Waits until the writer has written the chunks that were sent last.
    pub(super) async fn chunks_written(&mut self) -> Result<(), SpoolError> {
        match self.in_flight.take() {
            Some(answered) => answered.await.map_err(|_| SpoolError::Closed)?,
            None => Ok(()),
        }
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if self.chunks > 0 && !self.ended {
            self.shared.queue.push(Request::GiveUp(self.id));
        }
        if self.is_rejected {
            self.shared.quarantining.lock().remove(&self.id);
        }
    }
}
