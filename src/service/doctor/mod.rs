//! Checks on request whether each host is installed completely, and works.
//!
//! A host checks itself with the node's own rights (`host.rs`, `outbound.rs`), and others connect
//! to its SMTP port (`port.rs`). Health is only about mail now; this also finds what will fail
//! later, or only for some senders.

mod host;
mod machine;
mod outbound;
mod port;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mxfleet_base::authentication::Authenticator;
use mxfleet_cluster::Topic;
use mxfleet_delivery::client::Client;
use mxfleet_delivery::route::Router;
use mxfleet_fleet::peers::{NodeAnswer, QueryAll, QueryError, QueryHandler};
use mxfleet_inbound::connection::TlsIdentity;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;

pub use self::machine::{Machine, OwnCertificate};
use self::port::Ports;
use crate::customers::mail::Mailer;
use crate::health::{Check, Monitor, NetworkPath, Problem, Severity};
use crate::probe::Prober;

/// Time for each check. They all run at once.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the answer of a host.
const TIMEOUT: Duration = Duration::from_secs(12);
/// Time for an answer that needs no check.
const QUICK_TIMEOUT: Duration = Duration::from_secs(2);
/// Hosts that connect to another one.
const WITNESSES_MAX: usize = 2;
/// Examinations of this host at a time. Each may look up thousands of names.
const TURNS_MAX: usize = 2;

/// Examines all hosts.
pub type Doctor = QueryAll<Examiner>;

/// What the checks use.
pub struct Parts {
    pub health: Monitor,
    /// The certificates of the SMTP port.
    pub tls: Arc<TlsIdentity>,
    pub router: Router,
    /// Checks reverse DNS.
    pub prober: Prober,
    /// Checks SPF.
    pub authenticator: Authenticator,
    /// Knows the sender of notifications.
    pub mailer: Mailer,
    /// Connects to other hosts, so it must not take them for a mail loop.
    pub client: Client,
    /// The limit `disk_reserve_bytes`.
    pub reserve_bytes: u64,
}

/// Examines this host.
pub struct Examiner {
    parts: Parts,
    turns: Semaphore,
}

/// A query to a host.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DoctorQuery {
    /// Check yourself.
    Host,
    /// Where do senders expect you?
    Ports,
    /// Connect to the ports of another host.
    Connect(Ports),
    /// Describe your machine.
    Machine,
}

/// The answer of a host.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Examination {
    /// What is wrong.
    pub problems: Vec<Problem>,
    /// What was not checked, and why.
    pub omissions: Vec<String>,
    /// Its paths to the other hosts.
    pub paths: Vec<NetworkPath>,
    ports: Option<Ports>,
    machine: Option<Machine>,
}

impl Examiner {
    /// Checks nothing until it is asked.
    pub fn new(parts: Parts) -> Self {
        Self { parts, turns: Semaphore::new(TURNS_MAX) }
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
                Examination { problems: ports.connect(&parts.client).await, ..nothing }
            }
        })
    }
}

/// Examine every host that is not retired. The answers are in order of their names.
pub async fn examine(doctor: &Doctor) -> Vec<NodeAnswer<Examination>> {
    let (mut hosts, ports) =
        tokio::join!(doctor.ask(&DoctorQuery::Host, TIMEOUT).all(), connect_all(doctor));
    for (name, problems) in ports {
        let host = hosts.iter_mut().find(|host| host.node == name);
        if let Some(Ok(found)) = host.map(|host| &mut host.answer) {
            // A host that knows that it accepts no mail also knows the cause.
            let is_known = found.problems.iter().any(|it| it.severity == Severity::Failing);
            found.problems.extend(problems.into_iter().filter(|_| !is_known));
            found.problems.sort();
        }
    }
    hosts
}

/// The machine of a host; `None` if it does not answer.
pub async fn machine(doctor: &Doctor, host: &str) -> Option<Machine> {
    let mut answers = doctor.ask_host(host, &DoctorQuery::Machine, QUICK_TIMEOUT)?.all().await;
    answers.pop()?.answer.ok()?.machine
}

/// What other hosts find at the ports of each one. A host without others connects to itself.
async fn connect_all(doctor: &Doctor) -> Vec<(String, Vec<Problem>)> {
    let answers = doctor.ask(&DoctorQuery::Ports, QUICK_TIMEOUT).all().await;
    let up: Vec<_> =
        answers.into_iter().filter_map(|one| Some((one.node, one.answer.ok()?))).collect();
    let visit = async |(name, found): &(String, Examination)| {
        let query = DoctorQuery::Connect(found.ports.clone()?);
        let others = up.iter().map(|host| &host.0).filter(|other| *other != name || up.len() == 1);
        let asked =
            others.take(WITNESSES_MAX).filter_map(|other| doctor.ask_host(other, &query, TIMEOUT));
        let seen = join_all(asked.map(|answers| answers.all())).await.into_iter().flatten();
        // A witness that fails is reported for its own examination.
        let seen = seen.map(|one| Ok::<_, QueryError>((one.node, one.answer?.problems)));
        Some((name.clone(), port::combine(seen.flatten().collect())))
    };
    join_all(up.iter().map(visit)).await.into_iter().flatten().collect()
}

/// The result of a check, or the problem that it takes too long.
async fn in_time<T>(check: Check, what: &str, work: impl Future<Output = T>) -> Result<T, Problem> {
    timeout(CHECK_TIMEOUT, work).await.map_err(|_| {
        let cause = format!("{what} did not end within {} seconds", CHECK_TIMEOUT.as_secs());
        Severity::Degraded.of(
            check,
            cause,
            "Read the log of the node, and look at the load of the host.",
        )
    })
}
