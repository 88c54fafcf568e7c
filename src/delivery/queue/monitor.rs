//! The customers' servers that this host has problems with.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_cluster::{Finding, ProblemKind, ServerProblem, State};
use parking_lot::{Mutex, MutexGuard};

use super::health::{Observation, ServerHealth, kind_of};
use crate::base::system::clock::{self, millis, wall_ms};
use crate::delivery::schedule;
use crate::delivery::worker::{QueueManager, Rejection};

/// A server without mail for this long is forgotten.
const FORGET_AFTER_MS: u64 = 24 * 3_600_000;
/// Servers with mail in this time are counted, and those that accepted some work.
const RECENT_MS: u64 = 3_600_000;

/// Watches the results of all deliveries. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ServerMonitor {
    /// By domain. Only customers' domains are relayed to, which limits the size.
    servers: Arc<Mutex<HashMap<String, ServerHealth>>>,
    /// Deliveries in progress: since when there was no result, and the time of the last one.
    running: Arc<Mutex<HashMap<String, (Instant, u64)>>>,
}

impl ServerMonitor {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, ServerHealth>> {
        self.servers.lock()
    }

    /// Record the result of an attempt for one recipient of a customer's domain.
    pub fn record(&self, domain: &str, seen: &Observation<'_>) {
        let (mut servers, now_ms) = (self.lock(), wall_ms());
        if let Some(health) = servers.get_mut(domain) {
            return health.record(seen, now_ms);
        }
        servers.entry(domain.to_owned()).or_default().record(seen, now_ms);
    }

    /// Domains to which a delivery is in progress without any result for `after`. Timeouts are much
    /// longer than people want to wait.
    pub fn silent(&self, queue: &QueueManager, after: Duration) -> Vec<String> {
        let now = clock::now();
        let domains: HashSet<String> = queue.schedule(|schedule| {
            let running = schedule::summary(schedule).filter(|row| row.running > 0);
            running.filter_map(|row| row.destination.relayed_domain().map(str::to_owned)).collect()
        });
        let servers = self.lock();
        let mut running = self.running.lock();
        running.retain(|domain, _| domains.contains(domain));
        let is_silent = |domain: &String| {
            let last_ms = servers.get(domain).map_or(0, |health| health.last_ms);
            let since = running.entry(domain.clone()).or_insert((now, last_ms));
            if since.1 != last_ms {
                *since = (now, last_ms);
            }
            now.saturating_duration_since(since.0) >= after
        };
        domains.into_iter().filter(is_silent).collect()
    }

    /// What this host knows about the customers' servers that it delivers to. A problem counts once
    /// it lasts for `after`.
    pub fn findings(
        &self,
        queue: &QueueManager,
        state: &State,
        after: Duration,
    ) -> BTreeMap<String, Finding> {
        let now_ms = wall_ms();
        let frozen = state.blacklist().frozen(now_ms).filter(|row| row.signs > 0);
        let frozen: BTreeSet<&str> = frozen.map(|row| row.domain).collect();
        let problems = problems(queue, now_ms);
        let mut servers = self.lock();
        servers.retain(|_, health| now_ms < health.last_ms.saturating_add(FORGET_AFTER_MS));
        findings(&servers, problems, &frozen, (after, now_ms))
    }
}

/// What is known about servers from the results of deliveries, and from `problems`: those that do
/// not answer or reject this relay. `frozen`: domains whose servers reject valid recipients.
pub fn findings(
    servers: &HashMap<String, ServerHealth>,
    problems: Vec<(String, ServerProblem)>,
    frozen: &BTreeSet<&str>,
    (after, now_ms): (Duration, u64),
) -> BTreeMap<String, Finding> {
    let finding = |domain: &str, health: &ServerHealth| {
        let works = || {
            let at_ms = health.accepted_ms?;
            (now_ms < at_ms.saturating_add(RECENT_MS)).then_some(Finding::Works { at_ms })
        };
        health.problem(after, frozen.contains(domain), now_ms).map(Finding::Fails).or_else(works)
    };
    let known = servers.iter();
    let known =
        known.filter_map(|(domain, health)| Some((domain.clone(), finding(domain, health)?)));
    let mut found: BTreeMap<String, Finding> = known.collect();
    for (domain, problem) in problems {
        if problem.since_ms.saturating_add(millis(after)) <= now_ms {
            found.insert(domain, Finding::Fails(problem));
        } else {
            found.remove(&domain); // it may be over soon, so nothing is known
        }
    }
    found
}

/// The servers with queued mail that do not answer or reject this relay.
fn problems(queue: &QueueManager, now_ms: u64) -> Vec<(String, ServerProblem)> {
    let rejecting = queue.rejecting_servers();
    let now = clock::now();
    queue.schedule(|schedule| {
        let queued = schedule::summary(schedule).filter(|row| row.messages > 0);
        let problem = queued.filter_map(|row| {
            let domain = row.destination.relayed_domain()?.to_owned();
            if let Some(Rejection { since_ms, reply }) = rejecting.get(&domain) {
                let (kind, since_ms, reply) = (ProblemKind::RejectsRelay, *since_ms, reply.clone());
                return Some((domain, ServerProblem { kind, since_ms, reply }));
            }
            let failing = row.failing.filter(|failing| failing.dead)?;
            let since_ms =
                now_ms.saturating_sub(millis(now.saturating_duration_since(failing.since)));
            let (kind, reply) = (kind_of(&failing.failure), failing.error);
            Some((domain, ServerProblem { kind, since_ms, reply }))
        });
        problem.collect()
    })
}
