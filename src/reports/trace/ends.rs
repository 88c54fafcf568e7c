//! The last results of messages, for the seconds until another host has the trace log with them.
//!
//! A holder deletes its copy within milliseconds after the end of a message. So the call that
//! releases the copy carries the results, and the holder keeps them in memory as a witness. It
//! writes them into its own trace only if the owner does not confirm that they are safe.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Envelope;
use mxfleet_base::system::clock::wall_us;
use mxfleet_cluster::{HostId, Person};
use mxfleet_spool::EntryId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::batch::{AttemptResult, Attempted, Change, DayRecords};
use super::lines;

/// The owner keeps results for at least this time. By then, the trace log has usually been sent.
const KEPT_US: u64 = 3_000_000;
/// Size of the results in one call, whose limit is 4 MiB.
const CALL_BYTES_MAX: usize = 1 << 20;
/// Results that a witness keeps in memory: those of 30 seconds at 3,000 messages per second.
const WITNESSED_BYTES_MAX: usize = 64 << 20;

/// The last results of some messages, on their way to a witness.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FinalResults {
    /// They were recorded before this time of the owner: microseconds since 1970, UTC.
    at_us: u64,
    lines: String,
}

type Results = HashMap<EntryId, (Arc<Envelope>, Vec<AttemptResult>)>;

/// This host's recent results, and those that it has witnessed.
#[derive(Default)]
pub(super) struct Ends {
    is_used: AtomicBool,
    own: Mutex<Own>,
    witnessed: Mutex<Witnessed>,
}

#[derive(Default)]
struct Own {
    newer: Results,
    older: Results,
    newer_since_us: u64,
}

#[derive(Default)]
struct Witnessed {
    /// The oldest first, with their owner and their arrival.
    all: VecDeque<(HostId, Instant, FinalResults)>,
    bytes: usize,
}

impl Ends {
    /// Keep this host's results from now on.
    pub(super) fn begin(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    pub(super) fn attempted(&self, attempted: &Attempted) {
        let Attempted { id, envelope, result } = attempted;
        if !result.outcome.is_final() || !self.is_used.load(Ordering::Relaxed) {
            return;
        }
        let (result, mut own) = (result.clone(), self.own.lock());
        let expired = (result.at_us.abs_diff(own.newer_since_us) > KEPT_US).then(|| {
            own.newer_since_us = result.at_us;
            let newer = std::mem::take(&mut own.newer);
            std::mem::replace(&mut own.older, newer)
        });
        own.newer.entry(*id).or_insert_with(|| (Arc::clone(envelope), Vec::new())).1.push(result);
        drop(own);
        drop(expired); // other deliveries do not wait for that
    }

    /// The recent results of these messages, as many as fit into a call.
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

    /// Keep the results of `owner`. Returns them if there is no room.
    pub(super) fn witness(&self, owner: HostId, results: FinalResults) -> Option<FinalResults> {
        let mut witnessed = self.witnessed.lock();
        if witnessed.bytes >= WITNESSED_BYTES_MAX {
            return Some(results);
        }
        witnessed.bytes += results.lines.len();
        witnessed.all.push_back((owner, Instant::now(), results));
        None
    }

    /// The owners of witnessed results, each with the age of its oldest ones.
    pub(super) fn owners(&self) -> HashMap<HostId, Duration> {
        let witnessed = self.witnessed.lock();
        witnessed.all.iter().rev().map(|(owner, at, _)| (*owner, at.elapsed())).collect()
    }

    /// Remove the results of `owner` for whose time and age `goes` is true.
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

    /// Erase an address. This host's own results are only a precaution, so all of them go.
    pub(super) fn erase(&self, person: &Person) -> io::Result<()> {
        *self.own.lock() = Own::default();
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
