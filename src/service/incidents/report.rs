//! Reports the customers' servers that this host has problems with.
//!
//! Only changes are reported. About a server that another host reports, this host reports what it
//! knows from its own mail, or finds out by connecting to it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{
    AgreedTime, Cluster, Finding, HostId, Incident, IncidentCommand, OwnReport, ServerReport,
    State, UnixTime, tick,
};
use mxfleet_delivery::check::ServerCheck;
use mxfleet_delivery::queue::Silence;
use mxfleet_delivery::worker::QueueManager;
use tokio::task::JoinSet;

use super::timing;

/// Reports are repeated after this time; the fleet forgets them after 30 minutes.
const REPEAT_AFTER: Duration = Duration::from_mins(10);
/// Reports in one command. The others follow at the next check.
const REPORTS_MAX: usize = 200;
/// Connections at the same time.
const CHECKS_MAX: usize = 8;
/// How long the result of a connection is used.
const CHECK_LIFETIME: Duration = Duration::from_mins(2);
/// For the audit log.
const ACTOR: &str = "node";

/// Reports problems to the fleet.
#[derive(Clone)]
pub(super) struct IncidentReporter {
    pub(super) cluster: Cluster,
    pub(super) queue: QueueManager,

    pub(super) check: ServerCheck,
}

/// The results of connections to servers, by domain.
#[derive(Default)]
struct Checks {
    results: HashMap<Destination, (Instant, Finding)>,
    running: JoinSet<(Destination, Finding)>,
    waiting: Vec<Destination>,
    silence: Silence,
    /// The names of the hosts that have had the problem of an open incident, by domain.
    failed: HashMap<String, HashSet<String>>,
    /// Domains whose problem this host has forgotten.
    doubted: HashSet<String>,
}

impl IncidentReporter {
    pub(super) async fn run(self) {
        let mut checks = Checks::default();
        loop {
            let state = self.cluster.view();
            let (after, interval) = timing(&state);
            if let Some(host) = self.cluster.node_id() {
                self.report(host, &state, after, &mut checks).await;
            }
            tick(interval).await;
        }
    }

    async fn report(&self, host: HostId, state: &State, after: Duration, checks: &mut Checks) {
        let now = self.cluster.clock(wall_time()).agreed();
        let (incidents, open) = (state.incidents(), state.incidents().open(now));
        for incident in checks.repaired(&open) {
            self.forget_if_idle(state, incident.domain, checks);
        }
        let mut findings = self.queue.findings(state, after);
        let servers = incidents.servers(findings.keys().map(String::as_str)) as u64;
        checks.collect();
        checks.doubted.retain(|domain| Incident::find(&open, domain).is_some());
        // A connection shows nothing about later steps of the dialog.
        let reported = incidents.reported(host);
        let is_checked = |one: &&Incident<'_>| {
            let own = reported.get(one.domain).and_then(|report| report.own);
            one.kind.is_unreachable()
                || checks.doubted.contains(one.domain)
                || matches!(own, Some((_, Finding::Fails(own))) if own.kind.is_unreachable())
        };
        let is_unknown = |incident: &&Incident<'_>| match findings.get(incident.domain) {
            None => true,
            Some(Finding::Works { at } | Finding::Greets { at }) => *at <= incident.since,
            Some(Finding::Fails(_)) => false,
        };
        let unknown: Vec<_> = open.iter().filter(is_checked).filter(is_unknown).collect();
        // The server may be back. This host's old result must not prolong the incident.
        for incident in unknown.iter().filter(|incident| !incident.working.is_empty()) {
            checks.forget_failure(&Destination::of(state, incident.domain), after);
        }
        let unknown = unknown.into_iter().map(|one| (one.domain.to_owned(), Duration::ZERO));
        // Junk in a tarpit is silent, too. There, one failed connection shows nothing.
        let silent = checks.silence.domains(&self.queue, after).into_iter().map(|it| (it, after));
        for (domain, patience) in unknown.chain(silent) {
            let destination = Destination::of(state, &domain);
            if let Some(found) = checks.result(&destination, &self.check, patience) {
                findings.insert(domain, found);
            }
        }
        let reports = changes(state, host, findings, now);
        if reports.is_empty() {
            return;
        }
        let command = IncidentCommand::Report { host, servers, reports };
        match self.cluster.change(ACTOR, now.time(), command).await {
            Ok(Ok(_)) => {}
            Ok(Err(refusal)) => tracing::error!(%refusal, "the fleet refused a report"),
            Err(error) => tracing::debug!(%error, "cannot report problems of servers yet"),
        }
    }

    /// A server has been repaired for another host. Without mail, this one could never show that
    /// its own problem is over, so a connection decides.
    fn forget_if_idle(&self, state: &State, domain: &str, checks: &mut Checks) {
        let is_idle = || self.queue.ids(Some(&Destination::of(state, domain))).is_empty();
        // Only once: if the problem lasts, the next message shows that.
        if !checks.doubted.contains(domain) && is_idle() {
            self.queue.health().forget_problem(domain);
            checks.doubted.insert(domain.to_owned());
        }
    }
}

