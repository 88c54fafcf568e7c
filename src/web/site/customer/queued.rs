//! Sums up the mail that all hosts have queued for a customer, and derives the status of the
//! customer's domains.

use std::time::Duration;

use mxfleet_base::smtp::Destination;
use mxfleet_fleet::peers::NodeAnswer;
use mxfleet_service::customers::portal::{MailSummary, SummaryQuery};
use mxfleet_state::domains::Domain;
use mxfleet_state::incidents::Cause;
use mxfleet_state::names::MxStatus;

use super::super::SiteState;
use super::Login;
use crate::components::health::{DomainHealthIndex, Health};
use crate::components::queued::DomainQueues;

/// How long to wait for a host's summary of its queue.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a host's summary if it also includes failures from the trace.
const TRACE_TIMEOUT: Duration = Duration::from_secs(4);

/// The queued mail of a customer.
#[derive(Debug, Default)]
pub(super) struct Queues {
    pub(super) messages: u64,
    pub(super) domains: DomainQueues,
    /// The hosts that did not answer, each with the reason.
    pub(super) problems: Vec<String>,
}

impl Queues {
    pub(super) async fn load(shared: &SiteState, login: &Login) -> Self {
        Self::new(&query_summaries(shared, login, true).await)
    }

    pub(super) fn new(replies: &[NodeAnswer<MailSummary>]) -> Self {
        let mut queues = Self { problems: unanswered_hosts(replies), ..Self::default() };
        for found in replies.iter().filter_map(|one| one.answer.as_ref().ok()) {
            queues.messages += found.messages as u64;
            for row in &found.waiting {
                let destination = Destination::from(row.domain.as_str());
                let sum = queues.domains.add(destination.domain(), row);
                sum.is_deferred |= row.error.is_some();
            }
        }
        queues
    }
}

/// Returns the health of `domain` as its customer sees it, given the status of its MX `records`. An
/// incident that our own hosts cause is shown as deferred mail, not as a fault of the customer's
/// server.
pub(super) fn health(
    healths: &DomainHealthIndex<'_>,
    domain: &Domain,
    records: Option<MxStatus>,
) -> Health {
    let delivery = match healths.incident(domain) {
        Some(incident) if incident.cause == Cause::Host => Health::Deferred,
        Some(_) | None => healths.delivery_health_of(domain),
    };
    delivery.min(Health::from_mx_status(records))
}

/// Asks every host for a summary of the customer's mail, and returns the replies sorted by host
/// name.
pub(super) async fn query_summaries(
    shared: &SiteState,
    login: &Login,
    queue_only: bool,
) -> Vec<NodeAnswer<MailSummary>> {
    let query = SummaryQuery {
        owner: login.owner(),
        customer: login.customer.id.clone(),
        deliver: false,
        with_failures: !queue_only,
    };
    let timeout = if queue_only { QUEUE_TIMEOUT } else { TRACE_TIMEOUT };
    let (mut asked, mut replies) = (shared.portal.summaries.ask(&query, timeout), Vec::new());
    while let Some(one) = asked.receiver.recv().await {
        replies.push(one);
    }
    replies.sort_by(|one, other| one.node.cmp(&other.node));
    replies
}

/// Returns the hosts that did not answer, each with the reason.
pub(super) fn unanswered_hosts(replies: &[NodeAnswer<MailSummary>]) -> Vec<String> {
    let problem = |one: &NodeAnswer<MailSummary>| {
        one.answer.as_ref().err().map(|why| format!("{} {why}", one.node))
    };
    replies.iter().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use mxfleet_fleet::peers::QueryError;
    use mxfleet_service::customers::portal::Waiting;

    use super::*;

    #[test]
    fn queued_mail_is_added_over_all_hosts_that_answer() {
        let waiting = |domain: &str, messages, oldest: u64, error: Option<&str>| Waiting {
            domain: domain.to_owned(),
            messages,
            oldest_seconds: Some(oldest),
            error: error.map(str::to_owned),
            is_deferred: false,
        };
        let reply = |node: &str, answer| NodeAnswer { node: node.to_owned(), answer };
        let found = |waiting| Ok(MailSummary { waiting, ..MailSummary::default() });
        let third = vec![waiting("a.test", 3, 20, Some("refused")), waiting("b.test", 1, 1, None)];
        let queues = Queues::new(&[
            reply("mx1", found(vec![waiting("a.test", 2, 60, None)])),
            reply("mx2", Err(QueryError::Silent)),
            reply("mx3", found(third)),
        ]);
        let sum = queues.domains.get("a.test").unwrap();
        assert_eq!((sum.messages, sum.oldest_seconds), (5, Some(60)));
        assert_eq!(sum.error.as_deref(), Some("refused"));
        assert_eq!(queues.domains.deferred().collect::<Vec<_>>(), ["a.test"]);
        assert!(matches!(&queues.problems[..], [one] if one.starts_with("mx2 ")));
    }
}
