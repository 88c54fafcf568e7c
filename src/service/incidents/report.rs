//! Reports the customers' servers that this host has problems with.
//!
//! Only changes are reported. If another host reports a server, this host adds what its own
//! deliveries show, or probes the server to find out.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::check::ServerCheck;
use mxfleet_delivery::queue::StallDetector;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_state::incidents::{Finding, Incident, IncidentCommand, OwnReport, ServerReport};
use mxfleet_state::{HostId, State};
use mxfleet_util::{AgreedTime, UnixTime, tick};
use tokio::task::JoinSet;

use super::timing;

/// Reports are repeated after this time; the fleet forgets them after 30 minutes.
const REPEAT_AFTER: Duration = Duration::from_mins(10);
/// The most reports in one command. The rest follow at the next check.
const REPORTS_MAX: usize = 200;
/// The most probes of servers that run at the same time.
const CONCURRENT_PROBES_MAX: usize = 8;
/// How long the result of a probe is reused.
const PROBE_RESULT_LIFETIME: Duration = Duration::from_mins(2);
/// The actor name of this task's commands, for the audit log.
const ACTOR: &str = "node";

/// The task that reports this host's findings about customers' servers to the fleet.
#[derive(Clone)]
pub(super) struct IncidentReporter {
    pub(super) cluster: Cluster,
    pub(super) queue: QueueManager,

    pub(super) check: ServerCheck,
}

/// The running probes of customers' servers, and the recent results by destination.
#[derive(Default)]
struct ServerProbes {
    results: HashMap<Destination, (Instant, Finding)>,
    running: JoinSet<(Destination, Finding)>,
    waiting: Vec<Destination>,
    silence: StallDetector,
    /// The names of the hosts that have had the problem of an open incident, by domain.
    failed: HashMap<String, HashSet<String>>,
    /// The domains whose problem this host has forgotten because another host can deliver again. A
    /// probe decides whether the problem lasts.
    doubted: HashSet<String>,
    /// The domains whose incident has ended, and whose customer has not been notified of that yet.
    ending: HashSet<String>,
}

impl IncidentReporter {
    pub(super) async fn run(self) {
        let mut checks = ServerProbes::default();
        loop {
            let state = self.cluster.view();
            let (after, interval) = timing(&state);
            if let Some(host) = self.cluster.node_id() {
                self.report(host, &state, after, &mut checks).await;
            }
            tick(interval).await;
        }
    }

