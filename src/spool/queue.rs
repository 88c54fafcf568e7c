//! Requests to the writer thread.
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
use super::record::{EntryChange, Part, RemovalReason};
use super::state::StatusUpdate;
use super::{EntryId, Ownership};

/// The writer stops waiting after this number of commits.
const COMMITS_ENOUGH: usize = 32;
/// It stops waiting if no commit arrives in this time.
const GAP: Duration = Duration::from_millis(1);
/// It never waits longer.
const LINGER_MAX: Duration = Duration::from_millis(5);
/// It waits only if the average time between commits is shorter.
const FAST: Duration = Duration::from_millis(1);
/// With this number of commits per round there are many clients. Then the writer waits even if no
/// message is being received, because one will probably begin.
const MANY: usize = 4;
/// How long it waits for a message to begin.
const GRACE: Duration = Duration::from_micros(400);

/// A request to the writer.
pub(super) enum Request {
    /// Append parts of a large message.
    Chunks {
        id: EntryId,
        texts: Vec<Bytes>,
        answer: oneshot::Sender<Result<(), SpoolError>>,
        room: Room,
    },
    /// Append a small message, or the end of a large one.
    Commit(Box<Commit>),
    /// Where the chunks of a message are that is not committed yet.
    Parts { id: EntryId, answer: oneshot::Sender<Vec<Part>> },
    /// Discard the chunks of a message that was not committed.
    GiveUp(EntryId),
    /// Append a change of an entry.
    Change { id: EntryId, change: EntryChange },
    /// Copy a record for compaction.
    Copy(Box<Copy>),
    /// Seal this segment if it is the active one.
    Seal { segment: u32, answer: mpsc::Sender<()> },
    /// Sync all earlier requests.
    Flush(oneshot::Sender<Result<(), SpoolError>>),
    /// Sync, then end the thread.
    Close(oneshot::Sender<Result<(), SpoolError>>),
}

/// A part of the queue's memory limit, released on drop.
pub(super) type Room = Option<OwnedSemaphorePermit>;

/// A message to store.
pub(super) struct Commit {
    pub(super) id: EntryId,
    pub(super) envelope: Vec<u8>,
    pub(super) recipients: usize,
    /// The text of a small message.
    pub(super) text: Bytes,
    pub(super) text_crc: u32,
    /// The end of the text of a large message.
    pub(super) last_chunks: Vec<Bytes>,
    /// The number of all its chunks.
    pub(super) chunks: usize,
    /// Updates from another host.
    pub(super) updates: Vec<StatusUpdate>,
    pub(super) ownership: Ownership,
    pub(super) answer: oneshot::Sender<Result<Receipt, SpoolError>>,
    pub(super) room: Room,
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

/// A record to copy for compaction.
pub(super) struct Copy {
    pub(super) what: CopyOf,
    /// Receives whether the copy is on stable storage.
    pub(super) answer: mpsc::Sender<bool>,
}

/// The record of a [`Copy`].
pub(super) enum CopyOf {
    /// An entry in the state of `snapshot`, with its updates. Its `parts` in segment `from` were
    /// sent before as chunks with the same ID.
    IndexEntry {
        id: EntryId,
        snapshot: IndexEntry,
        ownership: Option<Location>,
        updates: Vec<StatusUpdate>,
        envelope: Vec<u8>,
        text: Vec<u8>,
        parts: Vec<Part>,
        from: u32,
    },
    /// An update that is still needed.
    Update { id: EntryId, update: StatusUpdate, from: Location },
    /// A record that ended an entry whose own record still exists in segment `home`.
    Ending { kind: Kind, id: EntryId, meta: Vec<u8>, home: u32 },
}

/// The queue of requests.
pub(super) struct Queue {
    state: Mutex<State>,
    wake: Condvar,
    /// Wakes a simulated writer.
    #[cfg(feature = "testing")]
    pub(super) pushed: tokio::sync::Notify,
    /// Messages being received.
    drafts: AtomicUsize,
    room: Arc<Semaphore>,
    /// All permits. A larger request needs all of them, and does not wait forever.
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

/// A message whose commit is expected.
pub(super) struct Expected(Arc<Queue>);

impl Drop for Expected {
    fn drop(&mut self) {
        self.0.drafts.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Queue {
    /// A queue for at most `bytes_max` of text.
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

    /// Wait until a text of `bytes` fits into the limit.
    pub(super) async fn room(&self, bytes: usize) -> Result<Room, SpoolError> {
        let permits = u32::try_from(kib(bytes)).unwrap_or(u32::MAX).min(self.room_max);
        let room = Arc::clone(&self.room).acquire_many_owned(permits).await;
        room.map(Some).map_err(|_| SpoolError::Closed)
    }

    /// Send a request to the writer. After the writer has ended it is dropped, which also drops its
    /// reply channel.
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
        // Any request ends a normal sleep, but only enough commits end a wait for more.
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

    /// Count a message that is being received, until the result is dropped.
    pub(super) fn draft_begun(self: &Arc<Self>) -> Expected {
        self.drafts.fetch_add(1, Ordering::Relaxed);
        Expected(Arc::clone(self))
    }

    /// Number of messages being received.
    pub(super) fn drafts(&self) -> usize {
        self.drafts.load(Ordering::Relaxed)
    }

    /// Wait for requests until `deadline` and take all. Swaps buffers with `taken` to reuse memory.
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

    /// Wait for commits that are expected soon.
    fn linger(&self, state: &mut MutexGuard<'_, State>, crowded: bool) {
        let start = Instant::now();
        loop {
            let before = state.commits;
            // A draft counts until its commit is confirmed, so this includes the waiting commits.
            let begun = self.drafts.load(Ordering::Relaxed);
            let all_here = before >= begun;
            if before >= COMMITS_ENOUGH || (all_here && !crowded) || start.elapsed() >= LINGER_MAX {
                return;
            }
            let (enough, pause) =
                if all_here { (before + 1, GRACE) } else { (begun.min(COMMITS_ENOUGH), GAP) };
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

    /// Reject new requests and drop the waiting ones.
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
    /// Moving average of the commits per round, in sixteenths.
    round: usize,
}

impl CommitRate {
    pub(super) fn new() -> Self {
        Self { last: None, between: Duration::from_secs(1), round: 0 }
    }

    fn is_fast(&self) -> bool {
        self.between < FAST
    }

    fn is_crowded(&self) -> bool {
        self.round >= MANY * 16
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
        let all = queue.room(1024 * 1024).await.unwrap();
        assert_eq!(queue.room.available_permits(), 0);
        drop(all);
        assert_eq!(queue.room.available_permits(), 64);
    }
}
