//! Looks up the DNS records of customers' domains, and remembers the results for lists.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use mxfleet_admin::domains::OwnershipRow;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{Domain, OwnerId, Route, State as Tables};
use mxfleet_service::mx::advice::{self, Advice, Adviser, Obstacle};
use mxfleet_service::probe::Prober;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::super::Shared;
use super::records::{Changes, Checked, Records};

/// How long name servers have to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a result is shown: about as long as DNS caches keep one.
const LIFETIME: Duration = Duration::from_mins(5);
/// Results that are remembered, each about a kilobyte. More are only looked up again.
const RESULTS_MAX: usize = 10_000;
/// Domains of one customer that are looked up at the same time.
const LOOKUPS_MAX: usize = 10;

/// The last results. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Checks(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    /// By customer and domain.
    results: HashMap<(OwnerId, String), (Instant, Arc<Records>)>,
    /// Customers for which lookups are running.
    running: HashSet<String>,
}

fn key(domain: &Domain) -> (OwnerId, String) {
    (domain.owner, domain.name.clone())
}

impl Checks {
    pub(super) fn get(&self, domain: &Domain) -> Option<Arc<Records>> {
        let (at, records) = self.0.lock().results.get(&key(domain)).cloned()?;
        (at.elapsed() < LIFETIME).then_some(records)
    }

    /// Look up the records of a domain now.
    pub(super) async fn look_up(
        &self,
        shared: &Shared,
        tables: &Tables,
        domain: &Domain,
    ) -> Arc<Records> {
        let prober = shared.probes.local();
        let (mx, ownership, mta_sts) = tokio::join!(
            compare(prober, tables, domain),
            timeout(TIMEOUT, OwnershipRow::look_up(prober.router(), domain)),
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

    /// Look up domains of a customer in the background, unless that is happening already.
    pub(super) fn refresh(
        &self,
        shared: &Shared,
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

/// Compare the MX records of a domain with those that it should have.
async fn compare(prober: &Prober, tables: &Tables, row: &Domain) -> Checked {
    let (adviser, name) = (Adviser::public(tables), row.name.as_str());
    if adviser.names_of(&row.customer).is_empty() {
        // A customer without MX names must not remove its records.
        return Checked::Waiting("No MX names are assigned to you yet. Please contact us.".into());
    }
    let lookup =
        timeout(TIMEOUT, advice::look_up(prober.dns(), prober.router(), tables, name)).await;
    let advice = lookup.map(|lookup| adviser.advise(row, &lookup));
    if let Some(why) =
        advice.as_ref().ok().and_then(|advice| adviser.wait(row, advice, wall_time()))
    {
        return Checked::Waiting(why);
    }
    match advice {
        Ok(Advice { now, wanted: Ok(wanted), .. }) => {
            Checked::Compared(Changes::between(name, &now, &wanted, row.route == Route::Mx))
        }
        Ok(Advice { wanted: Err(Obstacle::NoOwnServer(why)), .. }) => Checked::Unusable(why),
        Ok(Advice { wanted: Err(why), .. }) => Checked::Failed(why.to_string()),
        Err(_) => Checked::Failed("The name servers do not answer.".to_owned()),
    }
}
