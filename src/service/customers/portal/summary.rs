//! Summarizes a customer's mail on one node: waiting messages, and failures without a bounce.

use std::time::Duration;

use mxfleet_base::smtp::Destination;
use mxfleet_cluster::{Cluster, Topic};
use mxfleet_delivery::queue::{DestinationState, DestinationView};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_fleet::peers::QueryHandler;
use mxfleet_reports::trace::{Failure, FailureQuery, Failures, Trace};
use mxfleet_state::OwnerId;
use serde::{Deserialize, Serialize};

/// The maximum number of domains with waiting mail in a summary. Those with the most messages are
/// kept.
const WAITING_DOMAINS_MAX: usize = 4000;
/// The maximum number of domains whose last error is included, so that a summary stays below 2 MiB.
const ERRORS_MAX: usize = 200;
/// The maximum number of domains with suppressed bounces in a summary. Those with the most are
/// kept.
const FAILED_DOMAINS_MAX: usize = 200;
/// The number of newest failures that a summary lists.
const NEWEST_FAILURES_MAX: usize = 10;
/// The length at which servers' replies are truncated in a summary.
const REPLY_CHARACTERS_MAX: usize = 300;
/// How long reading the trace may take.
const TRACE_TIMEOUT: Duration = Duration::from_secs(2);

/// A request for the summary of a customer's mail, which may also trigger delivery of that mail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SummaryQuery {
    /// The ID of the customer whose mail is summarized.
    pub customer: String,
    /// The owner ID, which distinguishes the customer from earlier or later customers with the same
    /// ID.
    pub owner: OwnerId,
    /// Whether to attempt the delivery of all of the customer's mail now.
    pub deliver: bool,
    /// Whether to read the trace for the failures without a bounce.
    pub with_failures: bool,
}

/// The summary of a customer's waiting and failed mail on one node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MailSummary {
    /// The number of messages waiting for any of the customer's domains.
    pub messages: usize,
    /// The age of the oldest waiting message.
    pub oldest_seconds: Option<u64>,
    /// The waiting mail of each domain, largest queue first.
    pub waiting: Vec<Waiting>,
    /// The customer's mail that failed without a bounce.
    pub suppressed: Suppressed,
}

impl MailSummary {
    /// Returns the first day whose failures were counted, or `None` if the whole trace was read.
    pub fn counted_since(&self) -> Option<&str> {
        self.suppressed.since.as_deref()
    }
}

/// Mail waiting for one domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    pub domain: String,
    pub messages: usize,
    /// The age of the oldest message that is neither held nor being delivered.
    pub oldest_seconds: Option<u64>,
    /// The last delivery error for the domain, if the summary has room for it.
    pub error: Option<String>,
    /// Whether this host can deliver no mail to the domain. One full mailbox does not count.
    pub is_deferred: bool,
}

impl From<&DestinationView> for Waiting {
    fn from(view: &DestinationView) -> Self {
        Self {
            domain: view.domain.clone(),
            messages: view.messages,
            oldest_seconds: view.oldest_seconds,
            error: view.error.clone(),
            is_deferred: view.state != DestinationState::Ok,
        }
    }
}

/// The counts and newest examples of mail that failed without a bounce.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Suppressed {
    /// The number of failures in each domain, highest first.
    pub counts: Vec<(String, u64)>,
    /// The newest failures, in chronological order.
    pub newest: Vec<Failure>,
    /// The first day whose failures were counted, or `None` if the whole trace was read.
    pub since: Option<String>,
}

/// Answers a `SummaryQuery` from this node's queue and trace.
#[derive(Clone)]
pub struct SummaryHandler {
    pub(super) cluster: Cluster,
    deliveries: QueueManager,
    trace: Trace,
}

impl SummaryHandler {
    /// Creates a handler that summarizes the queue `deliveries` and the trace `trace`.
    pub fn new(cluster: Cluster, deliveries: QueueManager, trace: Trace) -> Self {
        Self { cluster, deliveries, trace }
    }

