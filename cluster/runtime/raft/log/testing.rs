//! Helpers for tests of the log, and its check on a disk that becomes full at random moments.
#![allow(clippy::unwrap_used, reason = "only tests use this")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_state::{Command, Request, mix};
use mxfleet_util::UnixTime;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
use openraft::{EntryPayload, RaftLogReader as _};

use super::{FileDisk, Guard, LogStore};
use crate::raft::log_id;
use crate::raft::{Batch, Entry, Vote};

const ROUNDS: u64 = 4;
/// A write that takes longer waits for space.
const WRITE_TIMEOUT: Duration = Duration::from_millis(250);

pub(super) fn log_at(dir: &Path) -> LogStore {
    let disk = Arc::new(FileDisk::open(dir).unwrap());
    LogStore::open(disk, Some(Guard::open(&dir.join("guard")).unwrap())).unwrap()
}

pub(super) fn entry(index: u64, bytes: usize) -> Entry {
    // Text that does not compress.
    let actor = (0..bytes as u64).map(|n| char::from(b' ' + mix(n).to_le_bytes()[0] % 94));
    let actor = actor.collect::<String>();
    let request = Request::new(index.into(), actor, UnixTime::EPOCH, Command::Tick);
    let payload = EntryPayload::Normal(Batch::new(&[request]).unwrap());
    Entry { log_id: log_id(1, 1, index), payload }
}

/// What the log reported as durable.
#[derive(Default)]
struct Acknowledged {
    entries: u64,
    term: u64,
}

impl Acknowledged {
    /// Whether the log has all of it.
    async fn check(&mut self, log: &mut LogStore) {
        let state = log.get_log_state().await.unwrap();
        let end = state.last_log_id.map_or(0, |id| id.index + 1);
        assert!(end >= self.entries, "{end} entries of {}", self.entries);
        let vote = log.read_vote().await.unwrap();
        let term = vote.map_or(0, |vote| vote.leader_id().term);
        assert!(term >= self.term, "voted in term {term}, not {}", self.term);
        for found in log.try_get_log_entries(..).await.unwrap() {
            assert_eq!(found, entry(found.log_id.index, size(found.log_id.index)));
        }
        // Writes that were not acknowledged may be there as well.
        (self.entries, self.term) = (end, term);
    }

    /// Write up to `entries` entries, until the disk is full.
    async fn write(&mut self, log: &mut LogStore, entries: u64) {
        for _ in 0..entries {
            let next = entry(self.entries, size(self.entries));
            match tokio::time::timeout(WRITE_TIMEOUT, log.blocking_append([next])).await {
                Ok(Ok(())) => self.entries += 1,
                Ok(Err(_)) | Err(_) => break,
            }
        }
        let vote = Vote::new(self.term + 1, 1);
        if let Ok(Ok(())) = tokio::time::timeout(WRITE_TIMEOUT, log.save_vote(&vote)).await {
            self.term += 1;
        }
    }
}

fn size(index: u64) -> usize {
    usize::try_from(mix(index) % 60_000).unwrap()
}

/// Write to a log in the folder `place` while its disk is full, and panic if the log does not open
/// or loses what it has acknowledged.
///
/// The disk needs 40 MiB. `fill` must use all its space except the given number of bytes, until the
/// value that it returns is dropped.
pub async fn check_log_on_a_full_disk<Filler>(place: &Path, fill: impl Fn(u64) -> Filler) {
    let mut acked = Acknowledged::default();
    for round in 0..ROUNDS {
        let mut log = log_at(place);
        acked.check(&mut log).await;
        acked.write(&mut log, mix(round) % 100).await;
        if acked.entries > 100 {
            log.purge(log_id(1, 1, acked.entries - 50)).await.unwrap();
        }
        let filler = fill(mix(round + 1000) % (6 << 20));
        acked.write(&mut log, 150).await;
        drop(log);
        for _ in 0..3 {
            let mut log = log_at(place);
            acked.check(&mut log).await;
            acked.write(&mut log, 20).await;
        }
        drop(filler);
    }
    let mut log = log_at(place);
    acked.check(&mut log).await;
    for index in acked.entries..acked.entries + 20 {
        log.blocking_append([entry(index, size(index))]).await.unwrap();
    }
}
