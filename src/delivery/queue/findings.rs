//! Collects this host's problems with customers' servers, from the schedule and from the server
//! health.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_base::system::clock::{self, wall_time};
use mxfleet_state::State;
use mxfleet_state::incidents::{Finding, ServerProblem};
use mxfleet_util::UnixTime;

use crate::health::problem_kind;
use crate::schedule;
use crate::worker::QueueManager;

impl QueueManager {
    /// Returns whether the server of `domain` works for this host or has a problem, if either is
    /// known. A problem counts once it has lasted for `after`.
    pub fn finding(&self, state: &State, domain: &str, after: Duration) -> Option<Finding> {
        let now = wall_time();
        self.health().forget_departed(domain, |id| self.spool().is_queued(id), after, now);
        // A server that is down keeps all mail waiting, so that overrides other findings.
        if let Some(problem) = self.problem(state, domain, after) {
            return Some(Finding::Fails(problem));
        }
        let is_frozen = self.health().has_streak(domain)
            && state.blacklist().frozen(now).any(|row| row.domain == domain && row.signs > 0);
        self.health().finding(domain, is_frozen, after, now)
    }

    /// Returns all domains for which there may be a finding.
    pub fn domains(&self) -> BTreeSet<String> {
        let mut domains = self.health().domains();
        self.with_schedule(|schedule| {
            let queued = schedule::recipients(schedule).filter_map(|(to, _)| to.relayed_domain());
            domains.extend(queued.map(str::to_owned));
        });
        domains.into_iter().collect()
    }

    /// Returns the problem of a domain with queued mail whose server has failed several probes that
    /// span the time `after`. The time since the last probe does not count, because a server may be
    /// back long before its next probe.
    fn problem(&self, state: &State, domain: &str, after: Duration) -> Option<ServerProblem> {
        let row = state.domains().get(domain)?;
        let to = Destination::Relayed(domain.into(), (!row.inherits_mail).then_some(row.owner));
        let failing = self.with_schedule(|schedule| {
            schedule::summary_of(schedule, &to)
                // Mail on hold causes no probes, so its server would never be seen to recover.
                .filter(|row| row.messages > row.held as usize)
                .filter_map(|row| row.failing)
                .find(|it| it.dead && it.last_at - it.since >= after)
        })?;
        let since = wall_time() - clock::now().saturating_duration_since(failing.since);
        let kind = problem_kind(&failing.failure);
        Some(ServerProblem { kind, since, is_partial: false, reply: failing.error })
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
