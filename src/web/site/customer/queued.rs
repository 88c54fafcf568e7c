//! Sums up the mail that all hosts have queued for a customer, and derives the status of the
//! customer's domains.

use std::collections::BTreeMap;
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

/// How long to wait for a host's summary of its queue.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a host's summary if it also includes failures from the trace.
const TRACE_TIMEOUT: Duration = Duration::from_secs(4);

/// The queued mail for one domain, summed over all hosts that answered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DomainQueue {
    pub(super) messages: u64,
    pub(super) oldest_seconds: Option<u64>,
    pub(super) is_deferred: bool,
    /// The last delivery error of the first host that reported one.
    pub(super) error: Option<String>,
}

/// The queued mail of a customer.
#[derive(Debug, Default)]
pub(super) struct Queues {
    pub(super) messages: u64,
    domains: BTreeMap<String, DomainQueue>,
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
                let sum = queues.domains.entry(destination.domain().to_owned()).or_default();
                sum.messages += row.messages as u64;
                sum.oldest_seconds = sum.oldest_seconds.max(row.oldest_seconds);
                sum.is_deferred |= row.is_deferred || row.error.is_some();
                sum.error = sum.error.take().or_else(|| row.error.clone());
            }
        }
        queues
    }

    pub(super) fn get(&self, domain: &str) -> Option<&DomainQueue> {
        self.domains.get(domain)
    }

    pub(super) fn messages_of(&self, domain: &str) -> u64 {
        self.get(domain).map_or(0, |queued| queued.messages)
    }

    /// Returns the names of the domains with deferred mail.
    pub(super) fn deferred(&self) -> impl Iterator<Item = &str> {
        self.domains.iter().filter(|(_, row)| row.is_deferred).map(|(name, _)| name.as_str())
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
        let error = Some("refused".to_owned());
        let sum = DomainQueue { messages: 5, oldest_seconds: Some(60), is_deferred: true, error };
        assert_eq!(queues.get("a.test"), Some(&sum));
        assert_eq!(queues.deferred().collect::<Vec<_>>(), ["a.test"]);
        assert!(matches!(&queues.problems[..], [one] if one.starts_with("mx2 ")));
    }
}
