//! Collects what the operators should know about the author of a message and the author's customer.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mxfleet_base::smtp::{Address, Authentication, Envelope, date};
use mxfleet_base::system::clock::{format_exact_time, format_time, wall_time};
use mxfleet_cluster::{
    AgreedTime, Cluster, Customer, Domain, Incident, State, UnixTime, domain_of,
};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_fleet::peers::{NodeAnswer, QueryAll};
use mxfleet_inbound::policy::contacts;
use mxfleet_reports::trace::{Failure, Trace};
use mxfleet_spool::EntryId;
use tokio::sync::Semaphore;

use super::diagnostics::{
    self, Arrival, CUSTOMERS_MAX, CustomerDiagnosis, DOMAINS_MAX, DomainDiagnosis, FAILURES_MAX,
};
use crate::customers::portal::{FailureScope, MailSummary, SummaryHandler, SummaryQuery};

/// The time limit for searching the queues, the blacklist and the trace for one customer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long each host has to answer, within the overall `TIMEOUT`.
const HOST_TIMEOUT: Duration = Duration::from_secs(3);

/// The collector of the diagnostics that accompany mail to the operators. Each node has one.
pub(super) struct DiagnosticsLookup {
    cluster: Cluster,
    trace: Trace,
    hostname: String,
    /// A semaphore that allows one lookup at a time, because the blacklist and the trace may be
    /// large.
    turns: Arc<Semaphore>,
}

/// The message that diagnostics are about.
pub(super) struct ReceivedMessage<'a> {
    pub(super) id: EntryId,
    pub(super) envelope: &'a Envelope,
    pub(super) author: Option<&'a Address>,
    pub(super) authentication: Option<&'a Authentication>,
    /// Whether SPF or DKIM confirms the author.
    pub(super) is_authentic: bool,
}

impl DiagnosticsLookup {
    pub(super) fn new(cluster: Cluster, trace: Trace, hostname: String) -> Self {
        Self { cluster, trace, hostname, turns: Arc::new(Semaphore::new(1)) }
    }

    /// Collects the diagnostics for a message and returns them as text. The lookup has a time
    /// limit, so that mail in the name of a large customer does not delay other mail.
    pub(super) async fn diagnostics(
        &self,
        queue: &QueueManager,
        subject: ReceivedMessage<'_>,
    ) -> String {
        let ReceivedMessage { id, envelope, author, authentication, is_authentic } = subject;
        let origin = &envelope.origin;
        let client = origin
            .ip
            .map_or_else(|| "this fleet".to_owned(), |ip| format!("{}[{ip}]", origin.helo));
        let mail_from = envelope.mail_from.as_ref().map_or("", Address::as_str);
        let view = self.cluster.view();
        let customers = match author {
            Some(author) => customers_of(&view, author).await,
            None => Vec::new(),
        };
        let found =
            join_all(customers.iter().map(|(id, names)| self.look_up(queue, &view, id, names)))
                .await;
        let diagnosis = customers.iter().zip(&found).filter_map(|((id, names), found)| {
            Some(found.diagnosis(&view, view.customers().get(id)?, names))
        });
        let diagnosis: Vec<CustomerDiagnosis<'_>> = diagnosis.collect();
        let arrival = Arrival {
            host: &self.hostname,
            id: &id.to_string(),
            date: &date(origin.received_at_us),
            client: &client,
            mail_from,
            author,
            found: authentication,
            is_authors: is_authentic,
        };
        diagnostics::render(&arrival, &diagnosis)
    }

    async fn look_up(
        &self,
        queue: &QueueManager,
        view: &Arc<State>,
        customer: &str,
        names: &[String],
    ) -> CustomerFacts {
        let lookup = async {
            let turn = Arc::clone(&self.turns).acquire_owned().await.ok()?;
            let hosts = self.ask_hosts(queue, view, customer).await;
            let (view, names) = (Arc::clone(view), names.iter().cloned().collect());
            let count = tokio::task::spawn_blocking(move || {
                let blacklisted = count_blacklisted(&view, &names);
                drop(turn); // also after a timeout
                blacklisted
            });
            Some((hosts, count.await.ok()?))
        };
        let now = self.cluster.clock(wall_time()).agreed();
        match tokio::time::timeout(TIMEOUT, lookup).await.ok().flatten() {
            Some((hosts, blacklisted)) => {
                CustomerFacts { hosts, blacklisted: Some(blacklisted), now }
            }
            None => CustomerFacts { hosts: Vec::new(), blacklisted: None, now },
        }
    }

    /// Asks every host for a summary of a customer's mail. The answers are in order of host name.
    async fn ask_hosts(
        &self,
        queue: &QueueManager,
        view: &State,
        customer: &str,
    ) -> Vec<NodeAnswer<MailSummary>> {
        let own = self.cluster.node_id().and_then(|id| view.hosts().get(id));
        let name = own.map_or(&self.hostname, |host| &host.name);
        let handler = SummaryHandler::new(self.cluster.clone(), queue.clone(), self.trace.clone());
        let query = SummaryQuery {
            customer: customer.to_owned(),
            owner: view.customers().owner(customer),
            deliver: false,
            failures: Some(FailureScope::Recent),
        };
        let hosts = QueryAll::client_only(self.cluster.clone(), name, handler);
        hosts.ask(&query, HOST_TIMEOUT).all().await
    }
}

