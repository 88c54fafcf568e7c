//! Looks up the DNS records of customers' domains, and caches the results for the lists of domains.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use mxfleet_admin::domains::OwnershipRow;
use mxfleet_service::mx::advice::MxCheck;
use mxfleet_service::mx::mta_sts::AliasRow;
use mxfleet_state::domains::Domain;
use mxfleet_state::{OwnerId, State as Tables};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::super::SiteState;

/// How long a lookup result is cached, which is about as long as DNS caches keep a record.
const CACHE_TTL: Duration = Duration::from_mins(5);
/// The maximum number of cached results, each of about a kilobyte. A full cache is cleared, which
/// only causes new lookups.
const RESULTS_MAX: usize = 10_000;
/// The maximum number of one customer's domains that are looked up concurrently.
const LOOKUPS_MAX: usize = 10;

/// The results of checking a domain's MX, verification and MTA-STS records.
#[derive(Debug)]
pub(super) struct Records {
    pub(super) mx: MxCheck,
    /// Whether the customer's ownership of the domain is verified; `None` if the lookup timed out.
    pub(super) ownership: Option<OwnershipRow>,
    /// The DNS records that the domain's hosted MTA-STS policy needs.
    pub(super) mta_sts: Vec<AliasRow>,
}

/// A cache of the latest DNS checks of customers' domains. Clones share the cache.
#[derive(Clone, Default)]
pub(super) struct DnsCheckCache(Arc<Mutex<CacheState>>);

#[derive(Default)]
struct CacheState {
    /// The cached results with the time of their lookup, keyed by owner and domain.
    results: HashMap<(OwnerId, String), (Instant, Arc<Records>)>,
    /// The IDs of the customers for which background lookups are running.
    running: HashSet<String>,
}

fn key(domain: &Domain) -> (OwnerId, String) {
    (domain.owner, domain.name.clone())
}

impl DnsCheckCache {
    pub(super) fn get(&self, domain: &Domain) -> Option<Arc<Records>> {
        let (at, records) = self.0.lock().results.get(&key(domain)).cloned()?;
        (at.elapsed() < CACHE_TTL).then_some(records)
    }

    /// Looks up the records of `domain` now, and caches the result.
    pub(super) async fn look_up(
        &self,
        shared: &SiteState,
        tables: &Tables,
        domain: &Domain,
    ) -> Arc<Records> {
        let prober = shared.probes.local();
        let (mx, ownership, mta_sts) = tokio::join!(
            MxCheck::look_up(
                prober.resolvers(),
                tables,
                domain,
                &domain.name,
                MxCheck::SHORT_TIMEOUT
            ),
            timeout(MxCheck::SHORT_TIMEOUT, OwnershipRow::look_up(prober.router(), domain)),
            shared.policies.aliases(tables, &domain.name),
        );
        let records = Arc::new(Records { mx, ownership: ownership.ok(), mta_sts });
        let mut known = self.0.lock();
        if known.results.len() >= RESULTS_MAX {
            known.results.clear();
        }
        known.results.insert(key(domain), (Instant::now(), Arc::clone(&records)));
        records
    }

    /// Starts looking up one customer's `domains` in the background, unless lookups for that
    /// customer are already running.
    pub(super) fn refresh(
        &self,
        shared: &SiteState,
        tables: &Arc<Tables>,
        domains: Vec<Domain>,
    ) -> Option<JoinHandle<()>> {
        let customer = domains.first()?.customer.clone();
        if !self.0.lock().running.insert(customer.clone()) {
            return None;
        }
        let (this, shared, tables) = (self.clone(), shared.clone(), Arc::clone(tables));
        Some(tokio::spawn(async move {
            let (this, shared, tables) = (&this, &shared, &tables);
            let one = |domain: Domain| async move {
                this.look_up(shared, tables, &domain).await;
            };
            stream::iter(domains).for_each_concurrent(LOOKUPS_MAX, one).await;
            this.0.lock().running.remove(&customer);
        }))
    }
}
