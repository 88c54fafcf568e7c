//! The mail of one customer on all hosts: a retry of all of it, and the count of its failures.

use std::time::Duration;

use mxfleet_cluster::Topic;
use mxfleet_delivery::queue::{DestinationState, DestinationView};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_delivery::worker::Retried;
use mxfleet_fleet::peers::{NodeAnswer, QueryHandler};
use mxfleet_reports::trace::{Failure, FailureQuery, Trace};
use mxfleet_state::{HostId, OwnerId, State};
use serde::{Deserialize, Serialize};

use super::handler::DESTINATIONS_MAX;
use super::{FromHosts, QueueChanged};
use crate::Admin;

/// How long the hosts have to answer. It is short because a page waits.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a host may read its trace.
const TRACE_TIMEOUT: Duration = Duration::from_secs(2);
/// The most domains whose failures a host counts. Those with the most are kept.
const FAILED_DOMAINS_MAX: usize = 200;
/// The number of newest failures that a host lists.
const NEWEST_FAILURES_MAX: usize = 10;

/// Attempts the delivery of all queued mail of `customer` now. A host that does not answer in time
/// delivers at its next regular attempt.
pub(crate) async fn retry_customer(admin: &Admin, customer: &str) -> FromHosts<QueueChanged> {
    let FromHosts { result, problems } = ask(admin, customer, true).await;
    let mut counts = QueueChanged::default();
    for (_, MailSummary { messages: due, held, in_maintenance, .. }) in result {
        counts.add(Retried { due, held, in_maintenance }.into());
    }
    FromHosts { result: counts, problems }
}

/// Returns the mail of `customer` that has failed without a bounce, by the name of each host.
pub(crate) async fn failures_of_customer(
    admin: &Admin,
    customer: &str,
) -> FromHosts<Vec<(String, Suppressed)>> {
    let FromHosts { result, problems } = ask(admin, customer, false).await;
    let result = result.into_iter().map(|(host, mail)| (host, mail.suppressed)).collect();
    FromHosts { result, problems }
}

async fn ask(admin: &Admin, id: &str, deliver: bool) -> FromHosts<Vec<(String, MailSummary)>> {
    let (customer, owner) = (id.to_owned(), admin.view().customers().owner(id));
    let query = SummaryQuery { customer, owner, deliver, with_failures: !deliver };
    let (mut result, mut problems) = (Vec::new(), Vec::new());
    for NodeAnswer { node, answer } in admin.customer_mail.ask(&query, ANSWER_TIMEOUT).all().await {
        match answer {
            Ok(mail) => result.push((node, mail)),
            Err(why) => problems.push(format!("{node} {why}")),
        }
    }
    FromHosts { result, problems }
}

/// A query to one host about the mail of a customer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SummaryQuery {
    customer: String,
    /// This distinguishes the customer from earlier or later ones with the same ID.
    owner: OwnerId,
    /// Whether to attempt the delivery of all of the customer's mail now.
    deliver: bool,
    /// Whether to read the trace for the failures without a bounce.
    with_failures: bool,
}

/// A customer's queued and failed mail on one host.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct MailSummary {
    /// The number of queued messages, or of those that a retry has made due.
    messages: usize,
    oldest_seconds: Option<u64>,
    waiting: Vec<Waiting>,
    suppressed: Suppressed,
    /// The numbers of messages that go on waiting after a retry.
    #[serde(default)]
    held: usize,
    #[serde(default)]
    in_maintenance: usize,
}

/// The queued mail of one destination, as the pages of cluster version 18 ask for it.
#[derive(Debug, Serialize, Deserialize)]
struct Waiting {
    domain: String,
    messages: usize,
    oldest_seconds: Option<u64>,
    error: Option<String>,
    is_deferred: bool,
}

/// The counts and newest examples of mail that failed without a bounce.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Suppressed {
    /// The number of failures in each domain, highest first.
    pub counts: Vec<(String, u64)>,
    /// The newest failures, in chronological order.
    pub newest: Vec<Failure>,
    /// The first day whose failures were counted, or `None` if the whole trace was read.
    pub since: Option<String>,
}

/// Answers a `SummaryQuery` from this host's queue and trace.
#[derive(Clone)]
pub struct CustomerMailHandler {
    pub host: HostId,
    pub queue: QueueManager,
    pub trace: Trace,
}

impl QueryHandler for CustomerMailHandler {
    const TOPIC: Topic = Topic::CUSTOMER;
    type Query = SummaryQuery;
    type Answer = MailSummary;

    async fn answer(&self, query: SummaryQuery) -> Result<MailSummary, String> {
        let this = self.clone();
        let summarize = move || this.summarize(&query);
        tokio::task::spawn_blocking(summarize).await.map_err(|error| error.to_string())?
    }
}

impl CustomerMailHandler {
    fn summarize(&self, query: &SummaryQuery) -> Result<MailSummary, String> {
        let (state, SummaryQuery { customer, owner, .. }) = (self.queue.state(), query);
        let domains = state.domains().of_customer(customer).filter(|row| row.owner == *owner);
        let domains: Vec<_> = domains.map(|row| (row.name.as_str(), row.owner)).collect();
        if query.with_failures {
            let suppressed = self.count_failures(&state, &domains)?;
            return Ok(MailSummary { suppressed, ..MailSummary::default() });
        }
        if query.deliver {
            let Retried { due: messages, held, in_maintenance } =
                self.queue.retry_owner(*owner, &format!("customer {customer}"));
            return Ok(MailSummary { messages, held, in_maintenance, ..MailSummary::default() });
        }
        let own = self.queue.destinations(|to| to.row(&state).is_some_and(|it| it.owner == *owner));
        let messages = own.iter().map(|view| view.messages).sum();
        let waiting = |view: DestinationView| Waiting {
            is_deferred: view.state != DestinationState::Ok,
            domain: view.domain,
            messages: view.messages,
            oldest_seconds: view.oldest_seconds,
            error: view.error,
        };
        let own = own.into_iter().filter(|view| view.messages > 0).take(DESTINATIONS_MAX);
        Ok(MailSummary { messages, waiting: own.map(waiting).collect(), ..MailSummary::default() })
    }

    fn count_failures(
        &self,
        state: &State,
        domains: &[(&str, OwnerId)],
    ) -> Result<Suppressed, String> {
        // A host that has left cannot be asked, so the first replica of its trace log counts its
        // failures.
        let inherited = state.trace_log().tenures().filter(|host| {
            host.left_at.is_some()
                && state.losses().successor(host.id) == host.id
                && state.trace_log().replicas(host.id).first() == Some(&self.host)
        });
        let inherited = &Vec::from_iter(inherited.map(|host| host.id));
        let (newest_max, timeout) = (NEWEST_FAILURES_MAX, TRACE_TIMEOUT);
        let found = self.trace.failures(&FailureQuery { inherited, domains, newest_max, timeout });
        let found = found.map_err(|error| {
            tracing::warn!(%error, "cannot read the trace for a customer page");
            "its trace cannot be read".to_owned()
        })?;
        let mut counts = Vec::from_iter(found.counts);
        counts.sort_by(|(a, most), (b, more)| more.cmp(most).then_with(|| a.cmp(b)));
        counts.truncate(FAILED_DOMAINS_MAX);
        Ok(Suppressed { counts, newest: found.newest, since: found.since })
    }
}
