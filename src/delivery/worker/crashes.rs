//! Detects poison messages by counting, for each message, how often the node has died while
//! processing it.
//!
//! A process cannot record its own death. So for each message that is being processed, a file holds
//! the count that applies if the process dies now. The file is not synced: the page cache survives
//! a crash, and a power loss is not the fault of a message.
//!
//! The first count is cheap and coarse: it makes every message in progress a *suspect*. A suspect's
//! count rises further only if the process dies while the suspect's future is being polled, and
//! only one suspect is polled at a time. So a suspect that waits for a server, a disk or its turn
//! is not blamed for a kill or for another message's crash. Only a crash counts in full, because on
//! a busy host a kill often hits some suspect.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use mxfleet_spool::EntryId;
use mxfleet_util::block_in_place;
use parking_lot::Mutex;

/// The amount that a crash adds to a message's count. Any other death of the process adds 1, since
/// it may be a crash that left no sign.
pub(super) const CRASH_WEIGHT: u8 = 5;
/// The crash count at which a message is considered poison.
pub(super) const POISON_THRESHOLD: u8 = 3 * CRASH_WEIGHT;
/// The size of a slot in the file, which holds a queue ID, a count, a zero byte and a CRC-32.
const SLOT_BYTES: usize = 16;
/// The file space that is allocated in advance, so that counting works on a full disk.
const RESERVED_BYTES: u64 = 64 << 10;

/// How the previous `mxfleet` process on this host ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreviousExit {
    /// The process aborted, or ran out of memory.
    Crash,
    /// The process was most likely stopped or killed, or the machine lost power.
    Unexplained,
}

/// The crash count of each suspect message, as counted on this host or reported by other hosts.
#[derive(Debug)]
pub struct CrashCounts {
    /// The file that stores the counts, or `None` if it could not be opened.
    file: Option<File>,
    has_failed: AtomicBool,
    /// The index of the file's slots. Every delivery needs it, so it is never locked during a
    /// write, which may hang.
    table: Mutex<SlotTable>,
    /// The lock that keeps file writes in the same order as the changes to a suspect's count.
    changing: Mutex<()>,
    turn: tokio::sync::Mutex<()>,
}

/// The in-memory index of the slots in the crash file. If a message has several slots, the highest
/// count applies.
#[derive(Debug, Default)]
struct SlotTable {
    /// The crash count and the file slot of each suspect message.
    suspects: HashMap<EntryId, (u8, u64)>,
    free: Vec<u64>,
    slots: u64,
}

impl SlotTable {
    fn allocate(&mut self) -> u64 {
        self.free.pop().unwrap_or_else(|| {
            self.slots += 1;
            self.slots - 1
        })
    }
}

