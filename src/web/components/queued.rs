//! The queued mail of each domain, summed over all hosts, for the console and the customer pages.

use std::collections::BTreeMap;

use mxfleet_admin::Answer;
use mxfleet_admin::call::Call;
use mxfleet_admin::caller::Caller;
use mxfleet_admin::protocol::OnHost;
use mxfleet_admin::queue::{FromHosts, QueueCall, QueuesSummary, Scope};
use mxfleet_base::smtp::Destination;
use mxfleet_delivery::queue::DestinationState;
use mxfleet_state::incidents::Incident;

/// The queued mail of all hosts that a caller may see, in total and by destination.
pub(crate) struct Queues {
    /// The totals. The summary's list of destinations is empty, because `domains` replaces it.
    pub(crate) total: QueuesSummary,
    pub(crate) domains: DomainQueues,
    /// Descriptions of missing data: hosts that did not answer, and destinations that did not fit
    /// into an answer.
    pub(crate) problems: Vec<String>,
}

impl Queues {
    pub(crate) async fn load(caller: &Caller, scope: Scope) -> Answer<Self> {
        caller.call(Call::Queues(QueueCall::Summary(scope).into()), None).await.map(Self::new)
    }

    pub(crate) fn new(FromHosts { result: mut total, problems }: FromHosts<QueuesSummary>) -> Self {
        let mut domains = BTreeMap::<String, DomainQueue>::new();
        for OnHost { host, row } in total.destinations.drain(..).filter(|one| one.row.messages > 0)
        {
            let destination = Destination::from(row.domain.as_str());
            // Mail that was accepted for an earlier owner of the domain gets a separate row.
            let name = destination
                .relayed_domain()
                .filter(|_| destination.owner().is_none())
                .unwrap_or(&row.domain);
            let sum = domains.entry(name.to_owned()).or_default();
            name.clone_into(&mut sum.name);
            sum.messages += row.distinct_messages();
            sum.held += row.distinct_held();
            match destination.is_second() {
                true => sum.on_second_route += row.messages as u64,
                false => sum.on_first_route += row.messages as u64,
            }
            sum.oldest_seconds = sum.oldest_seconds.max(row.oldest_seconds);
            sum.is_deferred |= row.state != DestinationState::Ok;
            sum.error = sum.error.take().or(row.error);
            sum.is_generated = destination.relayed_domain().is_none();
            if let Err(at) = sum.hosts.binary_search(&host) {
                sum.hosts.insert(at, host);
            }
            sum.last_reply = sum.last_reply.take().or(row.last_reply);
        }
        Self { total, domains: DomainQueues(domains), problems }
    }
}

/// The mail that is queued for one destination.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DomainQueue {
    /// The destination's name in the admin API. For customers' mail, this is the name in the domain
    /// table.
    pub(crate) name: String,
    pub(crate) messages: u64,
    on_first_route: u64,
    on_second_route: u64,
    pub(crate) oldest_seconds: Option<u64>,
    /// Whether some host can deliver no mail at all to this destination. A single full mailbox does
    /// not count.
    pub(crate) is_deferred: bool,
    /// The reason why the destination is deferred, from the first host that has one.
    pub(crate) error: Option<String>,
    /// Whether the fleet wrote this mail itself.
    pub(crate) is_generated: bool,
    /// The number of messages that an operator has put on hold.
    pub(crate) held: u64,
    pub(crate) hosts: Vec<String>,
    /// The server's last reply for the oldest message.
    pub(crate) last_reply: Option<String>,
}

impl DomainQueue {
    /// Returns the best explanation of why the mail waits.
    pub(crate) fn reply(&self) -> Option<&str> {
        self.error.as_deref().or(self.last_reply.as_deref())
    }
}

/// The queued mail of each destination, by name.
#[derive(Debug, Default)]
pub(crate) struct DomainQueues(BTreeMap<String, DomainQueue>);

impl DomainQueues {
    pub(crate) fn get(&self, name: &str) -> Option<&DomainQueue> {
        self.0.get(name)
    }

    /// Returns all destinations in order of name.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &DomainQueue> {
        self.0.values()
    }

    /// Returns the number of messages that are queued for the destination `name`.
    pub(crate) fn messages(&self, name: &str) -> u64 {
        self.get(name).map_or(0, |queue| queue.messages)
    }

    /// Returns the number of messages that wait for the server of an incident.
    pub(crate) fn delayed_by(&self, incident: &Incident<'_>) -> u64 {
        self.get(incident.domain).map_or(0, |queue| match incident.route.is_second_route() {
            true => queue.on_second_route,
            // The first route of a wildcard counts a message for each subdomain.
            false => queue.on_first_route.min(queue.messages),
        })
    }

    /// Returns the names of the destinations to which some host can deliver no mail.
    pub(crate) fn deferred(&self) -> impl Iterator<Item = &str> {
        self.iter().filter(|queue| queue.is_deferred).map(|queue| queue.name.as_str())
    }
}
