//! Reports the customers' servers that this host has problems with.
//!
//! Only changes are reported. If another host reports a server, this host adds what its own
//! deliveries show, or probes the server to find out.
//!
//! A check examines only the domains to which something has happened on this host or in the fleet's
//! reports, and those that are undecided. A server that just stays down is examined after each of
//! its probes, and when its report must be repeated.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use mxfleet_base::share::{Author, Ledger, Party, Resource, limited};
use mxfleet_base::smtp::Destination;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::check::ServerCheck;
use mxfleet_delivery::queue::StallDetector;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_state::incidents::{
    DOMAINS_MAX, Finding, Incident, IncidentCommand, OwnReport, ServerReport,
};
use mxfleet_state::{HostId, State};
use mxfleet_util::{AgreedTime, UnixTime};

use super::probes::ServerProbes;
use super::timing;

/// Reports are repeated after this time; the fleet forgets them after 30 minutes.
const REPEAT_AFTER: Duration = Duration::from_mins(10);
/// The most reports in one command. The rest follow at the next check.
const REPORTS_MAX: usize = 200;
/// The actor name of this task's commands, for the audit log.
const ACTOR: &str = "node";

/// Reports this host's findings about customers' servers to the fleet.
pub(super) struct IncidentReporter {
    cluster: Cluster,
    queue: QueueManager,
    probes: ServerProbes,
    silence: StallDetector,
    /// The domains that the next check examines.
    pub(super) due: BTreeSet<String>,
    /// When all reports are next checked for their age.
    renew_at: Instant,
    /// The names of the hosts that have had the problem of an open incident, by domain.
    failed: HashMap<String, HashSet<String>>,
    /// The domains whose problem this host has forgotten because another host can deliver again. A
    /// probe decides whether the problem lasts.
    doubted: HashSet<String>,
    /// The domains whose incident has ended, and whose customer has not been notified of that yet.
    ending: HashSet<String>,
}

impl IncidentReporter {
    pub(super) fn new(cluster: Cluster, queue: QueueManager, check: ServerCheck) -> Self {
        let (silence, due, failed, doubted, ending) = Default::default();
        let (probes, renew_at) = (ServerProbes::new(check), Instant::now());
        Self { cluster, queue, probes, silence, due, renew_at, failed, doubted, ending }
    }

    /// Examines the domains that are due, and reports what the fleet does not know.
    pub(super) async fn check(&mut self, host: HostId, state: &State) {
        let (now, (after, _)) = (self.cluster.clock(wall_time()).agreed(), timing(state));
        let silent = self.silence.stalled_domains(&self.queue, after);
        let mut domains = std::mem::take(&mut self.due);
        domains.extend(self.probes.take_changed(after).into_iter().chain(silent.iter().cloned()));
        if self.renew_at <= Instant::now() {
            self.renew_at = Instant::now() + REPEAT_AFTER / 2;
            domains.extend(state.incidents().domains().map(str::to_owned));
        }
        let mut findings = BTreeMap::new();
        for domain in domains {
            let incident = state.incidents().of_domain(&domain, now);
            self.follow_incident(state, &domain, incident.as_ref());
            let mut finding = self.queue.finding(state, &domain, after);
            let to = Destination::for_domain(state, &domain);
            if let Some(open) =
                incident.filter(|it| self.needs_probe(state, host, it, finding.as_ref()))
            {
                // Another host can deliver, so the server may have recovered. This host's old probe
                // result must not prolong the incident.
                if !open.working.is_empty() {
                    self.probes.forget_failure(&to, after);
                    self.due.insert(domain.clone());
                }
                finding = self.probes.result_or_probe(&to, Duration::ZERO).or(finding);
            } else if silent.contains(&domain) {
                // A server that tarpits junk also seems silent, and one failed connection to it
                // proves nothing. Silent servers therefore get more time.
                finding = self.probes.result_or_probe(&to, after).or(finding);
            }
            if self.queue.health().has_streak(&domain) || self.ending.contains(&domain) {
                self.due.insert(domain.clone());
            }
            findings.extend(finding.map(|found| (domain, found)));
        }
        let mut reports = due_reports(state, host, findings, now);
        // A domain stays due until the replicated state has its report.
        self.due.extend(reports.iter().map(|report| report.domain.clone()));
        reports.truncate(REPORTS_MAX);
        if !reports.is_empty() {
            self.send(host, state, reports, now).await;
        }
    }

