//! Protects the final results of messages until they reach a replica of the trace log.
//!
//! A holder deletes its copy within milliseconds after the end of a message. So the call that
//! releases the copy carries the results, and the holder keeps them in memory as a witness. It
//! writes them into its own trace only if the owner does not confirm that they are safe.
//!
//! To wait for the replica before the release would cause more duplicates after a loss. The holder
//! writes the results if the owner does not answer, has restarted, or confirms nothing for 20
//! seconds.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Envelope;
use mxfleet_base::system::clock::wall_us;
use mxfleet_spool::EntryId;
use mxfleet_state::{HostId, Person};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::batch::{AttemptResult, Attempted, Change, DayRecords};
use super::lines;

/// The minimum time for which a message's owner keeps its final results in memory. By then, the
/// trace log has usually been sent.
const RETENTION_US: u64 = 3_000_000;
/// The maximum size of the results in one call to another host. The whole call may have 4 MiB.
const CALL_BYTES_MAX: usize = 1 << 20;
/// The size of the results that a witness keeps in memory: 30 seconds at 3,000 messages per second.
const WITNESSED_BYTES_MAX: usize = 64 << 20;

/// The final results of some messages, encoded for another host that keeps them as a witness.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FinalResults {
    /// A time on the owner's clock by which all these results were recorded, in microseconds since
    /// 1970, UTC.
    at_us: u64,
    lines: String,
}

type Results = HashMap<EntryId, (Arc<Envelope>, Vec<AttemptResult>)>;

/// The recent final results of this host, and those that it keeps as a witness for other hosts.
#[derive(Default)]
pub(super) struct RecentResults {
    is_used: AtomicBool,
    own: Mutex<OwnResults>,
    witnessed: Mutex<WitnessedResults>,
}

#[derive(Default)]
struct OwnResults {
    newer: Results,
    older: Results,
    newer_since_us: u64,
}

#[derive(Default)]
struct WitnessedResults {
    /// The witnessed results, oldest first, each with the host that sent them and the time of
    /// arrival.
    all: VecDeque<(HostId, Instant, FinalResults)>,
    bytes: usize,
}

impl RecentResults {
    /// Starts keeping this host's final results for witnesses.
    pub(super) fn enable(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    pub(super) fn attempted(&self, attempted: &Attempted) {
        let Attempted { id, envelope, result } = attempted;
        if !result.outcome.is_final() || !self.is_used.load(Ordering::Relaxed) {
            return;
        }
        let (result, mut own) = (result.clone(), self.own.lock());
        let expired = (result.at_us.abs_diff(own.newer_since_us) > RETENTION_US).then(|| {
            own.newer_since_us = result.at_us;
            let newer = std::mem::take(&mut own.newer);
            std::mem::replace(&mut own.older, newer)
        });
        own.newer.entry(*id).or_insert_with(|| (Arc::clone(envelope), Vec::new())).1.push(result);
        drop(own);
        drop(expired); // other deliveries do not wait for that
    }

    /// Returns the recent final results of the messages `ids`, as many as fit into one call.
    pub(super) fn results(&self, ids: &[EntryId]) -> Option<FinalResults> {
        let mut text = Vec::new();
        for id in ids {
            let own = self.own.lock();
            let found = [&own.older, &own.newer].map(|results| results.get(id).cloned());
            drop(own);
            let changes = found.into_iter().flatten();
            let changes = changes
                .map(|(envelope, results)| Change { results, ..Change::new(*id, &envelope) });
            let records = DayRecords { changes: changes.collect(), ..DayRecords::default() };
            let more = lines::encode(&records);
            if text.len() + more.len() <= CALL_BYTES_MAX {
                text.extend(more);
            }
        }
        let lines = String::from_utf8(text).ok().filter(|lines| !lines.is_empty())?;
        Some(FinalResults { at_us: wall_us(), lines })
    }

    /// Keeps the results of the host `owner` in memory, or returns them if the memory limit is
    /// reached.
    pub(super) fn witness(&self, owner: HostId, results: FinalResults) -> Option<FinalResults> {
        let mut witnessed = self.witnessed.lock();
        if witnessed.bytes >= WITNESSED_BYTES_MAX {
            return Some(results);
        }
        witnessed.bytes += results.lines.len();
        witnessed.all.push_back((owner, Instant::now(), results));
        None
    }

    /// Returns the hosts whose results this host witnesses, each with the age of its oldest
    /// results.
    pub(super) fn owners(&self) -> HashMap<HostId, Duration> {
        let witnessed = self.witnessed.lock();
        witnessed.all.iter().rev().map(|(owner, at, _)| (*owner, at.elapsed())).collect()
    }

    /// Removes and returns the results of `owner` for which `goes(recorded_at_us, age)` is true.
    pub(super) fn take(
        &self,
        owner: HostId,
        goes: impl Fn(u64, Duration) -> bool,
    ) -> Vec<FinalResults> {
        let mut witnessed = self.witnessed.lock();
        let (taken, kept): (VecDeque<_>, _) = std::mem::take(&mut witnessed.all)
            .into_iter()
            .partition(|(of, at, results)| *of == owner && goes(results.at_us, at.elapsed()));
        witnessed.all = kept;
        witnessed.bytes = witnessed.all.iter().map(|(_, _, results)| results.lines.len()).sum();
        taken.into_iter().map(|(_, _, results)| results).collect()
    }

    /// Erases an address from the witnessed results. This host's own results are only a precaution,
    /// so they are all discarded.
    pub(super) fn erase(&self, person: &Person) -> io::Result<()> {
        *self.own.lock() = OwnResults::default();
        for (_, _, results) in &mut self.witnessed.lock().all {
            if let Some((kept, _)) = lines::erase(results.lines.as_bytes(), person)? {
                results.lines = String::from_utf8(kept).map_err(io::Error::other)?;
            }
        }
        Ok(())
    }
}

impl FinalResults {
    pub(super) fn changes(&self) -> serde_json::Result<Vec<Change>> {
        Ok(lines::decode(self.lines.as_bytes())?.changes)
    }
}
