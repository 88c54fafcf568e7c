//! Collects this host's problems with customers' servers, from the schedule and from the server
//! health.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use mxfleet_base::system::clock::{self, wall_time};
use mxfleet_state::State;
use mxfleet_state::incidents::{Finding, ServerProblem};
use mxfleet_util::UnixTime;

use crate::health::problem_kind;
use crate::schedule;
use crate::worker::QueueManager;

impl QueueManager {
    /// Returns, by domain, whether the customers' servers work for this host or have a problem. A
    /// problem counts once it has lasted for `after`.
    pub fn findings(&self, state: &State, after: Duration) -> BTreeMap<String, Finding> {
        let now = wall_time();
        let frozen = state.blacklist().frozen(now).filter(|row| row.signs > 0);
        let frozen: BTreeSet<&str> = frozen.map(|row| row.domain).collect();
        self.health().forget_departed(|id| self.spool().owns(id), after, now);
        let mut found = self.health().findings(&frozen, after, now);
        // A server that is down keeps all mail waiting, so that overrides other findings.
        let down = self.problems(state, after, now).into_iter();
        found.extend(down.map(|(domain, problem)| (domain, Finding::Fails(problem))));
        found
    }

    /// Returns the domains with queued mail whose servers have failed several
    /// probes that span the time `after`. The time since the last probe does not count, because a
    /// server may be back long before its next probe.
    fn problems(
        &self,
        state: &State,
        after: Duration,
        wall_time: UnixTime,
    ) -> Vec<(String, ServerProblem)> {
        let now = clock::now();
        self.with_schedule(|schedule| {
            let queued = schedule::summary(schedule).filter(|row| row.messages > 0);
            let problems = queued.filter_map(|row| {
                let domain = row.destination.row(state).and(row.destination.relayed_domain())?;
                let failing = row.failing.filter(|it| it.dead && it.last_at - it.since >= after)?;
                let since = wall_time - now.saturating_duration_since(failing.since);
                let kind = problem_kind(&failing.failure);
                let problem =
                    ServerProblem { kind, since, is_partial: false, reply: failing.error };
                Some((domain.to_owned(), problem))
            });
            problems.collect()
        })
    }
}

/// Detects deliveries that hang. For each domain with a delivery in progress, it stores since when
/// there has been no result, and the time of the last result.
#[derive(Debug, Default)]
pub struct StallDetector(HashMap<String, (Instant, UnixTime)>);

impl StallDetector {
    /// Returns the domains to which a delivery has been in progress without any result for `after`.
    /// SMTP timeouts are much longer than people want to wait.
    pub fn stalled_domains(&mut self, queue: &QueueManager, after: Duration) -> Vec<String> {
        let now = clock::now();
        let domains: HashSet<String> = queue.with_schedule(|schedule| {
            schedule::running_destinations(schedule)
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
