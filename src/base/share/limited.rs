//! Remembers which parties have recently reached a limit, so that metrics and `doctor` name them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use strum::IntoStaticStr;

use super::Party;
use crate::system::clock;

/// How long a party is named after it has last reached a limit. This spans several scrapes.
const NAMED_FOR: Duration = Duration::from_mins(2);
/// The most parties that are named for one resource, because each is a series of a metric.
const PARTIES_MAX: usize = 10;

/// When each party has last reached its limit. Like the metrics, this belongs to the process.
static REACHED: Mutex<BTreeMap<Resource, BTreeMap<Party, Instant>>> = Mutex::new(BTreeMap::new());

/// Something finite that the parties on a host share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Resource {
    Sessions,
    EnvelopeMemory,
    HeaderMemory,
    DnsLookups,
    Callouts,
    FilterCalls,
    FilterMemory,
    Spool,
    CopiesInFlight,
    HeldCopies,
    Connections,
    Results,
    BounceBudgets,
    Incidents,
    Probes,
    Trace,
}

impl Resource {
    /// Returns the name of the resource in metrics and `doctor`.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Notes that `party` was refused `resource`, or waits for it. Returns whether that is news.
pub fn note(resource: Resource, party: Party) -> bool {
    let (now, mut reached) = (clock::now(), REACHED.lock());
    let parties = reached.entry(resource).or_default();
    let before = parties.insert(party, now);
    if parties.len() > PARTIES_MAX {
        let oldest = parties.iter().min_by_key(|(_, at)| **at).map(|(party, _)| *party);
        parties.retain(|party, _| Some(*party) != oldest);
    }
    before.is_none_or(|at| now.saturating_duration_since(at) >= NAMED_FOR)
}

/// Returns the parties that have recently reached a limit, by resource.
pub fn recent() -> Vec<(Resource, Party)> {
    let (now, mut found) = (clock::now(), Vec::new());
    for (resource, parties) in REACHED.lock().iter_mut() {
        parties.retain(|_, at| now.saturating_duration_since(*at) < NAMED_FOR);
        found.extend(parties.keys().map(|party| (*resource, *party)));
    }
    found
}
