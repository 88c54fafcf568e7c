//! Collects what the operators should know about the author of a message and the author's customer.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::smtp::{Address, Authentication, Destination, Envelope, date};
use mxfleet_base::system::clock::{exact_moment, wall_time};
use mxfleet_cluster::{Cluster, Customer, Domain, State, UnixTime, domain_of};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_inbound::policy::contacts;
use mxfleet_reports::trace::{Failure, FailureQuery, Trace};
use mxfleet_spool::EntryId;
use tokio::sync::Semaphore;

use super::diagnostics::{
    self, Arrival, CUSTOMERS_MAX, CustomerDiagnosis, DOMAINS_MAX, DomainDiagnosis, FAILURES_MAX,
};

/// Days of the trace that are searched, including today.
const TRACE_DAYS: usize = 2;
/// Time limit for the lookup in queue, blacklist and trace.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Replaces what was not looked up in time.
const UNAVAILABLE: &str = "unavailable: the lookup timed out";

/// Looks up diagnostics. One serves the whole node.
pub(super) struct Lookup {
    cluster: Cluster,
    trace: Trace,
    hostname: String,
    /// Allows one lookup at a time: the blacklist and the trace may be long.
    turns: Arc<Semaphore>,
}

/// The message that diagnostics are about.
pub(super) struct Subject<'a> {
    pub(super) id: EntryId,
    pub(super) envelope: &'a Envelope,
    pub(super) author: Option<&'a Address>,
    pub(super) authentication: Option<&'a Authentication>,
    /// SPF or DKIM confirms the author.
    pub(super) is_authentic: bool,
}

impl Lookup {
    pub(super) fn new(cluster: Cluster, trace: Trace, hostname: String) -> Self {
        Self { cluster, trace, hostname, turns: Arc::new(Semaphore::new(1)) }
    }

    /// The diagnostics as text. The time is limited, so that messages in the name of a customer
    /// with much data do not delay others.
    pub(super) async fn diagnostics(&self, queue: &QueueManager, subject: Subject<'_>) -> String {
        let Subject { id, envelope, author, authentication, is_authentic } = subject;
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
        let found = if customers.is_empty() {
            DomainDiagnostics::default()
        } else {
            let names = customers.iter().flat_map(|(_, names)| names).cloned().collect();
            let lookup = tokio::time::timeout(TIMEOUT, self.look_up(queue, &view, names)).await;
            lookup.ok().flatten().unwrap_or_else(DomainDiagnostics::unavailable)
        };
        let diagnosis = customers.iter().filter_map(|(id, names)| {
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
        diagnostics::text(&arrival, &diagnosis)
    }

    async fn look_up(
        &self,
        queue: &QueueManager,
        view: &Arc<State>,
        names: HashSet<String>,
    ) -> Option<DomainDiagnostics> {
        let turn = Arc::clone(&self.turns).acquire_owned().await.ok()?;
        let (queue, trace, view) = (queue.clone(), self.trace.clone(), Arc::clone(view));
        let lookup = tokio::task::spawn_blocking(move || {
            let found = look_up(&queue, &trace, &view, &names);
            drop(turn); // also after a timeout
            found
        });
        lookup.await.ok()
    }
}

fn look_up(
    queue: &QueueManager,
    trace: &Trace,
    view: &State,
    names: &HashSet<String>,
) -> DomainDiagnostics {
    let now = wall_time();
    let mut found =
        DomainDiagnostics { queues: queues(queue, view, names), ..DomainDiagnostics::default() };
    for (address, _) in view.blacklist().listed(now) {
        if let Some(name) = names.get(domain_of(address)) {
            *found.blacklisted.entry(name.clone()).or_default() += 1;
        }
    }
    let frozen = view.blacklist().frozen(now).filter(|row| names.contains(row.domain));
    found.frozen = frozen.map(|row| (row.domain.to_owned(), row.since)).collect();
    let rows = names.iter().filter_map(|name| view.domains().get(name));
    let domains: Vec<_> = rows.map(|row| (row.name.as_str(), row.owner)).collect();
    let failures = trace.failures(&FailureQuery {
        inherited: &[],
        domains: &domains,
        with_bounces: true,
        newest_max: FAILURES_MAX,
        days_max: TRACE_DAYS,
        timeout: TIMEOUT,
    });
    match failures {
        Ok(failures) => found.failures = failures.newest,
        Err(error) => tracing::warn!(%error, "diagnostics lack the recent failures"),
    }
    found
}

fn queues(queue: &QueueManager, state: &State, names: &HashSet<String>) -> HashMap<String, String> {
    let is_theirs = |to: &Destination| to.row(state).is_some_and(|row| names.contains(&row.name));
    let rows = queue.destinations(is_theirs).into_iter().map(|row| {
        let oldest = row.oldest_seconds.map(|age_s| format!(", the oldest for {age_s} s"));
        let failing = row.failing_seconds.zip(row.error);
        let failing = failing.map(|(s, error)| format!("; failing for {s} s: {error}"));
        let (oldest, failing) = (oldest.unwrap_or_default(), failing.unwrap_or_default());
        (row.domain, format!("{} messages{oldest}{failing}", row.messages))
    });
    rows.collect()
}

/// The results by domain.
#[derive(Default)]
struct DomainDiagnostics {
    queues: HashMap<String, String>,
    blacklisted: HashMap<String, u64>,
    frozen: HashMap<String, UnixTime>,
    failures: Vec<Failure>,
    is_unavailable: bool,
}

impl DomainDiagnostics {
    fn unavailable() -> Self {
        Self { is_unavailable: true, ..Self::default() }
    }

    /// `names`: all domains of the customer.
    fn diagnosis<'a>(
        &self,
        view: &'a State,
        customer: &'a Customer,
        names: &[String],
    ) -> CustomerDiagnosis<'a> {
        let domain = |row: &'a Domain| DomainDiagnosis {
            row,
            blacklisted: (!self.is_unavailable)
                .then(|| self.blacklisted.get(&row.name).copied().unwrap_or_default()),
            frozen_since: self.frozen.get(&row.name).copied(),
            queue: match self.queues.get(&row.name) {
                Some(words) => words.clone(),
                None => if self.is_unavailable { UNAVAILABLE } else { "empty" }.to_owned(),
            },
        };
        let is_own = |failure: &&Failure| {
            let row = view.row_of(domain_of(&failure.to));
            row.is_some_and(|row| row.customer == customer.id)
        };
        let rows = names.iter().filter_map(|name| view.domains().get(name));
        let number = view.migrations().newest().map(|migration| migration.id);
        CustomerDiagnosis {
            customer,
            names: view.names().of_customer(&customer.id),
            migration: number.zip(view.migrations().step(&customer.id)),
            domains: rows.take(DOMAINS_MAX).map(domain).collect(),
            domains_in_all: names.len(),
            failures: match self.is_unavailable {
                true => vec![UNAVAILABLE.to_owned()],
                false => self.failures.iter().filter(is_own).map(line).collect(),
            },
        }
    }
}

/// The customers that an address is a contact of, by ID, with the names of their domains.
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
    // It checks every row.
    tokio::task::spawn_blocking(look).await.unwrap_or_else(|error| {
        tracing::error!(%error, "diagnostics lack the author's customers");
        Vec::new()
    })
}

fn line(failure: &Failure) -> String {
    let Failure { at_us, id, from, to, reply } = failure;
    format!("{} {id} <{from}> to <{to}>: {reply}", exact_moment(UnixTime::from_us(*at_us)))
}
