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
use mxfleet_state::domains::Period;
use mxfleet_state::incidents::{
    DOMAINS_MAX, Finding, Incident, IncidentCommand, OwnReport, ProblemKind, ServerProblem,
    ServerReport,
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
    /// The open incidents, and those whose customer has not been notified of the end yet.
    followed: HashMap<Period, Followed>,
}

/// What this host has seen of an incident.
#[derive(Default)]
struct Followed {
    /// The names of the hosts that have had the problem.
    failed: HashSet<String>,
    /// Whether this host has forgotten its problem because another host can deliver again. A probe
    /// decides whether the problem lasts.
    is_doubted: bool,
    has_ended: bool,
}

impl IncidentReporter {
    pub(super) fn new(cluster: Cluster, queue: QueueManager, check: ServerCheck) -> Self {
        let (silence, due, followed) = Default::default();
        let (probes, renew_at) = (ServerProbes::new(check), Instant::now());
        Self { cluster, queue, probes, silence, due, renew_at, followed }
    }

    /// Examines the domains that are due, and reports what the fleet does not know.
    pub(super) async fn check(&mut self, host: HostId, state: &State) {
        let (now, (after, _)) = (self.cluster.clock(wall_time()).agreed(), timing(state));
        // What a server did before the end of its maintenance shows nothing about the time after it.
        for domain in state.incidents().in_maintenance(now) {
            self.queue.health().reset(&domain, wall_time());
        }
        let silent = self.silence.stalled_domains(&self.queue, after);
        let mut names = std::mem::take(&mut self.due);
        names.extend(self.probes.take_changed(after));
        names.extend(silent.iter().map(|domain| domain.domain().to_owned()));
        if self.renew_at <= Instant::now() {
            self.renew_at = Instant::now() + REPEAT_AFTER / 2;
            names.extend(state.incidents().domains().map(str::to_owned));
            self.followed.retain(|domain, _| domain.row(state).is_some());
        }
        let mut findings = BTreeMap::new();
        for domain in names.iter().filter_map(|name| state.domains().period(name)) {
            let name = domain.domain();
            let incident = state.incidents().of_domain(name, now);
            self.follow_incident(state, &domain, incident.as_ref());
            let mut finding = self.queue.finding(state, &domain, after);
            let (to, followed) = (Destination::for_domain(state, name), self.followed.get(&domain));
            let is_doubted = followed.is_some_and(|it| it.is_doubted);
            if let Some(open) =
                incident.filter(|it| needs_probe(state, host, it, finding.as_ref(), is_doubted))
            {
                // Another host can deliver, so the server may have recovered. This host's old probe
                // result must not prolong the incident.
                if !open.working.is_empty() {
                    self.probes.forget_failure(&to, after);
                    self.due.insert(name.to_owned());
                }
                finding = self.probes.result_or_probe(&to, Duration::ZERO).or(finding);
            } else if silent.contains(&domain) {
                // A server that tarpits junk also seems silent, and one failed connection to it
                // proves nothing. Silent servers therefore get more time.
                finding = self.probes.result_or_probe(&to, after).or(finding);
            }
            if self.queue.health().is_undecided(&domain) || followed.is_some_and(|it| it.has_ended)
            {
                self.due.insert(name.to_owned());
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
        let (mut domains, (after, _)) = (self.queue.domains(state), timing(state));
        domains.retain(|domain| self.queue.finding(state, domain, after).is_some());
        let servers = state.incidents().count_servers(domains.iter().map(Period::domain)) as u64;
        let command = IncidentCommand::Report { host, servers, reports };
        match self.cluster.change(ACTOR, now.time(), command).await {
            Ok(Ok(_)) => {}
            Ok(Err(refusal)) => tracing::error!(%refusal, "the fleet refused a report"),
            Err(error) => tracing::debug!(%error, "cannot report problems of servers yet"),
        }
    }

    /// Acts on a repair that another host has seen, and on the end of the domain's incident.
    fn follow_incident(&mut self, state: &State, domain: &Period, open: Option<&Incident<'_>>) {
        let name = domain.domain();
        let Some(incident) = open else {
            let had_ended = self.followed.remove(domain).is_some_and(|it| it.has_ended);
            if state.incidents().last_notice(name).is_some() {
                self.followed.entry(domain.clone()).or_default().has_ended = true;
                // A host that has restarted does not know why its mail waits. If that mail is still
                // refused, the incident opens again before the customer is notified of its end.
                if !had_ended {
                    self.queue.retry_for_client(name, "the end of its incident");
                }
            }
            return;
        };
        if !self.followed.contains_key(domain) {
            self.queue.health().begin_incident(domain, incident.since);
        }
        let followed = self.followed.entry(domain.clone()).or_default();
        followed.has_ended = false;
        followed.failed.extend(incident.failing.iter().map(|&host| host.to_owned()));
        let is_repaired = incident.working.iter().any(|host| followed.failed.contains(*host));
        // Without mail, no delivery could show that this host's problem is over, so a probe decides.
        // The problem is forgotten only once. If it lasts, the next message reveals it again.
        let is_idle = || self.queue.ids(Some(&Destination::for_domain(state, name))).is_empty();
        if is_repaired && !followed.is_doubted && is_idle() {
            self.queue.health().reset(domain, wall_time());
            followed.is_doubted = true;
        }
    }
}

/// Returns whether a probe would add to this host's `finding` about the server of `incident`.
fn needs_probe(
    state: &State,
    host: HostId,
    incident: &Incident<'_>,
    finding: Option<&Finding>,
    is_doubted: bool,
) -> bool {
    let is_unknown = finding.is_none_or(|it| it.worked_at().is_some_and(|at| at <= incident.since));
    // A probe only connects, so it shows nothing about problems at later steps of the dialog.
    let own =
        state.incidents().own_report(host, &incident.route.name).and_then(|report| report.own);
    is_unknown
        && (incident.kind.is_unreachable()
            || is_doubted
            || matches!(own, Some((_, Finding::Fails(own))) if own.kind.is_unreachable()))
}

/// Returns reports of the findings that the fleet does not know yet, or will soon forget.
pub(super) fn due_reports(
    state: &State,
    host: HostId,
    findings: BTreeMap<Period, Finding>,
    now: AgreedTime,
) -> Vec<ServerReport> {
    let report = |(domain, mut finding): (Period, Finding)| {
        if let Finding::Fails(ServerProblem { kind, .. }) = &mut finding {
            *kind = state.hosts().allow(*kind).unwrap_or(ProblemKind::Incompatible);
        }
        ServerReport { domain: domain.domain().to_owned(), finding, owner: domain.stamp(state) }
    };
    let is_change = |ServerReport { domain, finding, .. }: &ServerReport| {
        let known = state.incidents().own_report(host, domain);
        (known.is_some() || !state.incidents().is_full())
            && is_new(finding, known.as_ref(), now.time())
            && state.incidents().maintenance_until(domain, now).is_none()
    };
    let mut reports = Vec::from_iter(findings.into_iter().map(report).filter(is_change));
    if !reports.is_empty() {
        share_reports(state, host, &mut reports);
    }
    reports
}

/// Orders `reports` so that the customers take turns, because a command has only the first ones.
/// Drops those about further domains of a customer that has its share of the table.
fn share_reports(state: &State, host: HostId, reports: &mut Vec<ServerReport>) {
    let owner = |domain: &str| state.domains().route(domain).map(|row| row.owner);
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
