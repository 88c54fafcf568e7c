//! The customers' servers that this host has problems with, from the schedule and from the memory
//! of servers.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use mxfleet_base::system::clock::{self, wall_time};
use mxfleet_cluster::{Finding, ServerProblem, State, UnixTime};

use crate::health::problem_kind;
use crate::schedule;
use crate::worker::QueueManager;

impl QueueManager {
    /// What this host knows about the customers' servers that it delivers to. A problem counts once
    /// it lasts for `after`.
    pub fn findings(&self, state: &State, after: Duration) -> BTreeMap<String, Finding> {
        let now = wall_time();
        let frozen = state.blacklist().frozen(now).filter(|row| row.signs > 0);
        let frozen: BTreeSet<&str> = frozen.map(|row| row.domain).collect();
        let mut found = self.health().findings(&frozen, after, now);
        add_problems(&mut found, self.problems(state, after, now), after, now);
        found
    }

    /// The domains with queued mail whose servers reject this relay, or have failed several probes
    /// over the time `after`. A server may be back long before its next probe.
    fn problems(
        &self,
        state: &State,
        after: Duration,
        wall_time: UnixTime,
    ) -> Vec<(String, ServerProblem)> {
        let (mut rejecting, now) = (self.health().rejecting(), clock::now());
        self.schedule(|schedule| {
            let queued = schedule::summary(schedule).filter(|row| row.messages > 0);
            let problems = queued.filter_map(|row| {
                let domain = row.destination.row(state).and(row.destination.relayed_domain())?;
                let problem = rejecting.remove(domain).or_else(|| {
                    let failing =
                        row.failing.filter(|it| it.dead && it.last_at - it.since >= after)?;
                    let since = wall_time - now.saturating_duration_since(failing.since);
                    let kind = problem_kind(&failing.failure);
                    Some(ServerProblem { kind, since, reply: failing.error })
                });
                Some((domain.to_owned(), problem?))
            });
            problems.collect()
        })
    }
}

/// Add problems that keep all mail of a domain waiting. They override what else was `found`.
pub fn add_problems(
    found: &mut BTreeMap<String, Finding>,
    problems: Vec<(String, ServerProblem)>,
    after: Duration,
    now: UnixTime,
) {
    for (domain, problem) in problems {
        if problem.since + after <= now {
            found.insert(domain, Finding::Fails(problem));
        } else {
            found.remove(&domain); // it may be over soon, so nothing is known
        }
    }
}

/// Deliveries in progress, by domain: since when there was no result, and the time of the last one.
#[derive(Debug, Default)]
pub struct Silence(HashMap<String, (Instant, UnixTime)>);

impl Silence {
    /// Domains to which a delivery is in progress without any result for `after`. Timeouts are much
    /// longer than people want to wait.
    pub fn domains(&mut self, queue: &QueueManager, after: Duration) -> Vec<String> {
        let now = clock::now();
        let domains: HashSet<String> = queue.schedule(|schedule| {
            schedule::running(schedule)
                .filter_map(|to| to.relayed_domain().map(str::to_owned))
                .collect()
        });
        self.0.retain(|domain, _| domains.contains(domain));
        let is_silent = |domain: &String| {
            let last_at = queue.health().last_reply_at(domain);
            let since = self.0.entry(domain.clone()).or_insert((now, last_at));
            if since.1 != last_at {
                *since = (now, last_at);
            }
            now.saturating_duration_since(since.0) >= after
        };
        domains.into_iter().filter(is_silent).collect()
    }
}
