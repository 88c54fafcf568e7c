//! Derives incidents and their causes from the reports of all hosts.
//!
//! - If all hosts that report on a server have the problem, the server is the cause.
//! - So it is if the server refuses only some mail: the other hosts may just have none of that.
//! - If only some hosts have the problem, the network path is broken, or the server does not accept
//!   all of our addresses.
//! - If a host has problems with many servers that other hosts reach, or with most of the servers
//!   that it delivers to, that host is the cause.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_util::{AgreedTime, UnixTime};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use super::{
    DomainReports, Finding, IncidentNotice, IncidentNotifications, ProblemKind, Reported,
    ServerProblem,
};
use crate::domains::{Domain, domain_of_route};
use crate::hosts::HostState;
use crate::settings::queue;
use crate::{HostId, OwnerId, Route, State};

/// A host counts as faulty if it fails with at least this many servers that other hosts reach, and
/// they are most of its failing servers.
const OWN_PROBLEMS_MIN: usize = 3;
/// A host counts as faulty if it fails with at least this many servers, and they are most of the
/// servers that it delivers to.
const FAILING_SERVERS_MIN: usize = 5;

/// Numbers of servers, each with its first customer. They are only counted, so their order does not
/// matter.
type Servers = HashSet<(usize, OwnerId)>;

/// The servers that one host fails with: `all` of them, and in `own` those that another host
/// reaches.
#[derive(Default)]
struct FailingServers {
    all: Servers,
    own: Servers,
}

/// Returns how many of `servers` count against a host. Those of one customer are at most half.
fn evidence(servers: &Servers) -> usize {
    let mut by_customer: BTreeMap<OwnerId, usize> = BTreeMap::new();
    servers.iter().for_each(|(_, customer)| *by_customer.entry(*customer).or_default() += 1);
    let others = servers.len() - by_customer.into_values().max().unwrap_or(0);
    servers.len().min(2 * others)
}

/// Where the cause of an incident is.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema, IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Cause {
    /// The customer's server is the cause: all hosts have the problem.
    Server,
    /// Only some hosts have the problem: the cause is the network, or a server that does not accept
    /// all of our addresses.
    Path,
    /// Our own hosts are the cause: they have problems with many servers.
    Host,
}

impl Cause {
    /// Returns the name of the cause in metrics and in JSON.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A fault of a customer's server that keeps its mail waiting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incident<'a> {
    pub domain: &'a str,
    /// The row of the domain's route that leads to the server.
    pub route: &'a Domain,
    /// The ID of the customer that owns the domain.
    pub customer: &'a str,
    /// What is wrong with the server, according to the host that noticed the problem first.
    pub kind: ProblemKind,
    /// Whether the server, the network path or our own hosts cause the incident.
    pub cause: Cause,
    pub since: UnixTime,
    /// Whether the server refuses only some mail, on every host that has the problem.
    pub is_partial: bool,
    /// The server's last reply, or why it cannot be reached.
    pub reply: &'a str,
    /// The names of the hosts that have the problem.
    pub failing: Vec<&'a str>,
    /// The names of the hosts that can deliver.
    pub working: Vec<&'a str>,
}

/// What a host has reported about a domain with a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnReport<'a> {
    /// When the problem began on the first host.
    pub since: UnixTime,
    /// The time and finding of this host's last report about the domain, if it has made one.
    pub own: Option<(UnixTime, &'a Finding)>,
}

/// A view of the replicated state that derives the incidents of customers' servers.
#[derive(Debug, Clone, Copy)]
pub struct IncidentsView<'a> {
    pub(crate) state: &'a State,
}

