//! ETRN (RFC 1985): a customer's server asks for the mail that waits for it.
//!
//! Anybody may ask, as in Postfix: the mail still follows its route, and the reply does not depend
//! on the queue. A request for a domain that was just retried is postponed and not refused, so that
//! a stranger cannot use up the customer's turn.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use mxfleet_base::config::Limits;
use mxfleet_base::smtp::canned::{self, Canned};
use mxfleet_base::system::quota::Quota;
use mxfleet_state::State;
use parking_lot::Mutex;

/// The period in which a client network may send `etrn_per_network_max` requests.
const PERIOD: Duration = Duration::from_mins(1);
/// The maximum number of client networks whose ETRN requests are counted.
const NETWORKS_MAX: usize = 10_000;
/// The maximum number of domains that are retried within `etrn_interval`, which bounds the queries
/// that a botnet can cause in the fleet.
const DOMAINS_MAX: usize = 1000;

/// A callback that makes the queued mail of a domain due on all hosts. The address is that of the
/// client that sent ETRN.
pub type Retry = Arc<dyn Fn(String, IpAddr) -> BoxFuture<'static, ()> + Send + Sync>;

/// The domains that were retried within `etrn_interval`, each with a client that has asked since.
type RecentRetries = Arc<Mutex<HashMap<String, Option<IpAddr>>>>;

/// Answers ETRN within the limits for clients and domains.
pub(super) struct Etrn {
    clients: Mutex<Quota>,
    recent: RecentRetries,
    interval: Duration,
    retry: Retry,
}

impl Etrn {
    pub(super) fn new(limits: &Limits, retry: Retry) -> Self {
        let clients = Mutex::new(Quota::new(limits.etrn_per_network_max, PERIOD, NETWORKS_MAX));
        Self { clients, recent: Arc::default(), interval: limits.etrn_interval, retry }
    }

    /// Starts the delivery of the queued mail of `domain` (a lowercase A-label), or returns the
    /// reply that refuses the request.
    pub(super) fn request(&self, view: &State, domain: &str, client: IpAddr) -> Result<(), Canned> {
        if !self.clients.lock().take(client, Instant::now()) {
            return Err(canned::ETRN_BUSY);
        }
        let name = &view.target_of(domain).ok_or(canned::ETRN_FOREIGN)?.name;
        let mut recent = self.recent.lock();
        if let Some(waiting) = recent.get_mut(name) {
            *waiting = Some(client);
        } else if recent.len() < DOMAINS_MAX {
            recent.insert(name.clone(), Some(client));
            let (recent, retry) = (Arc::clone(&self.recent), Arc::clone(&self.retry));
            tokio::spawn(retry_while_requested(name.clone(), recent, retry, self.interval));
        } else {
            return Err(canned::ETRN_BUSY);
        }
        Ok(())
    }
}

/// Retries the mail of a domain once per `interval`, as long as clients keep sending ETRN for it.
async fn retry_while_requested(
    domain: String,
    recent: RecentRetries,
    retry: Retry,
    interval: Duration,
) {
    let next = || {
        let mut recent = recent.lock();
        let client = recent.get_mut(&domain).and_then(Option::take);
        if client.is_none() {
            recent.remove(&domain);
        }
        client
    };
    while let Some(client) = next() {
        tokio::join!(retry(domain.clone(), client), tokio::time::sleep(interval));
    }
}