/// Counts the blacklisted recipients in each of the domains `names`. Domains without any are left
/// out.
fn count_blacklisted(view: &State, names: &HashSet<String>) -> HashMap<String, u64> {
    let mut counts = HashMap::new();
    for (address, _) in view.blacklist().listed(wall_time()) {
        if let Some(name) = names.get(domain_of(address)) {
            *counts.entry(name.clone()).or_default() += 1;
        }
    }
    counts
}

/// The hosts' mail summaries and the blacklist counts for one customer.
struct CustomerFacts {
    hosts: Vec<NodeAnswer<MailSummary>>,
    /// The number of blacklisted recipients by domain, or `None` if the lookup timed out.
    blacklisted: Option<HashMap<String, u64>>,
    now: AgreedTime,
}

impl CustomerFacts {
    fn summaries(&self) -> impl Iterator<Item = (&str, &MailSummary)> {
        self.hosts.iter().filter_map(|one| Some((one.node.as_str(), one.answer.as_ref().ok()?)))
    }

    /// Assembles the diagnostics of `customer`. `names` lists all of the customer's domains.
    fn diagnosis<'a>(
        &self,
        view: &'a State,
        customer: &'a Customer,
        names: &[String],
    ) -> CustomerDiagnosis<'a> {
        let frozen =
            |name: &str| view.blacklist().frozen(self.now.time()).find(|row| row.domain == name);
        let domain = |row: &'a Domain| DomainDiagnosis {
            row,
            blacklisted: self.blacklisted.as_ref().map(|all| all.get(&row.name).map_or(0, |n| *n)),
            frozen_since: frozen(&row.name).map(|row| row.since),
            incident: view
                .incidents()
                .of_domain(&row.name, self.now)
                .as_ref()
                .map(describe_incident),
            queues: self.queues(&row.name),
        };
        let mut failures: Vec<_> =
            self.summaries().flat_map(|(_, one)| &one.suppressed.newest).collect();
        failures.sort_by_key(|failure| failure.at_us);
        failures.drain(..failures.len().saturating_sub(FAILURES_MAX));
        let silent = self
            .hosts
            .iter()
            .filter_map(|one| Some(format!("{} {}", one.node, one.answer.as_ref().err()?)));
        let rows = names.iter().filter_map(|name| view.domains().get(name));
        let number = view.migrations().newest().map(|migration| migration.id);
        CustomerDiagnosis {
            customer,
            names: view.names().of_customer(&customer.id),
            migration: number.zip(view.migrations().step(&customer.id)),
            domains: rows.take(DOMAINS_MAX).map(domain).collect(),
            domains_in_all: names.len(),
            failures: failures.into_iter().map(describe_failure).collect(),
            problems: silent
                .chain(self.blacklisted.is_none().then(|| "the lookup timed out".to_owned()))
                .collect(),
        }
    }

    /// Returns one line for each host that has queued mail for `domain`.
    fn queues(&self, domain: &str) -> Vec<String> {
        let line = |(host, summary): (&str, &MailSummary)| {
            let row = summary.waiting.iter().find(|row| row.domain == domain)?;
            let oldest = row.oldest_seconds.map(|age_s| format!(", the oldest for {age_s} s"));
            let error = row.error.as_ref().map(|error| format!("; failing: {error}"));
            let (oldest, error) = (oldest.unwrap_or_default(), error.unwrap_or_default());
            Some(format!("on {host}: {} messages{oldest}{error}", row.messages))
        };
        self.summaries().filter_map(line).collect()
    }
}

fn describe_incident(incident: &Incident<'_>) -> String {
    let Incident { kind, since, failing, reply, .. } = incident;
    format!("{} since {} for {}: {reply}", kind.as_str(), format_time(*since), failing.join(", "))
}

/// Returns the ID and the domain names of each customer that has `author` as a contact.
pub(super) async fn customers_of(
    view: &Arc<State>,
    author: &Address,
) -> Vec<(String, Vec<String>)> {
    let (view, author) = (Arc::clone(view), author.clone());
    let look = move || {
        let found = contacts::customers_of(&view, &author, CUSTOMERS_MAX).into_iter();
        let names = |id: &str| view.domains().of_customer(id).map(|row| row.name.clone()).collect();
        found.map(|(customer, _)| (customer.id.clone(), names(&customer.id))).collect()
    };
    // The search scans every customer, so it runs on a blocking thread.
    tokio::task::spawn_blocking(look).await.unwrap_or_else(|error| {
        tracing::error!(%error, "diagnostics lack the author's customers");
        Vec::new()
    })
}

fn describe_failure(failure: &Failure) -> String {
    let Failure { at_us, id, from, to, reply } = failure;
    format!("{} {id} <{from}> to <{to}>: {reply}", format_exact_time(UnixTime::from_us(*at_us)))
}
