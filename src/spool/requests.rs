//! The queue of requests to the spool's writer thread, and the batching for group commit.
//!
//! At low load a request wakes the writer at once. Under load many commits should share one sync,
//! so the writer waits a moment, but only while commits arrive fast and more messages are being
//! received; see [`Queue::take`].

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::entry::IndexEntry;
use super::error::SpoolError;
use super::format::{Kind, Location};
use super::record::{ChunkLocation, EntryChange, RemovalReason};
use super::state::StatusUpdate;
use super::{EntryId, Ownership};

/// The batch size at which the writer stops waiting for more commits.
const BATCH_COMMITS: usize = 32;
/// The writer stops filling a batch if no commit arrives within this time.
const COMMIT_GAP_MAX: Duration = Duration::from_millis(1);
/// The longest time that the writer waits to fill a batch of commits.
const LINGER_MAX: Duration = Duration::from_millis(5);
/// The writer waits to fill a batch only if the average time between commits is shorter than this.
const FAST_COMMIT_INTERVAL: Duration = Duration::from_millis(1);
/// The average batch size that indicates many clients. From this size on, the writer waits even if
/// no message is being received, because one will probably begin.
const CROWDED_COMMITS: usize = 4;
/// How long the writer waits for another message to begin, when there are many clients.
const NEW_DRAFT_WAIT: Duration = Duration::from_micros(400);

/// A request to the spool's writer thread.
pub(super) enum Request {
    /// Appends chunks of a large message.
    Chunks {
        id: EntryId,
        texts: Vec<Bytes>,
        answer: oneshot::Sender<Result<(), SpoolError>>,
        room: MemoryPermit,
    },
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
    Seal { segment: u32, answer: mpsc::Sender<()> },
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
    pub(super) recipients: usize,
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
    pub(super) answer: mpsc::Sender<bool>,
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
        text: Vec<u8>,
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
    /// The number of messages that are being received, whose commits the writer expects.
    drafts: AtomicUsize,
    room: Arc<Semaphore>,
    /// The total permits of `room`, one per KiB. A larger request takes all of them instead of
    /// waiting forever.
    room_max: u32,
}

#[derive(Default)]
struct State {
    requests: Vec<Request>,
    commits: usize,
    /// The number of commits that wakes the writer; 0 while it is awake.
    wake_at: usize,
    closed: bool,
}

/// A guard that counts a message as being received, so that the writer expects its commit.
pub(super) struct ExpectedCommit(Arc<Queue>);

