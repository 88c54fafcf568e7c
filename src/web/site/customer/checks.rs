//! Looks up the DNS records of customers' domains, and caches the results for the lists of domains.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use mxfleet_admin::Answer;
use mxfleet_admin::caller::Caller;
use mxfleet_admin::pages::{DnsRecords, PageCall};
use mxfleet_state::OwnerId;
use mxfleet_state::domains::Domain;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

/// How long a lookup result is cached, which is about as long as DNS caches keep a record.
const CACHE_TTL: Duration = Duration::from_mins(5);
/// The maximum number of cached results, each of about a kilobyte. A full cache is cleared, which
/// only causes new lookups.
const RESULTS_MAX: usize = 10_000;
/// The maximum number of one customer's domains that are looked up concurrently.
const LOOKUPS_MAX: usize = 10;

/// A cache of the latest DNS checks of customers' domains. Clones share the cache.
#[derive(Clone, Default)]
pub(super) struct DnsCheckCache(Arc<Mutex<CacheState>>);

#[derive(Default)]
struct CacheState {
    /// The cached results with the time of their lookup, keyed by owner and domain.
    results: HashMap<(OwnerId, String), (Instant, Arc<DnsRecords>)>,
    /// The IDs of the customers for which background lookups are running.
    running: HashSet<String>,
}

fn key(domain: &Domain) -> (OwnerId, String) {
    (domain.owner, domain.name.clone())
}

impl DnsCheckCache {
    pub(super) fn get(&self, domain: &Domain) -> Option<Arc<DnsRecords>> {
        let (at, records) = self.0.lock().results.get(&key(domain)).cloned()?;
        (at.elapsed() < CACHE_TTL).then_some(records)
    }

    /// Looks up the records of `domain` now, and caches the result.
    pub(super) async fn look_up(
        &self,
        caller: &Caller,
        domain: &Domain,
    ) -> Answer<Arc<DnsRecords>> {
        let records =
            Arc::new(caller.ask(PageCall::DnsRecords { domain: domain.name.clone() }).await?);
        let mut known = self.0.lock();
        if known.results.len() >= RESULTS_MAX {
            known.results.clear();
        }
        known.results.insert(key(domain), (Instant::now(), Arc::clone(&records)));
        Ok(records)
    }

    /// Starts looking up one customer's `domains` in the background, unless lookups for that
    /// customer are already running.
    pub(super) fn refresh(&self, caller: &Caller, domains: Vec<Domain>) -> Option<JoinHandle<()>> {
        let customer = domains.first()?.customer.clone();
        if !self.0.lock().running.insert(customer.clone()) {
            return None;
        }
        let (this, caller) = (self.clone(), caller.clone());
        Some(tokio::spawn(async move {
            let (this, caller) = (&this, &caller);
            let one = |domain: Domain| async move {
                // The overview then shows what the last survey has found.
                if let Err(error) = this.look_up(caller, &domain).await {
                    tracing::debug!(%error, "cannot look up the records of {}", domain.name);
                }
            };
            stream::iter(domains).for_each_concurrent(LOOKUPS_MAX, one).await;
            this.0.lock().running.remove(&customer);
        }))
    }
}
