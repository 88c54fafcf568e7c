//! `mxfleet doctor`: the examination of every host, and the checks of the fleet as a whole.

mod records;

use std::collections::{BTreeMap, BTreeSet};

use mxfleet_base::system::clock::format_time;
use mxfleet_cluster::Upgrade;
use mxfleet_fleet::peers::NodeAnswer;
use mxfleet_service::doctor::examine;
use mxfleet_service::health::Severity::{Degraded, Failing};
use mxfleet_service::health::{Check, NetworkPath, Problem};
use mxfleet_state::domains::route_label;
use mxfleet_state::incidents::Cause;
use mxfleet_state::operators::ExpiringToken;
use mxfleet_state::{State, settings};
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::names::{self, NameRow};
use super::{Admin, redundancy};

/// The most incidents that are listed individually. The rest are only counted.
const INCIDENTS_MAX: usize = 5;

/// The result of all checks of `mxfleet doctor`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Diagnosis {
    /// The hosts that were asked.
    pub hosts: Vec<String>,
    /// The problems found, the worst first. Empty if all is well.
    pub findings: Vec<DoctorFinding>,
    /// The network paths between the hosts, as reported by the hosts that answered.
    pub paths: Vec<NetworkPath>,
    /// What was not checked, and why.
    pub omissions: Vec<String>,
    /// The parties that have reached their share of a resource in the last two minutes. Senders can
    /// cause that, so it is no problem of a host.
    #[serde(default)]
    pub shares: Vec<String>,
}

/// A problem that `mxfleet doctor` has found, and the hosts that it affects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DoctorFinding {
    /// The hosts that have the problem; empty if it concerns the fleet as a whole.
    pub hosts: Vec<String>,
    #[serde(flatten)]
    pub problem: Problem,
}

pub(super) async fn answer(admin: &Admin) -> Diagnosis {
    let (answers, names) = tokio::join!(examine(&admin.doctor), names::list(admin, false));
    let (mut diagnosis, mut found) = (Diagnosis::default(), BTreeMap::<_, Vec<_>>::new());
    let examined = answers.iter().filter_map(|host| host.answer.as_ref().ok());
    diagnosis.paths = examined.flat_map(|host| host.paths.clone()).collect();
    let broken = broken_pairs(&diagnosis.paths);
    for NodeAnswer { node, answer } in answers {
        let problems = match answer {
            Ok(host) => {
                let omissions = host.omissions.iter().map(|what| format!("on {node}: {what}"));
                diagnosis.omissions.extend(omissions);
                diagnosis.shares.extend(host.shares.iter().map(|who| format!("on {node}: {who}")));
                host.problems
            }
            Err(_) if broken.contains(&pair(&admin.node, &node)) => {
                diagnosis.omissions.push(format!("{node}, which {} cannot reach", admin.node));
                Vec::new()
            }
            Err(error) => {
                let remedy = "Run `systemctl status mxfleet` there, and check that the hosts reach \
                              each other on the UDP port of `cluster.listen`.";
                vec![Failing.problem(Check::Cluster, format!("the node {error}"), remedy)]
            }
        };
        for problem in problems {
            found.entry(problem).or_default().push(node.clone());
        }
        diagnosis.hosts.push(node);
    }
    for [one, other] in broken {
        let cause = format!("the path between {one} and {other} is broken, although both run");
        let remedy = "Allow the UDP port of `cluster.listen` between them, in both directions.";
        found.insert(Degraded.problem(Check::Network, cause, remedy), vec![one, other]);
    }
    let names = names.unwrap_or_else(|error| {
        diagnosis.omissions.push(format!("the MX names: {error}"));
        Vec::new()
    });
    let (state, now) = (admin.view(), admin.now().time());
    let of_fleet = fleet_problems(&state, &names, now).into_iter();
    let of_fleet = of_fleet
        .chain(names.iter().filter_map(name_of_host_that_is_down))
        .chain(incident_problems(admin, &state))
        .chain(state.operators().expiring_tokens(now).map(|token| token_problem(&token, now)));
    found.extend(of_fleet.map(|problem| (problem, Vec::new())));
    let findings = found.into_iter().map(|(problem, hosts)| DoctorFinding { hosts, problem });
    Diagnosis { findings: findings.collect(), ..diagnosis }
}

/// Returns the problems of the fleet as a whole that the replicated state shows, without asking any
/// host. The console lists them, too.
pub fn fleet_problems(state: &State, names: &[NameRow], now: UnixTime) -> Vec<Problem> {
    cluster_problems(state)
        .chain(name_faults(names))
        .chain(records::problems(state))
        .chain(redundancy::single_points_of_failure(state))
        .chain(orphaned_name_problems(state, now))
        .collect()
}