    /// Builds the summary for `query`. This reads files, so it must not run on an async thread.
    fn summarize(&self, query: &SummaryQuery) -> Result<MailSummary, String> {
        let customer = query.customer.as_str();
        let state = self.cluster.view();
        let domains = state.domains().of_customer(customer).filter(|row| row.owner == query.owner);
        let domains: Vec<_> = domains.map(|row| (row.name.as_str(), row.owner)).collect();
        if query.deliver {
            for (name, _) in &domains {
                self.deliveries.retry_destination(
                    &Destination::for_domain(&state, name),
                    &format!("customer {customer}"),
                );
            }
        }
        let is_waiting =
            |to: &Destination| to.row(&state).is_some_and(|row| row.owner == query.owner);
        let mut summary = summarize_waiting(self.deliveries.destinations(is_waiting));
        if !query.with_failures {
            return Ok(summary);
        }
        // A host that has left cannot be asked, so the first replica of its trace log counts its
        // failures.
        let inherited = state.trace_log().tenures().filter(|host| {
            host.left_at.is_some()
                && state.losses().successor(host.id) == host.id
                && state.trace_log().replicas(host.id).first().copied() == self.cluster.node_id()
        });
        let inherited: Vec<_> = inherited.map(|host| host.id).collect();
        let failures = self.trace.failures(&FailureQuery {
            inherited: &inherited,
            domains: &domains,
            newest_max: NEWEST_FAILURES_MAX,
            timeout: TRACE_TIMEOUT,
        });
        summary.suppressed = summarize_failures(failures.map_err(|error| {
            tracing::warn!(%error, "cannot read the trace for a customer page");
            "its trace cannot be read".to_owned()
        })?);
        Ok(summary)
    }
}

impl QueryHandler for SummaryHandler {
    const TOPIC: Topic = Topic::CUSTOMER;
    type Query = SummaryQuery;
    type Answer = MailSummary;

    async fn answer(&self, query: SummaryQuery) -> Result<MailSummary, String> {
        let this = self.clone();
        let summarize = move || this.summarize(&query);
        tokio::task::spawn_blocking(summarize).await.map_err(|error| error.to_string())?
    }
}

/// Summarizes the waiting mail of `destinations`, which must be sorted with the largest queue
/// first.
fn summarize_waiting(destinations: Vec<DestinationView>) -> MailSummary {
    let mut summary = MailSummary::default();
    for view in destinations {
        summary.messages += view.messages;
        summary.oldest_seconds = summary.oldest_seconds.max(view.oldest_seconds);
        if view.messages > 0 && summary.waiting.len() < WAITING_DOMAINS_MAX {
            let has_room = summary.waiting.len() < ERRORS_MAX;
            let mail = Waiting::from(&view);
            let error = mail.error.filter(|_| has_room).map(truncate_reply);
            summary.waiting.push(Waiting { error, ..mail });
        }
    }
    summary
}

fn summarize_failures(failures: Failures) -> Suppressed {
    let mut counts: Vec<_> = failures.counts.into_iter().collect();
    counts.sort_by(|(a, most), (b, more)| more.cmp(most).then_with(|| a.cmp(b)));
    counts.truncate(FAILED_DOMAINS_MAX);
    Suppressed { counts, newest: failures.newest, since: failures.since }
}

fn truncate_reply(text: String) -> String {
    match text.char_indices().nth(REPLY_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(domain: &str, messages: usize, oldest_seconds: Option<u64>) -> DestinationView {
        DestinationView {
            owner: None,
            domain: domain.to_owned(),
            state: DestinationState::Ok,
            messages,
            recipients: messages as u64,
            due: 0,
            running: 0,
            held: 0,
            oldest_seconds,
            next_due_seconds: None,
            connections: 0,
            server: None,
            failing_seconds: None,
            rejected_since: None,
            next_probe_seconds: None,
            error: Some("e".repeat(1000)),
            last_reply: None,
        }
    }

    #[test]
    fn a_summary_has_the_largest_queues_up_to_a_limit() {
        let views = vec![
            view("acme.test", 3, Some(60)),
            view("acme.example", 1, Some(90)),
            view("acme.org", 0, None),
        ];
        let summary = summarize_waiting(views);
        assert_eq!((summary.messages, summary.oldest_seconds), (4, Some(90)));
        let names: Vec<&str> = summary.waiting.iter().map(|row| row.domain.as_str()).collect();
        assert_eq!(names, ["acme.test", "acme.example"]);
        let error = summary.waiting[0].error.as_ref().unwrap();
        assert_eq!(error.len(), REPLY_CHARACTERS_MAX + 3);
        let names: Vec<String> = (0..5000).map(|n| format!("d{n}.test")).collect();
        let summary = summarize_waiting(names.iter().map(|name| view(name, 1, None)).collect());
        assert_eq!((summary.messages, summary.waiting.len()), (5000, WAITING_DOMAINS_MAX));
    }
}