    async fn send(&self, host: HostId, state: &State, reports: Vec<ServerReport>, now: AgreedTime) {
        let (mut domains, (after, _)) = (self.queue.domains(), timing(state));
        domains.retain(|domain| self.queue.finding(state, domain, after).is_some());
        let servers = state.incidents().count_servers(domains.iter().map(String::as_str)) as u64;
        let command = IncidentCommand::Report { host, servers, reports };
        match self.cluster.change(ACTOR, now.time(), command).await {
            Ok(Ok(_)) => {}
            Ok(Err(refusal)) => tracing::error!(%refusal, "the fleet refused a report"),
            Err(error) => tracing::debug!(%error, "cannot report problems of servers yet"),
        }
    }

    /// Acts on a repair that another host has seen, and on the end of the domain's incident.
    fn follow_incident(&mut self, state: &State, domain: &str, open: Option<&Incident<'_>>) {
        let Some(incident) = open else {
            self.failed.remove(domain);
            self.doubted.remove(domain);
            // A host that has restarted does not know why its mail waits. If that mail is still
            // refused, the incident opens again before the customer is notified of its end.
            if state.incidents().last_notice(domain).is_none() {
                self.ending.remove(domain);
            } else if self.ending.insert(domain.to_owned()) {
                self.queue.retry_for_client(domain, "the end of its incident");
            }
            return;
        };
        self.ending.remove(domain);
        let failed = self.failed.entry(domain.to_owned()).or_default();
        failed.extend(incident.failing.iter().map(|&host| host.to_owned()));
        let is_repaired = incident.working.iter().any(|host| failed.contains(*host));
        // Without mail, no delivery could show that this host's problem is over, so a probe decides.
        // The problem is forgotten only once. If it lasts, the next message reveals it again.
        let is_idle = || self.queue.ids(Some(&Destination::for_domain(state, domain))).is_empty();
        if is_repaired && !self.doubted.contains(domain) && is_idle() {
            self.queue.health().forget_problem(domain);
            self.doubted.insert(domain.to_owned());
        }
    }

    /// Returns whether a probe would add to this host's `finding` about the server of `incident`.
    fn needs_probe(
        &self,
        state: &State,
        host: HostId,
        incident: &Incident<'_>,
        finding: Option<&Finding>,
    ) -> bool {
        let is_unknown = match finding {
            None => true,
            Some(Finding::Works { at } | Finding::Greets { at }) => *at <= incident.since,
            Some(Finding::Fails(_)) => false,
        };
        // A probe only connects, so it shows nothing about problems at later steps of the dialog.
        let own = state.incidents().own_report(host, incident.domain).and_then(|report| report.own);
        is_unknown
            && (incident.kind.is_unreachable()
                || self.doubted.contains(incident.domain)
                || matches!(own, Some((_, Finding::Fails(own))) if own.kind.is_unreachable()))
    }
}

/// Returns reports of the findings that the fleet does not know yet, or will soon forget.
pub(super) fn due_reports(
    state: &State,
    host: HostId,
    findings: BTreeMap<String, Finding>,
    now: AgreedTime,
) -> Vec<ServerReport> {
    let is_change = |(domain, finding): &(String, Finding)| {
        let known = state.incidents().own_report(host, domain);
        (known.is_some() || !state.incidents().is_full())
            && is_new(finding, known.as_ref(), now.time())
            && state.domains().get(domain).is_some()
            && state.incidents().maintenance_until(domain, now).is_none()
    };
    let changed = findings.into_iter().filter(is_change);
    let mut reports: Vec<_> =
        changed.map(|(domain, finding)| ServerReport { domain, finding }).collect();
    if !reports.is_empty() {
        share_reports(state, host, &mut reports);
    }
    reports
}

/// Orders `reports` so that the customers take turns, because a command has only the first ones.
/// Drops those about further domains of a customer that has its share of the table.
fn share_reports(state: &State, host: HostId, reports: &mut Vec<ServerReport>) {
    let owner = |domain: &str| state.domains().get(domain).map(|row| row.owner);
    let party = |domain: &str| Party::of_mail(owner(domain), Author::Client);
    let mut turns = Ledger::default();
    reports.sort_by_cached_key(|report| {
        turns.add(party(&report.domain), 1);
        turns.held(party(&report.domain))
    });
    let mut domains = Ledger::new(DOMAINS_MAX as u64);
    let is_new = |domain: &str| state.incidents().own_report(host, domain).is_none();
    let stored: HashSet<&str> = state.incidents().domains().filter(|name| !is_new(name)).collect();
    stored.into_iter().for_each(|domain| domains.add(party(domain), 1));
    reports.retain(|ServerReport { domain, .. }| {
        let (party, is_new) = (party(domain), is_new(domain));
        // A customer's first domain is what gets it notified, so that is always reported.
        let has_room = !is_new || domains.held(party) == 0 || domains.has_room(party, 1);
        match has_room {
            true => domains.add(party, is_new.into()),
            false => _ = limited::note(Resource::Incidents, party),
        }
        has_room
    });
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