/// Returns the pairs of running hosts that have no connection. A host counts as running if it has
/// reported its paths, or if any host is connected to it.
fn broken_pairs(paths: &[NetworkPath]) -> BTreeSet<[String; 2]> {
    let works = |path: &NetworkPath| path.round_trip_seconds.is_some();
    let runs = |host: &str| paths.iter().any(|it| it.from == host || it.to == host && works(it));
    let broken = paths.iter().filter(|path| !works(path) && runs(&path.to));
    broken.map(|path| pair(&path.from, &path.to)).collect()
}

fn pair(one: &str, other: &str) -> [String; 2] {
    [one.min(other), one.max(other)].map(str::to_owned)
}

fn cluster_problems(state: &State) -> impl Iterator<Item = Problem> {
    let upgrade = Upgrade::in_progress(state.hosts()).map(|Upgrade { waits_for, .. }| {
        let remedy = match waits_for.is_empty() {
            true => "Run `mxfleet cluster finalize`.".to_owned(),
            false => format!("Upgrade {}, too.", waits_for.join(", ")),
        };
        Degraded.problem(Check::Cluster, "an upgrade is unfinished", remedy)
    });
    let pilot = (state.settings().get(settings::service::NOTIFICATIONS) != "on").then(|| {
        let remedy = "After the pilot, run `mxfleet settings set service.notifications on`.";
        Degraded.problem(Check::Notification, "customers get no notifications", remedy)
    });
    [upgrade, pilot].into_iter().flatten()
}

fn name_of_host_that_is_down(row: &NameRow) -> Option<Problem> {
    let host = row.points_at.as_deref().unwrap_or(&row.home);
    let cause = format!("{}: it points to {host}, which is down", row.name);
    let remedy = "Repair that host, or move the name with `mxfleet name point`.";
    row.is_down.then(|| Degraded.problem(Check::Name, cause, remedy))
}

/// Returns the faults of DNS and of certificates. Names with the same fault share a problem.
fn name_faults(rows: &[NameRow]) -> impl Iterator<Item = Problem> {
    let mut names = BTreeMap::<_, Vec<&str>>::new();
    for row in rows {
        if let Some(why) = &row.dns_fault {
            let remedy = "Repair the updates of DNS, or enter the records by hand.";
            names.entry(("DNS is out of sync", why, remedy)).or_default().push(&row.name);
        }
        if let Some(why) = &row.certificate_fault {
            let remedy = "Follow the runbook CertificateStuck.";
            names.entry(("no new certificate", why, remedy)).or_default().push(&row.name);
        }
    }
    names.into_iter().map(|((what, why, remedy), names)| {
        Degraded.problem(Check::Name, format!("{}: {what}: {why}", names.join(", ")), remedy)
    })
}

fn orphaned_name_problems(state: &State, now: UnixTime) -> impl Iterator<Item = Problem> {
    state.names().orphaned(now).map(|row| {
        let cause = format!("{} points to no host of this fleet", row.name);
        let remedy =
            "Give the hosts addresses (`mxfleet host set`), and run `mxfleet name rebalance`.";
        Degraded.problem(Check::Name, cause, remedy)
    })
}

/// Returns the open incidents that our hosts or the network cause. A server that fails for all
/// hosts is the customer's problem.
fn incident_problems(admin: &Admin, state: &State) -> Vec<Problem> {
    let mut open = state.incidents().open(admin.now());
    open.retain(|incident| incident.cause != Cause::Server);
    let remedy = "Check the firewall and the routing of these hosts, and ask the customer to allow \
                  all of our addresses. `mxfleet probe` compares the hosts.";
    let more = open.split_off(open.len().min(INCIDENTS_MAX)).len();
    let causes = open.iter().map(|one| {
        let route = route_label(&one.route.name);
        format!("{} cannot deliver to {route}: {}", one.failing.join(", "), one.reply)
    });
    let more = (more > 0).then(|| format!("some hosts cannot deliver to {more} more domains"));
    causes.chain(more).map(|cause| Degraded.problem(Check::Delivery, cause, remedy)).collect()
}

/// Describes an API token that expires soon or has expired.
pub fn token_problem(token: &ExpiringToken<'_>, now: UnixTime) -> Problem {
    let (name, verb) = (token.name, if token.ends_at > now { "expires" } else { "expired" });
    let cause = format!("the API token of {name} {verb} on {}", format_time(token.ends_at));
    Degraded.problem(Check::Token, cause, format!("Run `mxfleet operator token {name}`."))
}
