//! The health of each host: whether it accepts and delivers mail, and if not, why.
//!
//! Each host tests itself (`local.rs`, `port.rs`) and asks all others for their results, so that
//! its pages need no quorum. The leader records which hosts are failing: their MX names leave
//! them, and the time counts as downtime.

pub(crate) mod local;
mod network;
mod port;
mod problem;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Topic;
use mxfleet_delivery::OwnHost;
use mxfleet_fleet::peers::{NodeAnswer, QueryAll, QueryError, QueryHandler};
use mxfleet_inbound::connection::remote_connection_count;
use mxfleet_state::hosts::HostCommand;
use mxfleet_util::tick;
use mxfleet_util::workers::{Supervisor, worker};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub use self::local::HealthChecker;
pub use self::network::NetworkPath;
pub use self::port::ListenAddresses;
use self::port::Reachability;
pub(crate) use self::port::probe;
pub use self::problem::{Check, HostHealth, Problem, Severity};

/// How often all hosts are asked for their health, and how long they have to answer.
const POLL_EVERY: Duration = Duration::from_secs(2);
/// How often this host's SMTP port is probed while no client connects.
const PROBE_EVERY: Duration = Duration::from_secs(8);
/// The maximum number of hosts asked to probe the SMTP port. The first may have a problem of its
/// own.
const PROBERS_MAX: usize = 2;
/// The advice to operators when the SMTP port cannot be reached.
pub(crate) const PORT_REMEDY: &str = "Check the firewall, that `[smtp] listen` has port 25, and the addresses in `mxfleet host list`.";
/// The actor named in the commands that record the health of hosts.
const ACTOR: &str = "fleet";

/// The health of the hosts that answer, by name.
pub type FleetHealth = BTreeMap<String, HostHealth>;

/// Tests this host, and polls the health of all other hosts. Clones share their state.
#[derive(Clone)]
pub struct Monitor {
    /// The name of this host.
    name: Arc<str>,
    hosts: QueryAll<HealthChecker>,
    polled: Arc<Mutex<FleetHealth>>,
}

/// A query from one host's health monitor to another host.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthQuery {
    /// The host returns its current health.
    Health,
    /// The host connects to these addresses, and refuses the query if no SMTP server answers at
    /// any.
    Probe(Vec<SocketAddr>),
}

impl QueryHandler for HealthChecker {
    const TOPIC: Topic = Topic::HEALTH;
    type Query = HealthQuery;
    type Answer = HostHealth;

    async fn answer(&self, query: HealthQuery) -> Result<HostHealth, String> {
        if let HealthQuery::Probe(addresses) = query {
            let results =
                join_all(addresses.into_iter().map(|to| port::reach(&self.client, to))).await;
            results.into_iter().reduce(Result::or).unwrap_or(Ok(()))?;
        }
        Ok(self.health())
    }
}

impl Monitor {
    /// Creates the monitor of a node. No test runs until [`Monitor::start`].
    pub fn new(checker: HealthChecker) -> Self {
        let OwnHost { cluster, name, .. } = checker.host.clone();
        let hosts = QueryAll::new(cluster, &name, checker);
        Self { name: name.into(), hosts, polled: Arc::default() }
    }

    pub(crate) fn local(&self) -> &HealthChecker {
        self.hosts.local()
    }

    /// Returns the current health of this host.
    pub fn own_health(&self) -> HostHealth {
        self.local().health()
    }

    /// Returns the health of this host and of all hosts that answered the last poll.
    pub fn fleet_health(&self) -> FleetHealth {
        let mut all = self.polled.lock().clone();
        all.insert(self.name.to_string(), self.own_health());
        all
    }

    /// Returns the hosts that may take over mail that this host cannot deliver; none while this
    /// host is paused.
    pub fn transfer_targets(&self) -> Vec<String> {
        let is_paused = self.own_health().problems.iter().any(|it| it.severity == Severity::Paused);
        let relaying = self
            .fleet_health()
            .into_iter()
            .filter(|(_, health)| health.is_relaying() && !is_paused);
        relaying.map(|(name, _)| name).collect()
    }

    /// Starts the workers that test this host and poll the others.
    pub fn start(self, workers: &Supervisor) {
        workers.start("health", async move {
            let is_reported = |check| {
                self.fleet_health()
                    .values()
                    .flat_map(|host| &host.problems)
                    .any(|one| one.check == check)
            };
            tokio::join!(
                self.local().run(is_reported),
                worker("health-port", self.watch_port()),
                worker("health-poll", self.poll())
            )
        });
    }