impl<'a> IncidentsView<'a> {
    /// Returns all open incidents, sorted by domain. Domains under maintenance have none.
    pub fn open(self, now: AgreedTime) -> Vec<Incident<'a>> {
        let rows = self.state.incidents.domains.iter();
        rows.filter_map(|(domain, row)| self.incident(domain, row, now)).collect()
    }

    /// Returns the open incident of the route with the name `domain`, if it has one.
    pub fn of_domain(self, domain: &str, now: AgreedTime) -> Option<Incident<'a>> {
        let (domain, row) = self.state.incidents.domains.get_key_value(domain)?;
        self.incident(domain, row, now)
    }

    /// Returns the open incidents of the routes that the mail of the domain `row` takes.
    pub fn of_routes(self, row: &Domain, now: AgreedTime) -> Vec<Incident<'a>> {
        self.state.domains.routes(row).filter_map(|it| self.of_domain(&it.name, now)).collect()
    }

    /// Returns whether a host reports that the server of a domain is down, and no host has reached
    /// it since.
    pub fn is_down(self, domain: &str, now: AgreedTime) -> bool {
        self.state.incidents.domains.get(domain).is_some_and(|row| {
            let mut problems = self.current_reports(row, now).filter_map(|(_, one)| one.problem());
            problems.any(|problem| problem.kind.is_unreachable() && !problem.is_partial)
                && !self.current_reports(row, now).any(|(_, one)| one.works_since(row.since))
        })
    }

    /// Returns the most serious problem that a host has reported for a domain. This is cheap enough
    /// for each delivery.
    pub fn reported_problem(self, domain: &str) -> Option<&'a ServerProblem> {
        let reports = self.state.incidents.domains.get(domain)?.hosts.values();
        reports.filter_map(Reported::problem).min_by_key(|it| (it.is_partial, it.since))
    }

    /// Returns the last report of `host` about `domain`, or `None` if no host has a problem with it.
    pub fn own_report(self, host: HostId, domain: &str) -> Option<OwnReport<'a>> {
        let row = self.state.incidents.domains.get(domain)?;
        let own = row.hosts.get(&host).map(|own| (own.at, &own.finding));
        Some(OwnReport { since: row.since, own })
    }

    /// Returns the domains whose reports differ from those in `earlier`.
    pub fn changed_since(self, earlier: &'a State) -> Vec<&'a str> {
        let (new, old) = (&self.state.incidents.domains, &earlier.incidents.domains);
        if Arc::ptr_eq(new, old) {
            return Vec::new();
        }
        let changed = new.iter().filter(|(domain, row)| old.get(*domain) != Some(row));
        let removed = old.keys().filter(|domain| !new.contains_key(*domain));
        changed.map(|(domain, _)| domain).chain(removed).map(String::as_str).collect()
    }

    /// Returns the domains about which a host reports a problem, or whose customer waits to be
    /// notified of the end of one. A domain may occur twice.
    pub fn domains(self) -> impl Iterator<Item = &'a str> {
        let notified = self.notified_customers().flat_map(|(_, domains)| domains.keys());
        self.state.incidents.domains.keys().chain(notified).map(String::as_str)
    }

    /// Returns what the customer of `domain` was last notified of, until it is notified of the end.
    pub fn last_notice(self, domain: &str) -> Option<IncidentNotice> {
        let customer = &self.state.domains.route(domain)?.customer;
        self.state.incidents.notifications.get(customer)?.domains.get(domain).copied()
    }

    /// Returns the number of distinct servers that `domains` use.
    pub fn count_servers(self, domains: impl Iterator<Item = &'a str>) -> usize {
        let servers = domains.filter_map(|domain| self.server_of(domain));
        servers.collect::<HashSet<_>>().len()
    }

    /// Returns whether the table of reports is full, so that problems of further domains are
    /// ignored. That happens only until an upgrade from cluster version 18 is finalized.
    pub fn is_full(self) -> bool {
        self.state.incidents.domains.len() >= super::DOMAINS_MAX && !self.is_shared()
    }

    fn is_shared(self) -> bool {
        self.state.has_version(super::SHARED_SINCE)
    }

    /// Returns the incident notifications that a customer has received.
    pub fn notifications(self, customer: &str) -> IncidentNotifications {
        self.state.incidents.notifications.get(customer).cloned().unwrap_or_default()
    }

    /// Returns the customers that were notified of an incident but not yet of its end, each with
    /// the affected domains.
    pub fn notified_customers(
        self,
    ) -> impl Iterator<Item = (&'a str, &'a BTreeMap<String, IncidentNotice>)> {
        let rows = self.state.incidents.notifications.iter();
        rows.map(|(customer, row)| (customer, &row.domains)).filter(|(_, row)| !row.is_empty())
    }

    /// Returns how long delivery of a message is attempted: the setting `queue.lifetime`, or the
    /// lifetime of `domain` if that is longer.
    pub fn queue_lifetime(self, domain: Option<&Domain>) -> Duration {
        let own = domain.and_then(|row| row.options.queue_lifetime);
        self.state.settings.get(queue::LIFETIME).max(own.unwrap_or_default())
    }

    fn incident(
        self,
        domain: &'a str,
        row: &'a DomainReports,
        now: AgreedTime,
    ) -> Option<Incident<'a>> {
        let route = self.state.domains.route(domain)?;
        if self.maintenance_until(domain, now).is_some() {
            return None;
        }
        let reports = || self.current_reports(row, now);
        let problems = || reports().filter_map(|(host, one)| Some((host, one.problem()?)));
        let is_sound = |host: &HostId| !self.state.incidents.faulty.contains(host);
        let first = |only_sound: bool| {
            let of_hosts = problems().filter(|(host, _)| !only_sound || is_sound(host));
            of_hosts.map(|(_, problem)| problem).min_by_key(|it| (it.is_partial, it.since))
        };
        let names = |hosts: &mut dyn Iterator<Item = HostId>| -> Vec<&'a str> {
            let hosts = hosts.filter_map(|id| self.state.hosts.get(id));
            hosts.map(|host| host.name.as_str()).collect()
        };
        let working =
            names(&mut reports().filter(|(_, r)| r.works_since(row.since)).map(|(id, _)| id));
        let accepts_mail = !working.is_empty() || problems().any(|(_, it)| it.is_partial);
        let (problem, cause) = match first(true) {
            Some(problem) if problem.is_partial || !accepts_mail => (problem, Cause::Server),
            Some(problem) => (problem, Cause::Path),
            None => (first(false)?, Cause::Host),
        };
        Some(Incident {
            domain: domain_of_route(domain),
            route,
            customer: &route.customer,
            kind: problem.kind,
            cause,
            since: row.since,
            is_partial: problem.is_partial,
            reply: &problem.reply,
            failing: names(&mut problems().map(|(host, _)| host)),
            working,
        })
    }

    /// Returns the unexpired reports in `row`, except those of retired or removed hosts.
    pub(super) fn current_reports(
        self,
        row: &'a DomainReports,
        now: AgreedTime,
    ) -> impl Iterator<Item = (HostId, &'a Reported)> {
        let is_current = move |(host, reported): &(&HostId, &Reported)| {
            let host = self.state.hosts.get(**host);
            let is_in_fleet = host.is_some_and(|h| !matches!(h.state, HostState::Retired { .. }));
            is_in_fleet && reported.is_current(now.time())
        };
        row.hosts.iter().filter(is_current).map(|(host, reported)| (*host, reported))
    }

    /// Returns the hosts that have problems with many servers. A server that is slow, or rejects
    /// valid recipients or only some mail, never counts against a host.
    pub(super) fn faulty_hosts(self, now: AgreedTime) -> BTreeSet<HostId> {
        let mut hosts: BTreeMap<HostId, FailingServers> = BTreeMap::new();
        let mut numbers = HashMap::new();
        for (at, (domain, row)) in self.state.incidents.domains.iter().enumerate() {
            let Some(server) = self.server_of(domain) else { continue };
            let Some(customer) = self.state.domains.route(domain).map(|it| it.owner) else {
                continue;
            };
            let server = *numbers.entry(server).or_insert((at, customer));
            let is_relevant = |problem: &ServerProblem| {
                !problem.is_partial
                    && (problem.kind.is_unreachable() || problem.kind == ProblemKind::RejectsRelay)
            };
            let works_elsewhere =
                self.current_reports(row, now).any(|(_, r)| r.works_since(row.since));
            for (host, reported) in self.current_reports(row, now) {
                if reported.problem().is_some_and(is_relevant) {
                    let problems = hosts.entry(host).or_default();
                    problems.all.insert(server);
                    if works_elsewhere {
                        problems.own.insert(server);
                    }
                }
            }
        }
        // A customer chooses how many servers it has, and which hosts they turn away.
        let is_discounted = self.is_shared() && self.state.customers.has_several();
        let count =
            |servers: &Servers| if is_discounted { evidence(servers) } else { servers.len() };
        let is_faulty = |(host, problems): &(HostId, FailingServers)| {
            let servers = self.state.incidents.servers.get(host).copied().unwrap_or_default();
            let (all, own) = (count(&problems.all), count(&problems.own));
            let servers = servers.saturating_sub((problems.all.len() - all) as u64);
            (own >= OWN_PROBLEMS_MIN && own * 2 > all)
                || (all >= FAILING_SERVERS_MIN && all as u64 * 2 > servers)
        };
        hosts.into_iter().filter(is_faulty).map(|(host, _)| host).collect()
    }

    /// Identifies the server of a domain: domains with the same fixed route share one, and so do
    /// those of a customer that are routed by their MX records.
    fn server_of(self, domain: &str) -> Option<(&'a Route, Option<&'a str>)> {
        let row = self.state.domains.route(domain)?;
        Some((&row.route, (row.route == Route::Mx).then_some(&row.customer)))
    }
}

impl State {
    /// Returns the incidents of customers' servers.
    pub fn incidents(&self) -> IncidentsView<'_> {
        IncidentsView { state: self }
    }
}