impl Checks {
    /// The incidents in which a host can deliver that has had the problem.
    fn repaired<'a>(&mut self, open: &'a [Incident<'a>]) -> Vec<&'a Incident<'a>> {
        let mut before = std::mem::take(&mut self.failed);
        let is_repaired = |incident: &&Incident<'_>| {
            let mut failed = before.remove(incident.domain).unwrap_or_default();
            failed.extend(incident.failing.iter().map(|&host| host.to_owned()));
            let is_repaired = incident.working.iter().any(|host| failed.contains(*host));
            self.failed.insert(incident.domain.to_owned(), failed);
            is_repaired
        };
        open.iter().filter(is_repaired).collect()
    }

    fn collect(&mut self) {
        self.results.retain(|_, (at, _)| at.elapsed() < CHECK_LIFETIME);
        while let Some(ended) = self.running.try_join_next() {
            let Ok((domain, finding)) = ended else { continue };
            self.waiting.retain(|waiting| *waiting != domain);
            self.results.insert(domain, (Instant::now(), finding));
        }
    }

    /// Check a domain again if its failure is older than `age`.
    fn forget_failure(&mut self, domain: &Destination, age: Duration) {
        if matches!(self.results.get(domain), Some((at, Finding::Fails(_))) if at.elapsed() >= age)
        {
            self.results.remove(domain);
        }
    }

    /// The result for a domain. If there is none, it is checked now.
    fn result(
        &mut self,
        domain: &Destination,
        check: &ServerCheck,
        patience: Duration,
    ) -> Option<Finding> {
        if let Some((_, finding)) = self.results.get(domain) {
            return Some(finding.clone());
        }
        let is_running = self.waiting.iter().any(|waiting| waiting == domain);
        if !is_running && self.waiting.len() < CHECKS_MAX {
            self.waiting.push(domain.clone());
            let (check, domain) = (check.clone(), domain.clone());
            self.running.spawn(async move {
                let finding = check.check_patiently(&domain, patience).await;
                (domain, finding)
            });
        }
        None
    }
}

/// What the fleet does not know yet, or will forget soon.
pub(super) fn changes(
    state: &State,
    host: HostId,
    findings: BTreeMap<String, Finding>,
    now: AgreedTime,
) -> Vec<ServerReport> {
    let reported = state.incidents().reported(host);
    let is_change = |(domain, finding): &(String, Finding)| {
        let known = reported.get(domain.as_str());
        (known.is_some() || !state.incidents().is_full())
            && is_new(finding, known, now.time())
            && state.domains().get(domain).is_some()
            && state.incidents().maintenance_until(domain, now).is_none()
    };
    let changed = findings.into_iter().filter(is_change).take(REPORTS_MAX);
    changed.map(|(domain, finding)| ServerReport { domain, finding }).collect()
}

/// Whether the fleet does not know this yet. `reported`: what it knows, if a host has a problem.
fn is_new(finding: &Finding, reported: Option<&OwnReport<'_>>, now: UnixTime) -> bool {
    let Some(OwnReport { since, own }) = reported else {
        return matches!(finding, Finding::Fails(_));
    };
    let is_current = own.is_some_and(|(at, _)| now < at + REPEAT_AFTER);
    let known = own.map(|(_, known)| known).filter(|_| is_current);
    match (finding, known) {
        // That it worked before shows nothing.
        (Finding::Works { at } | Finding::Greets { at }, _) if at <= since => false,
        (Finding::Works { .. } | Finding::Greets { .. }, Some(Finding::Works { at }))
        | (Finding::Greets { .. }, Some(Finding::Greets { at })) => at <= since,
        (Finding::Fails(new), Some(Finding::Fails(known))) => new.kind != known.kind,
        (Finding::Works { .. } | Finding::Greets { .. } | Finding::Fails(_), _) => true,
    }
}