    async fn poll(&self) {
        let mut logged = HostHealth::default();
        loop {
            let mut answers = self.hosts.ask(&HealthQuery::Health, POLL_EVERY).receiver;
            while let Some(NodeAnswer { node, answer }) = answers.recv().await {
                match answer {
                    Ok(health) => self.polled.lock().insert(node, health),
                    Err(_) => self.polled.lock().remove(&node),
                };
            }
            let state = self.local().host.cluster.view();
            let is_asked =
                |name: &String| state.hosts().named(name).is_some_and(|host| !host.is_retired());
            self.polled.lock().retain(|name, _| is_asked(name));
            let own = self.own_health();
            log_change(&std::mem::replace(&mut logged, own.clone()), &own);
            tokio::join!(self.record_failing_hosts(), tick(POLL_EVERY));
        }
    }

    /// Records in the replicated state which hosts have begun or ceased to fail, if this node is
    /// the leader.
    async fn record_failing_hosts(&self) {
        let (cluster, fleet) = (&self.local().host.cluster, self.fleet_health());
        for host in cluster.view().hosts().iter().filter(|_| cluster.acts_for_fleet()) {
            let is_failing = fleet.get(&host.name).map_or(host.is_failing, HostHealth::is_failing);
            if is_failing != host.is_failing {
                let report = HostCommand::ReportHealth { id: host.id, is_failing };
                if let Err(error) = cluster.change(ACTOR, wall_time(), report).await {
                    return tracing::debug!(%error, "the health of a host is recorded later");
                }
            }
        }
    }

    async fn watch_port(&self) {
        let (mut port, mut seen) = (Reachability::default(), remote_connection_count());
        loop {
            tick(PROBE_EVERY).await;
            if port.needs_probe(remote_connection_count() > seen) {
                let probed = self.probe().await;
                let is_closed = port.record(probed.is_ok(), remote_connection_count() > seen);
                let problem = probed.err().filter(|_| is_closed).map(|why| {
                    let cause = format!("no client reaches the SMTP port: {why}");
                    Severity::Failing.problem(Check::Port, cause, PORT_REMEDY)
                });
                self.local().set(Check::Port, problem);
            }
            seen = remote_connection_count();
        }
    }

    /// Asks other hosts in turn to connect to this host's SMTP port. If none succeeds, returns the
    /// first failure. A sole host connects to itself.
    async fn probe(&self) -> Result<(), String> {
        let HealthChecker { host: OwnHost { cluster, .. }, listening, .. } = self.local();
        let state = cluster.view();
        let own = state.hosts().named(&self.name).filter(|host| host.is_in_service());
        let addresses = own.map(|host| listening.health_check_addresses(host)).unwrap_or_default();
        if addresses.is_empty() {
            return Ok(());
        }
        let mut probers: Vec<String> = self.fleet_health().into_keys().collect();
        if probers.len() > 1 {
            probers.retain(|name| **name != *self.name);
        }
        let (query, mut failure) = (HealthQuery::Probe(addresses), None);
        for name in probers.iter().take(PROBERS_MAX) {
            let Some(mut asked) = self.hosts.ask_host(name, &query, 2 * port::TIMEOUT) else {
                continue;
            };
            match asked.receiver.recv().await.map(|reply| reply.answer) {
                Some(Ok(_)) => return Ok(()),
                Some(Err(error @ QueryError::Refused(_))) => {
                    failure = failure.or(Some(format!("{name} {error}")))
                }
                Some(Err(QueryError::Silent | QueryError::Late(_))) | None => {}
            }
        }
        failure.map_or(Ok(()), Err)
    }
}

/// Logs each new problem, and the recovery of a host that accepted no mail.
fn log_change(before: &HostHealth, now: &HostHealth) {
    let kind = |problem: &Problem| (problem.check, problem.severity);
    let is_new = |problem: &&Problem| !before.problems.iter().any(|old| kind(old) == kind(problem));
    for Problem { severity, cause, remedy, .. } in now.problems.iter().filter(is_new) {
        match severity {
            Severity::Failing => tracing::error!("this host accepts no mail: {cause}. {remedy}"),
            Severity::Paused | Severity::Degraded => tracing::warn!("{cause}. {remedy}"),
        }
    }
    if before.is_failing() && !now.is_failing() {
        tracing::info!("this host accepts mail again");
    }
}