impl Drop for ExpectedCommit {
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
        let commit = matches!(request, Request::Commit(_));
        let urgent = matches!(request, Request::Flush(_) | Request::Close(_));
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        state.requests.push(request);
        #[cfg(feature = "testing")]
        self.pushed.notify_one();
        state.commits += usize::from(commit);
        // Any request wakes an idle writer. A writer that is filling a batch wakes only for enough
        // commits, a flush or a close.
        let wake = match state.wake_at {
            0 => false,
            1 => true,
            enough => urgent || state.commits >= enough,
        };
        if wake {
            state.wake_at = 0;
            drop(state);
            self.wake.notify_one();
        }
    }

    /// Counts a message as being received, until the returned guard is dropped.
    pub(super) fn expect_commit(self: &Arc<Self>) -> ExpectedCommit {
        self.drafts.fetch_add(1, Ordering::Relaxed);
        ExpectedCommit(Arc::clone(self))
    }

    /// Returns the number of messages that are being received.
    pub(super) fn drafts(&self) -> usize {
        self.drafts.load(Ordering::Relaxed)
    }

    /// Waits for requests until `deadline`, and moves all of them into `taken`. The buffers are
    /// swapped to reuse memory.
    pub(super) fn take(
        &self,
        taken: &mut Vec<Request>,
        rate: &mut CommitRate,
        deadline: Option<Instant>,
    ) {
        taken.clear();
        let mut state = self.state.lock();
        while state.requests.is_empty() {
            let now = Instant::now();
            let left = deadline.map(|deadline| deadline.saturating_duration_since(now));
            if left.is_some_and(|left| left.is_zero()) {
                return;
            }
            self.sleep(&mut state, 1, left);
        }
        if state.commits > 0 && rate.is_fast() {
            self.linger(&mut state, rate.is_crowded());
        }
        rate.record_round(state.commits, Instant::now());
        state.commits = 0;
        std::mem::swap(&mut state.requests, taken);
    }

    /// Waits briefly for commits that are expected soon, so that they can share one sync.
    fn linger(&self, state: &mut MutexGuard<'_, State>, crowded: bool) {
        let start = Instant::now();
        loop {
            let before = state.commits;
            // A draft counts until its commit is confirmed, so `begun` includes the queued commits.
            let begun = self.drafts.load(Ordering::Relaxed);
            let all_here = before >= begun;
            if before >= BATCH_COMMITS || (all_here && !crowded) || start.elapsed() >= LINGER_MAX {
                return;
            }
            let (enough, pause) = if all_here {
                (before + 1, NEW_DRAFT_WAIT)
            } else {
                (begun.min(BATCH_COMMITS), COMMIT_GAP_MAX)
            };
            self.sleep(state, enough.max(2), Some(pause));
            if state.commits == before
                && (!all_here || self.drafts.load(Ordering::Relaxed) <= begun)
            {
                return;
            }
        }
    }

    fn sleep(&self, state: &mut MutexGuard<'_, State>, wake_at: usize, timeout: Option<Duration>) {
        state.wake_at = wake_at;
        match timeout {
            Some(timeout) => _ = self.wake.wait_for(state, timeout),
            None => self.wake.wait(state),
        }
        state.wake_at = 0;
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

/// Measures how fast commits arrive.
#[derive(Debug)]
pub(super) struct CommitRate {
    last: Option<Instant>,
    /// Moving average of the time between commits.
    between: Duration,
    /// The moving average of the commits per batch, multiplied by 16.
    round: usize,
}

impl CommitRate {
    pub(super) fn new() -> Self {
        Self { last: None, between: Duration::from_secs(1), round: 0 }
    }

    fn is_fast(&self) -> bool {
        self.between < FAST_COMMIT_INTERVAL
    }

    fn is_crowded(&self) -> bool {
        self.round >= CROWDED_COMMITS * 16
    }

    fn record_round(&mut self, commits: usize, now: Instant) {
        if commits > 0 {
            self.round = self.round - self.round / 16 + commits;
        }
        let Some(commits) = u32::try_from(commits).ok().filter(|commits| *commits > 0) else {
            return;
        };
        if let Some(last) = self.last.replace(now) {
            // Limit the effect of a pause, so that a burst after it is recognized soon.
            let between = (now - last).min(Duration::from_millis(20)) / commits;
            let weight = commits.min(8);
            self.between = (self.between.min(Duration::from_millis(20)) * (16 - weight)
                + between * weight)
                / 16;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rate(between: Duration, commits: usize, rounds: u32) -> CommitRate {
        let mut rate = CommitRate::new();
        let start = Instant::now();
        for round in 0..rounds {
            rate.record_round(commits, start + between * round);
        }
        rate
    }

    #[test]
    fn the_writer_waits_only_while_commits_arrive_fast() {
        assert!(!rate(Duration::from_millis(10), 1, 1000).is_fast());
        assert!(!rate(Duration::from_millis(1), 1, 1000).is_fast());
        assert!(rate(Duration::from_micros(150), 1, 100).is_fast());
        assert!(rate(Duration::from_millis(2), 20, 100).is_fast());
        assert!(!CommitRate::new().is_fast());
    }

    #[test]
    fn a_burst_after_a_pause_is_fast_again() {
        let mut rate = rate(Duration::from_micros(150), 1, 100);
        let mut now = Instant::now() + Duration::from_secs(60);
        rate.record_round(1, now);
        assert!(!rate.is_fast());
        for _ in 0..40 {
            now += Duration::from_micros(150);
            rate.record_round(1, now);
        }
        assert!(rate.is_fast());
    }

    #[tokio::test]
    async fn a_text_beyond_the_limit_waits_for_all_permits() {
        let queue = Queue::new(64 * 1024);
        let all = queue.reserve(1024 * 1024).await.unwrap();
        assert_eq!(queue.room.available_permits(), 0);
        drop(all);
        assert_eq!(queue.room.available_permits(), 64);
    }
}
