//! The most frequent rejection of a domain's recipients that does not count for the blacklist.

use std::collections::BTreeMap;
use std::time::Duration;

use mxfleet_cluster::Topic;
use mxfleet_delivery::health::Wording;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_fleet::peers::{NodeAnswer, QueryHandler};
use mxfleet_state::domains::second_route_name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Admin;

/// How long each host has to answer. Hosts answer from memory, and `domain show` must not wait long
/// for a host that hangs.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A permanent rejection at RCPT that is not recognized as "unknown recipient", and so does not
/// count toward the blacklist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UncountedRow {
    /// An example of the server's reply, with addresses removed.
    pub reply: String,
    /// How often the hosts have received this reply since they started. The count is reset after a
    /// day without it.
    pub count: u64,
    /// The hosts that did not answer, and are missing from the count.
    pub silent_hosts: Vec<String>,
}

/// The query handler that returns the uncounted rejections that this host has received for a
/// domain.
pub struct UncountedHandler(pub QueueManager);

impl QueryHandler for UncountedHandler {
    const TOPIC: Topic = Topic::UNCOUNTED;
    type Query = String;
    type Answer = Vec<Wording>;

    async fn answer(&self, domain: String) -> Result<Vec<Wording>, String> {
        let (state, routes) = (self.0.state(), [second_route_name(&domain), domain]);
        let periods = routes.iter().filter_map(|name| state.domains().period(name));
        Ok(periods.flat_map(|it| self.0.health().uncounted_rejections(&it)).collect())
    }
}

pub(super) async fn most_frequent(admin: &Admin, domain: &str) -> Option<UncountedRow> {
    let mut answers = admin.uncounted.ask(&domain.to_owned(), TIMEOUT);
    let (mut sums, mut silent_hosts) = (BTreeMap::new(), Vec::new());
    while let Some(NodeAnswer { node, answer }) = answers.receiver.recv().await {
        silent_hosts.extend(answer.is_err().then_some(node));
        for Wording { key, reply, count, .. } in answer.unwrap_or_default() {
            sums.entry(key).or_insert((0, reply)).0 += count;
        }
    }
    let view = admin.view();
    let open =
        sums.into_values().filter(|(_, reply)| !view.is_unknown_recipient_reply(domain, reply));
    open.max().map(|(count, reply)| UncountedRow { reply, count, silent_hosts })
}
