//! The load of all hosts at one moment, for `mxfleet top`.

use std::collections::BTreeMap;
use std::time::Duration;

use mxfleet_base::telemetry::metrics::{METRICS, sum_by_label};
use mxfleet_cluster::Topic;
use mxfleet_delivery::queue::DestinationView;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_fleet::peers::QueryHandler;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Admin;
use super::protocol::OnHost;

/// How long to wait for a host's load report. `mxfleet top` asks again soon, so a longer wait is
/// useless.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of destinations that a host reports. The destinations with the most mail are
/// reported.
const DESTINATIONS_MAX: usize = 500;

/// Reports the load of this host.
pub struct LoadHandler {
    pub queue: QueueManager,
}

/// The load of a host. All counters begin at zero when the host's node starts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HostLoad {
    /// The number of open SMTP sessions.
    pub sessions: u64,
    /// The number of recipients that were accepted.
    pub accepted: u64,
    /// The number of delivery attempts, counted per recipient, by outcome: `delivered`, `deferred`
    /// or `failed`.
    pub attempts: BTreeMap<String, u64>,
    /// The number of rejected recipients, by the check that rejected them.
    pub rejected: BTreeMap<String, u64>,
    /// The number of messages in the queue.
    pub queued: u64,
    /// The age of the oldest queued message.
    pub oldest_seconds: Option<u64>,
    /// The destinations of the queued messages.
    pub destinations: Vec<DestinationView>,
}

/// The current load of all hosts, as `mxfleet top` shows it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FleetLoad {
    /// The load of each host that answered.
    pub hosts: Vec<OnHost<HostLoad>>,
    /// The number of queued messages of each customer on all hosts, highest first.
    pub customers: Vec<CustomerLoad>,
    /// The hosts that did not answer, each with the reason.
    pub problems: Vec<String>,
}

/// The amount of mail that is queued for one customer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CustomerLoad {
    /// The customer's ID, or `(generated mail)` for mail to no customer's domain.
    pub customer: String,
    /// The number of the customer's queued messages on all hosts.
    pub messages: u64,
}

impl QueryHandler for LoadHandler {
    const TOPIC: Topic = Topic::LOAD;
    type Query = ();
    type Answer = HostLoad;

    async fn answer(&self, (): ()) -> Result<HostLoad, String> {
        let summary = self.queue.summary();
        let mut rejected =
            sum_by_label(&METRICS.policy_decisions_total, "check", Some(("decision", "reject")));
        rejected.retain(|_, count| *count > 0);
        let accepted =
            sum_by_label(&METRICS.policy_decisions_total, "check", Some(("decision", "accept")));
        let mut destinations = summary.destinations;
        destinations.truncate(DESTINATIONS_MAX);
        Ok(HostLoad {
            sessions: u64::try_from(METRICS.smtp_sessions.get()).unwrap_or(0),
            accepted: accepted.values().sum(),
            attempts: sum_by_label(&METRICS.delivery_attempts_total, "outcome", None),
            rejected,
            queued: summary.messages,
            oldest_seconds: summary.oldest_seconds,
            destinations,
        })
    }
}

pub(super) async fn load(admin: &Admin) -> FleetLoad {
    let mut replies = admin.loads.ask(&(), TIMEOUT).receiver;
    let (mut load, mut customers) = (FleetLoad::default(), BTreeMap::<String, u64>::new());
    let state = admin.view();
    while let Some(reply) = replies.recv().await {
        let row = match reply.answer {
            Ok(row) => row,
            Err(error) => {
                load.problems.push(format!("{} {error}", reply.node));
                continue;
            }
        };
        for destination in &row.destinations {
            let domain = destination.destination().row(&state);
            let customer = domain.map_or("(generated mail)", |domain| &domain.customer);
            *customers.entry(customer.to_owned()).or_default() += destination.messages as u64;
        }
        load.hosts.push(OnHost { host: reply.node, row });
    }
    load.hosts.sort_by(|one, other| one.host.cmp(&other.host));
    load.problems.sort();
    let customers = customers.into_iter().filter(|(_, messages)| *messages > 0);
    let customers = customers.map(|(customer, messages)| CustomerLoad { customer, messages });
    load.customers = customers.collect();
    load.customers.sort_by_key(|row| std::cmp::Reverse(row.messages));
    load
}
