//! Asks all hosts what has become of a customer's mail after an outage, for the all-clear.

use std::collections::BTreeSet;

use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Topic;
use mxfleet_delivery::worker::{OutageMail, QueueManager};
use mxfleet_fleet::peers::{QUERY_TIMEOUT, QueryAll, QueryHandler};
use mxfleet_state::State;
use mxfleet_state::domains::{Domain, Period};
use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

/// The counts of all hosts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Aftermath {
    pub(super) mail: OutageMail,
    /// The domains to which a host has delivered since their outage began.
    pub(super) repaired: BTreeSet<String>,
    /// Whether there may be more, because a host did not answer, or has restarted meanwhile.
    pub(super) is_partial: bool,
}

/// Answers for this host. The query is the customer's ID, because its domains can be too many.
pub(super) struct AftermathHandler {
    queue: QueueManager,
    /// When this process began to count deliveries.
    started_at: UnixTime,
}

/// Returns the domains that a customer's all-clear covers, each with the beginning of its last
/// outage. That includes the outages meanwhile of which the limit on notifications kept silent.
fn recovered_domains(state: &State, customer: &str) -> Vec<(Period, UnixTime)> {
    let notified = state.incidents().notifications(customer);
    let recovered = |row: &Domain| {
        let last = state.outages().of_domain(&row.name).next()?;
        let is_recent = notified.sent_at.last().is_some_and(|at| last.ended_at > Some(*at));
        let is_covered = is_recent || notified.domains.contains_key(&row.name);
        (is_covered && last.ended_at.is_some()).then(|| (row.period(), last.began_at))
    };
    let rows = state.domains().of_customer(customer);
    rows.flat_map(|row| state.domains().own_routes(row)).filter_map(recovered).collect()
}

impl AftermathHandler {
    pub(super) fn new(queue: QueueManager) -> Self {
        Self { queue, started_at: wall_time() }
    }
}

impl QueryHandler for AftermathHandler {
    const TOPIC: Topic = Topic::OUTAGE_MAIL;
    type Query = String;
    type Answer = Aftermath;

    async fn answer(&self, customer: String) -> Result<Aftermath, String> {
        let mut domains = recovered_domains(&self.queue.state(), &customer);
        let health = self.queue.health();
        let repaired = domains.iter().filter(|(it, at)| health.last_delivery_at(it) > Some(*at));
        let repaired = repaired.map(|(it, _)| it.domain().to_owned()).collect();
        let is_partial = domains.iter().any(|(_, began_at)| *began_at < self.started_at);
        for (domain, since) in &mut domains {
            *since = health.failing_since(domain).map_or(*since, |first| first.min(*since));
        }
        let mail = self.queue.outage_mail(domains).await.map_err(|error| error.to_string())?;
        Ok(Aftermath { mail, repaired, is_partial })
    }
}

/// Adds up the counts of all hosts for the recovered domains of `customer`.
pub(super) async fn collect(hosts: &QueryAll<AftermathHandler>, customer: &str) -> Aftermath {
    let mut sum = Aftermath::default();
    for host in hosts.ask(&customer.to_owned(), QUERY_TIMEOUT).all().await {
        let one = host.answer.unwrap_or(Aftermath { is_partial: true, ..Aftermath::default() });
        sum.mail.delivered += one.mail.delivered;
        sum.mail.pending += one.mail.pending;
        sum.mail.kept += one.mail.kept;
        sum.repaired.extend(one.repaired);
        sum.is_partial |= one.is_partial;
    }
    sum
}
