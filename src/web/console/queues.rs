//! Sums up the queues of all hosts into one row for each destination.

use std::collections::BTreeMap;

use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::protocol::OnHost;
use mxfleet_admin::queue::{FromHosts, QueueCall, QueuesCall, QueuesSummary, Scope};
use mxfleet_base::smtp::Destination;
use mxfleet_delivery::queue::DestinationState;

use super::ErrorPage;
use super::session::Session;
use crate::components::percent_encode;

/// The mail that is queued for one destination, summed over all hosts.
#[derive(Debug, Clone, Default)]
pub(super) struct DestinationTotals {
    /// The destination's name in the admin API. For customers' mail, this is the name in the domain
    /// table.
    pub(super) name: String,
    /// Whether the fleet wrote this mail itself.
    pub(super) is_generated: bool,
    pub(super) messages: u64,
    /// The number of messages that an operator has put on hold.
    pub(super) held: u64,
    pub(super) oldest_seconds: Option<u64>,
    pub(super) hosts: Vec<String>,
    /// Whether some host can deliver no mail at all to this destination. A single full mailbox does
    /// not count.
    pub(super) is_deferred: bool,
    /// The reason why the destination is deferred, or else the server's last reply for the oldest
    /// message.
    pub(super) reply: Option<String>,
}

/// The queued mail of all hosts, in total and by destination.
pub(super) struct Queues {
    /// The totals of all queues. The summary's list of destinations is empty, because `rows`
    /// replaces it.
    pub(super) total: QueuesSummary,
    /// The queued mail of each destination, keyed by the destination's name.
    pub(super) rows: BTreeMap<String, DestinationTotals>,
    /// Descriptions of missing data: hosts that did not answer, and destinations that did not fit
    /// into an answer.
    pub(super) problems: Vec<String>,
}

impl Queues {
    pub(super) async fn load(session: &Session, scope: Scope) -> Result<Self, ErrorPage> {
        let call = Call::Queues(QueuesCall { host: None, call: QueueCall::Summary(scope) });
        let FromHosts { result, problems }: FromHosts<QueuesSummary> = session.call(call).await?;
        Ok(Self::new(result, problems))
    }

    fn new(mut total: QueuesSummary, problems: Vec<String>) -> Self {
        let mut rows = BTreeMap::<String, DestinationTotals>::new();
        for OnHost { host, row } in total.destinations.drain(..).filter(|one| one.row.messages > 0)
        {
            let destination = Destination::from(row.domain.as_str());
            // Mail that was accepted for an earlier owner of the domain gets a separate row.
            let name = destination
                .relayed_domain()
                .filter(|_| destination.owner().is_none())
                .unwrap_or(&row.domain);
            let sum = rows.entry(name.to_owned()).or_default();
            name.clone_into(&mut sum.name);
            sum.is_generated = destination.relayed_domain().is_none();
            sum.messages += row.messages as u64;
            sum.held += u64::from(row.held);
            sum.oldest_seconds = sum.oldest_seconds.max(row.oldest_seconds);
            if let Err(at) = sum.hosts.binary_search(&host) {
                sum.hosts.insert(at, host);
            }
            sum.is_deferred |= row.state != DestinationState::Ok;
            sum.reply = row.error.or(sum.reply.take()).or(row.last_reply);
        }
        Self { total, rows, problems }
    }

    /// Returns the destinations to which some host can deliver no mail.
    pub(super) fn deferred(&self) -> impl Iterator<Item = &str> {
        self.rows.values().filter(|row| row.is_deferred).map(|row| row.name.as_str())
    }

    /// Returns the number of messages that are queued for `domain`.
    pub(super) fn messages(&self, domain: &str) -> u64 {
        self.rows.get(domain).map_or(0, |row| row.messages)
    }
}

/// Renders a link to the console page of the domain `name`.
pub(super) fn domain_link(name: &str) -> Markup {
    html! { a href={ "/domains/" (percent_encode(name)) } { (name) } }
}

/// Renders a link to the console page of the customer `id`.
pub(super) fn customer_link(id: &str) -> Markup {
    html! { a href={ "/customers/" (percent_encode(id)) } { (id) } }
}