impl CrashCounts {
    /// Opens or creates the file of crash counts. If that fails, mail is still delivered, but
    /// crashes are not counted.
    pub fn open(path: &Path, exit: PreviousExit) -> Self {
        let mut bytes = Vec::new();
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path);
        let file = file.and_then(|mut file| file.read_to_end(&mut bytes).map(|_| file));
        let (has_failed, table, changing, turn) = Default::default();
        let mut crashes = Self { file: None, has_failed, table, changing, turn };
        crashes.file = file.map_err(|error| crashes.warn(&error)).ok();
        if let Some(file) = &crashes.file {
            // The error is ignored: without `fallocate`, the file merely has no reserved space.
            let _ =
                rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, RESERVED_BYTES);
        }
        let mut table = SlotTable::default();
        for (slot, bytes) in (0..).zip(bytes.as_chunks().0) {
            table.slots += 1;
            let Some((id, count)) = decode(bytes) else {
                table.free.push(slot);
                continue;
            };
            if let Some(other) = table.suspects.insert(id, (count, slot)) {
                let ((lower, unused), (mut count, slot)) =
                    (other.min((count, slot)), other.max((count, slot)));
                let was_running = count - lower == 1;
                if was_running && exit == PreviousExit::Crash {
                    count = lower.saturating_add(CRASH_WEIGHT);
                    crashes.write(slot, &encode(id, count));
                }
                table.suspects.insert(id, (count, slot));
                crashes.write(unused, &[0; SLOT_BYTES]);
                table.free.push(unused);
            }
        }
        Self { table: Mutex::new(table), ..crashes }
    }

    /// Runs `work` so that a crash during it counts against the message `id`. Calls must not be
    /// nested.
    pub(super) async fn run_tracked<F: Future>(
        &self,
        id: EntryId,
        mut work: Pin<&mut F>,
    ) -> F::Output {
        let count = self.count(id);
        if count == 0 {
            let _mark = self.mark(id, CRASH_WEIGHT);
            return work.await;
        }
        loop {
            let turn = self.turn.lock().await;
            let mark = self.mark(id, count.saturating_add(1));
            if let Poll::Ready(result) = futures_util::poll!(work.as_mut()) {
                return result;
            }
            drop((mark, turn));
            futures_util::pending!(); // until the work wakes this task
        }
    }

    pub(super) fn count(&self, id: EntryId) -> u8 {
        self.table.lock().suspects.get(&id).map_or(0, |(count, _)| *count)
    }

    /// Returns all suspect messages with their crash counts, in no particular order.
    pub(super) fn suspects(&self) -> Vec<(EntryId, u8)> {
        self.table.lock().suspects.iter().map(|(id, (count, _))| (*id, *count)).collect()
    }

    /// Raises the crash count of a message to the `count` that another host has reported.
    pub fn merge(&self, id: EntryId, count: u8) {
        self.change(id, |own| own.max(count));
    }

    /// Lowers the count of a poison message that an operator has released, so that one more crash
    /// holds it again.
    pub fn release(&self, id: EntryId) {
        self.change(id, |count| count.min(POISON_THRESHOLD - CRASH_WEIGHT));
    }

    /// Deletes the crash count of a message that has left the spool.
    pub(super) fn forget(&self, id: EntryId) {
        self.change(id, |_| 0);
    }

    fn change(&self, id: EntryId, new: impl FnOnce(u8) -> u8) {
        let _changing = block_in_place(|| self.changing.lock());
        let (count, slot) = self.table.lock().suspects.get(&id).copied().unzip();
        match (new(count.unwrap_or(0)), slot) {
            (0, None) => {}
            (0, Some(slot)) => {
                self.table.lock().suspects.remove(&id);
                self.clear(slot);
            }
            (count, slot) => {
                let slot = slot.unwrap_or_else(|| self.table.lock().allocate());
                self.write(slot, &encode(id, count));
                self.table.lock().suspects.insert(id, (count, slot));
            }
        }
    }

    fn mark(&self, id: EntryId, count: u8) -> ProvisionalCount<'_> {
        let slot = self.table.lock().allocate();
        self.write(slot, &encode(id, count));
        ProvisionalCount { crashes: self, slot }
    }

    fn clear(&self, slot: u64) {
        self.write(slot, &[0; SLOT_BYTES]);
        self.table.lock().free.push(slot);
    }

    fn write(&self, slot: u64, bytes: &[u8; SLOT_BYTES]) {
        if let Some(file) = &self.file
            && let Err(error) =
                block_in_place(|| file.write_all_at(bytes, slot * SLOT_BYTES as u64))
        {
            self.warn(&error);
        }
    }

    fn warn(&self, error: &io::Error) {
        if !self.has_failed.swap(true, Ordering::Relaxed) {
            tracing::warn!(%error, "cannot count crashes, so a poison message may not be held");
        }
    }
}

/// A guard for a crash count that applies only if the process dies before the guard is dropped.
struct ProvisionalCount<'a> {
    crashes: &'a CrashCounts,
    slot: u64,
}

impl Drop for ProvisionalCount<'_> {
    fn drop(&mut self) {
        self.crashes.clear(self.slot);
    }
}

fn encode(id: EntryId, count: u8) -> [u8; SLOT_BYTES] {
    let mut bytes = [0; SLOT_BYTES];
    bytes[..8].copy_from_slice(&id.micros().to_le_bytes());
    bytes[8..10].copy_from_slice(&id.node().to_le_bytes());
    bytes[10] = count;
    let checksum = crc32fast::hash(&bytes[..12]);
    bytes[12..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

fn decode(bytes: &[u8; SLOT_BYTES]) -> Option<(EntryId, u8)> {
    let node = u16::from_le_bytes([bytes[8], bytes[9]]);
    let (id, count) = (EntryId::new(u64::from_le_bytes(*bytes.first_chunk()?), node)?, bytes[10]);
    (encode(id, count) == *bytes).then_some((id, count))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn only_the_message_that_runs_at_each_crash_becomes_poison() {
        let dir = tempfile::tempdir().unwrap();
        let file = |run: u8| dir.path().join(run.to_string());
        let [poison, waiting, finished] = [1, 2, 3].map(|us| EntryId::new(us, 1).unwrap());
        for run in 0..3 {
            let crashes = CrashCounts::open(&file(run), PreviousExit::Crash);
            crashes.run_tracked(finished, pin!(async {})).await;
            let slow_server = pin!(std::future::pending::<()>());
            let crash = pin!(async {
                tokio::task::yield_now().await;
                std::fs::copy(file(run), file(run + 1)).unwrap();
            });
            tokio::select! {
                () = crashes.run_tracked(waiting, slow_server) => {}
                () = crashes.run_tracked(poison, crash) => {}
            }
        }
        std::fs::copy(file(3), file(4)).unwrap();
        assert!(
            CrashCounts::open(&file(4), PreviousExit::Unexplained).count(poison) < POISON_THRESHOLD,
            "after a kill"
        );
        let reopened = || CrashCounts::open(&file(3), PreviousExit::Crash);
        assert_eq!(
            [poison, waiting, finished].map(|id| reopened().count(id)),
            [POISON_THRESHOLD, CRASH_WEIGHT, 0]
        );
        reopened().merge(poison, 1);
        reopened().release(poison);
        reopened().forget(waiting);
        assert_eq!(reopened().suspects(), [(poison, POISON_THRESHOLD - CRASH_WEIGHT)]);
    }
}
