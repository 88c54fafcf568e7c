//! Checks on request whether each host is installed completely, and works.
//!
//! A host checks itself with the node's own permissions (`host.rs`, `outbound.rs`), and other hosts
//! connect to its SMTP port (`port.rs`). A host's health shows only whether mail flows now; these
//! checks also find what will fail later, or only for some senders.

mod host;
mod machine;
mod outbound;
mod port;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mxfleet_base::authentication::Authenticator;
use mxfleet_cluster::Topic;
use mxfleet_delivery::OwnHost;
use mxfleet_fleet::peers::{NodeAnswer, QueryAll, QueryError, QueryHandler};
use mxfleet_inbound::connection::TlsIdentity;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;

pub use self::machine::{Machine, OwnCertificate};
use self::port::Ports;

use crate::health::{Check, Monitor, NetworkPath, Problem, Severity};
use crate::probe::Prober;

/// The time limit of each check. All checks run concurrently.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a host to return the results of its checks.
const TIMEOUT: Duration = Duration::from_secs(12);
/// How long to wait for the answer to a query that runs no slow check.
const QUICK_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of hosts that test the SMTP port of another host.
const PROBERS_MAX: usize = 2;
/// The maximum number of concurrent examinations of this host. Each may look up thousands of names.
const EXAMINATIONS_MAX: usize = 2;

/// A handle that sends the queries of `mxfleet doctor` to all hosts.
pub type Doctor = QueryAll<Examiner>;

/// The components of a node that the checks of `mxfleet doctor` use.
pub struct Parts {
    pub host: OwnHost,
    pub health: Monitor,
    /// The certificates of the SMTP port.
    pub tls: Arc<TlsIdentity>,
    /// The prober that checks the reverse DNS of this host's addresses.
    pub prober: Prober,
    /// The authenticator that checks whether SPF allows this host's addresses.
    pub authenticator: Authenticator,
}

/// The handler that answers the queries of `mxfleet doctor` on this host.
pub struct Examiner {
    parts: Parts,
    turns: Semaphore,
}

/// A query that `mxfleet doctor` or the console sends to a host.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DoctorQuery {
    /// The host runs all checks on itself.
    Host,
    /// The host returns the addresses at which senders expect its SMTP port.
    Ports,
    /// The host connects to these SMTP ports of another host.
    Connect(Ports),
    /// The host describes its disk, certificates and network paths.
    Machine,
}

/// A host's answer to a `DoctorQuery`. Only the fields that concern the query are filled.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Examination {
    /// The problems that the checks have found.
    pub problems: Vec<Problem>,
    /// What was not checked, and why.
    pub omissions: Vec<String>,
    /// The quality of the network paths from the examined host to the other hosts.
    pub paths: Vec<NetworkPath>,
    ports: Option<Ports>,
    machine: Option<Machine>,
    /// The parties that have recently reached their share of a resource, each with that resource.
    #[serde(default)]
    pub shares: Vec<String>,
}

impl Examiner {
    /// Creates an examiner, which runs checks only when it receives a query.
    pub fn new(parts: Parts) -> Self {
        Self { parts, turns: Semaphore::new(EXAMINATIONS_MAX) }
    }
}

impl QueryHandler for Examiner {
    const TOPIC: Topic = Topic::DOCTOR;
    type Query = DoctorQuery;
    type Answer = Examination;

    async fn answer(&self, query: DoctorQuery) -> Result<Examination, String> {
        let (parts, nothing) = (&self.parts, Examination::default());
        Ok(match query {
            DoctorQuery::Host => {
                let _turn = self.turns.acquire().await;
                host::examine(parts).await
            }
            DoctorQuery::Ports => Examination { ports: Ports::own(parts), ..nothing },
            DoctorQuery::Machine => Examination { machine: Some(Machine::own(parts)), ..nothing },
            DoctorQuery::Connect(ports) => {
                let client = &parts.health.local().client;
                Examination { problems: ports.connect(client).await, ..nothing }
            }
        })
    }
}

/// Examines every host that is not retired, and returns the answers sorted by host name.
pub async fn examine(doctor: &Doctor) -> Vec<NodeAnswer<Examination>> {
    let (mut hosts, ports) =
        tokio::join!(doctor.ask(&DoctorQuery::Host, TIMEOUT).all(), probe_all_ports(doctor));
    for (name, problems) in ports {
        let host = hosts.iter_mut().find(|host| host.node == name);
        if let Some(Ok(found)) = host.map(|host| &mut host.answer) {
            // Port problems are omitted for a failing host, which already reports why it accepts no
            // mail.
            let is_known = found.problems.iter().any(|it| it.severity == Severity::Failing);
            found.problems.extend(problems.into_iter().filter(|_| !is_known));
            found.problems.sort();
        }
    }
    hosts
}

/// Asks `host` to describe its machine. Returns `None` if it does not answer.
pub async fn machine(doctor: &Doctor, host: &str) -> Option<Machine> {
    let mut answers = doctor.ask_host(host, &DoctorQuery::Machine, QUICK_TIMEOUT)?.all().await;
    answers.pop()?.answer.ok()?.machine
}

/// Has other hosts connect to each host's SMTP ports, and returns the problems by host. A sole host
/// connects to itself.
async fn probe_all_ports(doctor: &Doctor) -> Vec<(String, Vec<Problem>)> {
    let answers = doctor.ask(&DoctorQuery::Ports, QUICK_TIMEOUT).all().await;
    let up: Vec<_> =
        answers.into_iter().filter_map(|one| Some((one.node, one.answer.ok()?))).collect();
    let visit = async |(name, found): &(String, Examination)| {
        let query = DoctorQuery::Connect(found.ports.clone()?);
        let others = up.iter().map(|host| &host.0).filter(|other| *other != name || up.len() == 1);
        let asked =
            others.take(PROBERS_MAX).filter_map(|other| doctor.ask_host(other, &query, TIMEOUT));
        let seen = join_all(asked.map(|answers| answers.all())).await.into_iter().flatten();
        // A probing host that does not answer is ignored here, because its own examination reports
        // that.
        let seen = seen.map(|one| Ok::<_, QueryError>((one.node, one.answer?.problems)));
        Some((name.clone(), port::combine(seen.flatten().collect())))
    };
    join_all(up.iter().map(visit)).await.into_iter().flatten().collect()
}

/// Returns the result of `work`, or a problem if it takes longer than `CHECK_TIMEOUT`.
async fn with_check_timeout<T>(
    check: Check,
    what: &str,
    work: impl Future<Output = T>,
) -> Result<T, Problem> {
    timeout(CHECK_TIMEOUT, work).await.map_err(|_| {
        let cause = format!("{what} did not end within {} seconds", CHECK_TIMEOUT.as_secs());
        Severity::Degraded.problem(
            check,
            cause,
            "Read the log of the node, and look at the load of the host.",
        )
    })
}
