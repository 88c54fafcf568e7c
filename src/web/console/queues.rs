//! The queues of all hosts, with one row for each domain.

use std::collections::BTreeMap;

use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::protocol::OnHost;
use mxfleet_admin::queue::{FromHosts, QueueCall, QueuesCall, QueuesSummary, Scope};
use mxfleet_base::smtp::Destination;
use mxfleet_delivery::queue::DestinationState;

use super::Failure;
use super::session::Session;
use crate::components::query_value;

/// The mail for one destination, on all hosts.
#[derive(Debug, Clone, Default)]
pub(super) struct Queued {
    /// As the admin API names it. For customers' mail, that is the domain's row.
    pub(super) name: String,
    /// Whether the fleet wrote this mail itself.
    pub(super) is_generated: bool,
    pub(super) messages: u64,
    /// Those that an operator holds.
    pub(super) held: u64,
    pub(super) oldest_seconds: Option<u64>,
    pub(super) hosts: Vec<String>,
    /// Whether a host gets no mail through. One full mailbox does not count.
    pub(super) is_deferred: bool,
    /// The reason of that, or the last reply about the oldest message.
    pub(super) reply: Option<String>,
}

/// What all hosts have queued.
pub(super) struct Queues {
    /// The totals, without destinations.
    pub(super) total: QueuesSummary,
    /// By name.
    pub(super) rows: BTreeMap<String, Queued>,
    /// What is missing: hosts that did not answer, and queues that did not fit.
    pub(super) problems: Vec<String>,
}

impl Queues {
    pub(super) async fn load(session: &Session, scope: Scope) -> Result<Self, Failure> {
        let call = Call::Queues(QueuesCall { host: None, call: QueueCall::Summary(scope) });
        let FromHosts { result, problems }: FromHosts<QueuesSummary> = session.call(call).await?;
        Ok(Self::new(result, problems))
    }

    fn new(mut total: QueuesSummary, problems: Vec<String>) -> Self {
        let mut rows = BTreeMap::<String, Queued>::new();
        for OnHost { host, row } in total.destinations.drain(..).filter(|one| one.row.messages > 0)
        {
            let destination = Destination::from(row.domain.as_str());
            // Mail of an earlier owner has a row of its own.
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

    /// The domains with deferred mail.
    pub(super) fn deferred(&self) -> impl Iterator<Item = &str> {
        self.rows.values().filter(|row| row.is_deferred).map(|row| row.name.as_str())
    }

    /// The number of messages for a domain.
    pub(super) fn messages(&self, domain: &str) -> u64 {
        self.rows.get(domain).map_or(0, |row| row.messages)
    }
}

/// A link to the page of a domain.
pub(super) fn domain_link(name: &str) -> Markup {
    html! { a href={ "/domains/" (query_value(name)) } { (name) } }
}

/// A link to the page of a customer.
pub(super) fn customer_link(id: &str) -> Markup {
    html! { a href={ "/customers/" (query_value(id)) } { (id) } }
}
