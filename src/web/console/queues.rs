//! Sums up the queues of all hosts into one row for each destination.

use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::protocol::OnHost;
use mxfleet_admin::queue::{FromHosts, QueueCall, QueuesCall, QueuesSummary, Scope};
use mxfleet_base::smtp::Destination;

use super::ErrorPage;
use super::session::Session;
use crate::components::percent_encode;
use crate::components::queued::DomainQueues;

/// The queued mail of all hosts, in total and by destination.
pub(super) struct Queues {
    /// The totals of all queues. The summary's list of destinations is empty, because `domains`
    /// replaces it.
    pub(super) total: QueuesSummary,
    /// The queued mail of each destination.
    pub(super) domains: DomainQueues,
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
        let mut domains = DomainQueues::default();
        for OnHost { host, row } in total.destinations.drain(..).filter(|one| one.row.messages > 0)
        {
            let destination = Destination::from(row.domain.as_str());
            // Mail that was accepted for an earlier owner of the domain gets a separate row.
            let name = destination
                .relayed_domain()
                .filter(|_| destination.owner().is_none())
                .unwrap_or(&row.domain);
            let sum = domains.add(name, &(&row).into());
            sum.is_generated = destination.relayed_domain().is_none();
            sum.held += u64::from(row.held);
            if let Err(at) = sum.hosts.binary_search(&host) {
                sum.hosts.insert(at, host);
            }
            sum.last_reply = sum.last_reply.take().or(row.last_reply);
        }
        Self { total, domains, problems }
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