    async fn report(
        &self,
        host: HostId,
        state: &State,
        after: Duration,
        checks: &mut ServerProbes,
    ) {
        let now = self.cluster.clock(wall_time()).agreed();
        let (incidents, open) = (state.incidents(), state.incidents().open(now));
        for incident in checks.repaired(&open) {
            self.forget_if_idle(state, incident.domain, checks);
        }
        self.retry_before_all_clear(state, &open, checks);
        let mut findings = self.queue.findings(state, after);
        let servers = incidents.count_servers(findings.keys().map(String::as_str)) as u64;
        checks.collect_results();
        checks.doubted.retain(|domain| Incident::find(&open, domain).is_some());
        // A probe only connects, so it shows nothing about problems at later steps of the SMTP
        // dialog.
        let reported = incidents.reported_domains(host);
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
        // Another host can deliver, so the server may have recovered. This host's old probe result
        // must not prolong the incident.
        for incident in unknown.iter().filter(|incident| !incident.working.is_empty()) {
            checks.forget_failure(&Destination::for_domain(state, incident.domain), after);
        }
        let unknown = unknown.into_iter().map(|one| (one.domain.to_owned(), Duration::ZERO));
        // A server that tarpits junk also seems silent, and one failed connection to it proves
        // nothing. Silent servers therefore get more time.
        let silent =
            checks.silence.stalled_domains(&self.queue, after).into_iter().map(|it| (it, after));
        for (domain, patience) in unknown.chain(silent) {
            let destination = Destination::for_domain(state, &domain);
            if let Some(found) = checks.result_or_probe(&destination, &self.check, patience) {
                findings.insert(domain, found);
            }
        }
        let reports = due_reports(state, host, findings, now);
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

    /// Retries the mail of each domain whose incident has just ended. A host that has restarted does
    /// not know why its mail waits. If that mail is still refused, the incident opens again before
    /// the customer is notified that the server works.
    fn retry_before_all_clear(
        &self,
        state: &State,
        open: &[Incident<'_>],
        checks: &mut ServerProbes,
    ) {
        let notified = state.incidents().notified_customers().flat_map(|(_, all)| all.keys());
        let ending: HashSet<String> =
            notified.filter(|domain| Incident::find(open, domain).is_none()).cloned().collect();
        for domain in ending.difference(&checks.ending) {
            self.queue.retry_for_client(domain, "the end of its incident");
        }
        checks.ending = ending;
    }

    /// Forgets this host's problem with `domain`, which works again for another host, if no mail is
    /// queued for it. Without mail, no delivery could show that the problem is over, so a probe
    /// decides.
    fn forget_if_idle(&self, state: &State, domain: &str, checks: &mut ServerProbes) {
        let is_idle = || self.queue.ids(Some(&Destination::for_domain(state, domain))).is_empty();
        // The problem is forgotten only once. If it lasts, the next message reveals it again.
        if !checks.doubted.contains(domain) && is_idle() {
            self.queue.health().forget_problem(domain);
            checks.doubted.insert(domain.to_owned());
        }
    }
}

impl ServerProbes {
    /// Returns the open incidents in which a host that had the problem can deliver again.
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

    fn collect_results(&mut self) {
        self.results.retain(|_, (at, _)| at.elapsed() < PROBE_RESULT_LIFETIME);
        while let Some(ended) = self.running.try_join_next() {
            let Ok((domain, finding)) = ended else { continue };
            self.waiting.retain(|waiting| *waiting != domain);
            self.results.insert(domain, (Instant::now(), finding));
        }
    }

    /// Discards a failed probe of `domain` that is older than `age`, so that the domain is probed
    /// again.
    fn forget_failure(&mut self, domain: &Destination, age: Duration) {
        if matches!(self.results.get(domain), Some((at, Finding::Fails(_))) if at.elapsed() >= age)
        {
            self.results.remove(domain);
        }
    }

    /// Returns the recent probe result for `domain`. If there is none, starts a probe when a slot
    /// is free, and returns `None`.
    fn result_or_probe(
        &mut self,
        domain: &Destination,
        check: &ServerCheck,
        patience: Duration,
    ) -> Option<Finding> {
        if let Some((_, finding)) = self.results.get(domain) {
            return Some(finding.clone());
        }
        let is_running = self.waiting.iter().any(|waiting| waiting == domain);
        if !is_running && self.waiting.len() < CONCURRENT_PROBES_MAX {
            self.waiting.push(domain.clone());
            let (check, domain) = (check.clone(), domain.clone());
            self.running.spawn(async move {
                let finding = check.check_with_retries(&domain, patience).await;
                (domain, finding)
            });
        }
        None
    }
}

/// Returns reports of the findings that the fleet does not know yet, or will soon forget.
pub(super) fn due_reports(
    state: &State,
    host: HostId,
    findings: BTreeMap<String, Finding>,
    now: AgreedTime,
) -> Vec<ServerReport> {
    let reported = state.incidents().reported_domains(host);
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

/// Returns whether `finding` must be reported. `reported` is what the fleet knows about the server,
/// or `None` if no host has a problem with it.
fn is_new(finding: &Finding, reported: Option<&OwnReport<'_>>, now: UnixTime) -> bool {
    let Some(OwnReport { since, own }) = reported else {
        return matches!(finding, Finding::Fails(_));
    };
    let is_current = own.is_some_and(|(at, _)| now < at + REPEAT_AFTER);
    let known = own.map(|(_, known)| known).filter(|_| is_current);
    match (finding, known) {
        // A success from before the problem began proves nothing.
        (Finding::Works { at } | Finding::Greets { at }, _) if at <= since => false,
        (Finding::Works { .. } | Finding::Greets { .. }, Some(Finding::Works { at }))
        | (Finding::Greets { .. }, Some(Finding::Greets { at })) => at <= since,
        (Finding::Fails(new), Some(Finding::Fails(known))) => {
            (new.kind, new.is_partial) != (known.kind, known.is_partial)
        }
        (Finding::Works { .. } | Finding::Greets { .. } | Finding::Fails(_), _) => true,
    }
}
