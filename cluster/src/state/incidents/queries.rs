//! Derives incidents and their causes from the reports of all hosts.
//!
//! - If all hosts that know the server have the problem, it is the server's.
//! - If some have it and others do not, the path is broken, or the server does not accept all of
//!   our addresses.
//! - If a host has problems with many servers that others reach, or with most of the servers that
//!   it delivers to, it is the host's.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DomainReports, Finding, IncidentNotifications, ProblemKind, Reported, ServerProblem};
use crate::clocks::{AgreedTime, UnixTime};
use crate::state::settings::queue;
use crate::state::{Domain, HostId, HostState, Route, State};

/// Servers that only this host has problems with, from which on the host is the cause.
const OWN_PROBLEMS_MIN: usize = 3;
/// Servers with problems, from which on the host is the cause if they are most of its servers.
const PROBLEMS_MIN: usize = 5;

/// Where the cause of an incident is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The customer's server: all hosts have the problem.
    Server,
    /// The network, or a server that does not accept all of our addresses: some hosts have it.
    Path,
    /// Our own hosts: they have problems with many servers.
    Host,
}

impl Cause {
    /// The name in metrics and in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Path => "path",
            Self::Host => "host",
        }
    }
}

/// A fault of a customer's server that keeps its mail waiting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incident<'a> {
    pub domain: &'a str,
    /// The ID of its customer.
    pub customer: &'a str,
    /// What is wrong, according to the host that noticed it first.
    pub kind: ProblemKind,
    /// Where the cause is.
    pub cause: Cause,
    pub since: UnixTime,
    /// The server's last reply, or why it cannot be reached.
    pub reply: &'a str,
    /// The names of the hosts that have the problem.
    pub failing: Vec<&'a str>,
    /// The names of the hosts that can deliver.
    pub working: Vec<&'a str>,
}

impl Incident<'_> {
    /// The incident of a domain in the result of [`IncidentsView::open`].
    pub fn find<'a>(open: &'a [Self], domain: &str) -> Option<&'a Self> {
        open.get(open.binary_search_by(|one| one.domain.cmp(domain)).ok()?)
    }
}

/// What a host has reported about a domain with a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnReport<'a> {
    /// When the problem began on the first host.
    pub since: UnixTime,
    /// When this host reported last, and what.
    pub own: Option<(UnixTime, &'a Finding)>,
}

/// The incidents of customers' servers.
#[derive(Debug, Clone, Copy)]
pub struct IncidentsView<'a> {
    pub(in crate::state) state: &'a State,
}

