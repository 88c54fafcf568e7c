//! Caches DNS answers and recent failures within a budget of bytes. Entries that were used only
//! once are evicted first, so a flood of new names does not displace the others.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::rr::{Name, RecordType};
use quick_cache::Weighter;

use super::LookupError;
use super::answer::Answer;

/// The memory that a cache entry with the longest possible name takes, excluding its records.
const ENTRY_BYTES: usize = 1024;

pub(super) type Key = (Name, RecordType);
pub(super) type LookupResult = Result<Arc<Answer>, LookupError>;
type ServerList = Arc<Vec<SocketAddr>>;

/// A lookup result from the cache, and whether its TTL has passed.
pub(super) enum Cached {
    Valid(LookupResult),
    Expired(LookupResult),
}

#[derive(Debug)]
pub(super) struct Cache(quick_cache::sync::Cache<Key, CachedLookup, ByteWeighter>);

#[derive(Debug, Clone)]
struct CachedLookup {
    /// The name servers that were in use for this lookup. Different servers may give different
    /// answers.
    servers: ServerList,
    until: Instant,
    outcome: LookupResult,
    bytes: usize,
}

#[derive(Debug, Clone)]
struct ByteWeighter;

impl Weighter<Key, CachedLookup> for ByteWeighter {
    fn weight(&self, _: &Key, entry: &CachedLookup) -> u64 {
        entry.bytes as u64
    }
}

impl Cache {
    pub(super) fn new(bytes_max: usize) -> Self {
        let entries = (bytes_max / ENTRY_BYTES).max(1);
        Self(quick_cache::sync::Cache::with_weighter(entries, bytes_max as u64, ByteWeighter))
    }

    pub(super) fn get(&self, servers: &ServerList, key: &Key) -> Option<Cached> {
        let CachedLookup { until, outcome, .. } =
            self.0.get(key).filter(|e| e.servers == *servers)?;
        Some(if Instant::now() < until { Cached::Valid(outcome) } else { Cached::Expired(outcome) })
    }

    pub(super) fn insert(
        &self,
        servers: ServerList,
        key: Key,
        outcome: LookupResult,
        ttl: Duration,
    ) {
        let bytes = match &outcome {
            Ok(answer) => ENTRY_BYTES + answer.heap_bytes(),
            Err(error) => ENTRY_BYTES + error.name.len() + error.why.len(),
        };
        self.0.insert(key, CachedLookup { servers, until: Instant::now() + ttl, outcome, bytes });
    }
}