impl<'a> IncidentsView<'a> {
    /// All incidents, in order of domain. Domains with announced maintenance have none.
    pub fn open(self, now: AgreedTime) -> Vec<Incident<'a>> {
        let faulty = self.faulty_hosts(now);
        let rows = self.state.incidents.domains.iter();
        rows.filter_map(|(domain, row)| self.incident(domain, row, &faulty, now)).collect()
    }

    pub fn of_domain(self, domain: &str, now: AgreedTime) -> Option<Incident<'a>> {
        let (domain, row) = self.state.incidents.domains.get_key_value(domain)?;
        self.incident(domain, row, &self.faulty_hosts(now), now)
    }

    /// Whether a host reports that the server of a domain is down, and none has reached it since.
    /// This is much cheaper than [`Self::of_domain`].
    pub fn is_down(self, domain: &str, now: AgreedTime) -> bool {
        self.state.incidents.domains.get(domain).is_some_and(|row| {
            let mut problems = self.current(row, now).filter_map(|(_, one)| one.problem());
            problems.any(|problem| problem.kind.is_unreachable())
                && !self.current(row, now).any(|(_, one)| one.works_since(row.since))
        })
    }

    /// The domains about which any host reports a problem, with this host's own reports.
    pub fn reported(self, host: HostId) -> BTreeMap<&'a str, OwnReport<'a>> {
        let rows = self.state.incidents.domains.iter();
        let own = |row: &'a DomainReports| {
            let own = row.hosts.get(&host).map(|own| (own.at, &own.finding));
            OwnReport { since: row.since, own }
        };
        rows.map(|(domain, row)| (domain.as_str(), own(row))).collect()
    }

    /// The number of different servers of these domains.
    pub fn servers(self, domains: impl Iterator<Item = &'a str>) -> usize {
        let servers = domains.filter_map(|domain| self.server_of(domain));
        servers.collect::<HashSet<_>>().len()
    }

    /// Whether problems of further domains are ignored, because too many have one.
    pub fn is_full(self) -> bool {
        self.state.incidents.domains.len() >= super::DOMAINS_MAX
    }

    /// The notifications that a customer received.
    pub fn notifications(self, customer: &str) -> IncidentNotifications {
        self.state.incidents.notifications.get(customer).cloned().unwrap_or_default()
    }

    /// Customers that were notified of an incident, with its domains.
    pub fn notified(self) -> impl Iterator<Item = (&'a str, &'a BTreeSet<String>)> {
        let rows = self.state.incidents.notifications.iter();
        rows.map(|(customer, row)| (customer, &row.domains)).filter(|(_, row)| !row.is_empty())
    }

    /// How long delivery of a message is attempted, to a domain or to another destination.
    pub fn lifetime(self, domain: Option<&Domain>) -> Duration {
        let own = domain.and_then(|row| row.options.queue_lifetime);
        self.state.settings.get(queue::LIFETIME).max(own.unwrap_or_default())
    }

    fn incident(
        self,
        domain: &'a str,
        row: &'a DomainReports,
        faulty: &BTreeSet<HostId>,
        now: AgreedTime,
    ) -> Option<Incident<'a>> {
        let customer = &self.state.domains.get(domain)?.customer;
        if self.maintenance_until(domain, now).is_some() {
            return None;
        }
        let reports = || self.current(row, now);
        let problems = || reports().filter_map(|(host, one)| Some((host, one.problem()?)));
        let is_sound = |host: &HostId| !faulty.contains(host);
        let first = |only_sound: bool| {
            let of_hosts = problems().filter(|(host, _)| !only_sound || is_sound(host));
            of_hosts.map(|(_, problem)| problem).min_by_key(|problem| problem.since)
        };
        let names = |hosts: &mut dyn Iterator<Item = HostId>| -> Vec<&'a str> {
            let hosts = hosts.filter_map(|id| self.state.hosts.get(id));
            hosts.map(|host| host.name.as_str()).collect()
        };
        let working =
            names(&mut reports().filter(|(_, r)| r.works_since(row.since)).map(|(id, _)| id));
        let (problem, cause) = match first(true) {
            Some(problem) if working.is_empty() => (problem, Cause::Server),
            Some(problem) => (problem, Cause::Path),
            None => (first(false)?, Cause::Host),
        };
        Some(Incident {
            domain,
            customer,
            kind: problem.kind,
            cause,
            since: row.since,
            reply: &problem.reply,
            failing: names(&mut problems().map(|(host, _)| host)),
            working,
        })
    }

    /// The reports of hosts in service that have not expired.
    pub(super) fn current(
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

    /// Hosts that have problems with many servers. A slow server or a broken directory is never a
    /// host's fault.
    fn faulty_hosts(self, now: AgreedTime) -> BTreeSet<HostId> {
        /// Servers, by whether another host reaches them. They are only counted, so no order matters.
        #[derive(Default)]
        struct Problems {
            all: HashSet<usize>,
            own: HashSet<usize>,
        }
        let mut hosts: BTreeMap<HostId, Problems> = BTreeMap::new();
        let mut numbers = HashMap::new();
        for (at, (domain, row)) in self.state.incidents.domains.iter().enumerate() {
            let Some(server) = self.server_of(domain) else { continue };
            let server = *numbers.entry(server).or_insert(at);
            let is_relevant = |problem: &ServerProblem| {
                problem.kind.is_unreachable() || problem.kind == ProblemKind::RejectsRelay
            };
            let works_elsewhere = self.current(row, now).any(|(_, r)| r.works_since(row.since));
            for (host, reported) in self.current(row, now) {
                if reported.problem().is_some_and(is_relevant) {
                    let problems = hosts.entry(host).or_default();
                    problems.all.insert(server);
                    if works_elsewhere {
                        problems.own.insert(server);
                    }
                }
            }
        }
        let is_faulty = |(host, problems): &(HostId, Problems)| {
            let servers = self.state.incidents.servers.get(host).copied().unwrap_or_default();
            let (all, own) = (problems.all.len(), problems.own.len());
            (own >= OWN_PROBLEMS_MIN && own * 2 > all)
                || (all >= PROBLEMS_MIN && all as u64 * 2 > servers)
        };
        hosts.into_iter().filter(is_faulty).map(|(host, _)| host).collect()
    }

    /// Identifies the server of a domain: domains with the same fixed route share one, and so do
    /// those of a customer that are routed by their MX records.
    fn server_of(self, domain: &str) -> Option<(&'a Route, Option<&'a str>)> {
        let row = self.state.domains.get(domain)?;
        Some((&row.route, (row.route == Route::Mx).then_some(&row.customer)))
    }
}
