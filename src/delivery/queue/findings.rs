//! Collects this host's problems with customers' servers, from the schedule and from the server
//! health.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_base::system::clock::{self, wall_time};
use mxfleet_state::State;
use mxfleet_state::domains::Period;
use mxfleet_state::incidents::{Finding, ServerProblem};
use mxfleet_util::UnixTime;

use crate::health::problem_kind;
use crate::schedule;
use crate::worker::QueueManager;

impl QueueManager {
    /// Returns whether the server of `domain` works for this host or has a problem, if either is
    /// known. A problem counts once it has lasted for `after`.
    pub fn finding(&self, state: &State, domain: &Period, after: Duration) -> Option<Finding> {
        let is_queued = |id| self.spool().is_queued(id);
        let found = self.health().finding(domain, is_queued, after, wall_time());
        // A server that is down keeps all mail waiting, so that overrides other findings.
        self.problem(state, domain, after).map(Finding::Fails).or(found)
    }

    /// Returns all domains for which there may be a finding.
    pub fn domains(&self, state: &State) -> BTreeSet<Period> {
        let mut domains = BTreeSet::from_iter(self.health().domains());
        domains.retain(|domain| domain.row(state).is_some());
        self.with_schedule(|schedule| {
            domains.extend(schedule::recipients(schedule).filter_map(|(to, _)| to.period(state)));
        });
        domains
    }

    /// Returns the problem of a domain with queued mail whose server has failed several probes that
    /// span the time `after`. The time since the last probe does not count, because a server may be
    /// back long before its next probe.
    fn problem(&self, state: &State, domain: &Period, after: Duration) -> Option<ServerProblem> {
        let (row, reset_at) = (domain.row(state)?, self.health().reset_at(domain));
        let owner = (!row.inherits_mail).then_some(row.owner);
        let to = Destination::for_domain(state, domain.domain()).with_owner(owner);
        let time = |at| wall_time() - clock::now().saturating_duration_since(at);
        self.with_schedule(|schedule| {
            // Mail on hold causes no probes, so its server would never be seen to recover.
            let queues = schedule::summary_of(schedule, &to);
            let queues = queues.filter(|queue| queue.destination.is_second() == to.is_second());
            queues.filter(|queue| queue.messages > queue.held as usize).find_map(|queue| {
                let failing = queue.failing.filter(|it| it.dead)?;
                let since = time(failing.since).max(reset_at);
                // Mail that was handed over may still have the failure of its former server.
                let is_own = queue.destination.owner() == Some(row.owner)
                    || state.domains().period_at(&row.name, since).is_some();
                let (kind, reply) = (problem_kind(&failing.failure), failing.error);
                let problem = ServerProblem { kind, since, is_partial: false, reply };
                (is_own && time(failing.last_at) >= since + after).then_some(problem)
            })
        })
    }
}

/// Detects deliveries that hang. For each domain with a delivery in progress, it stores since when
/// there has been no result, and the time of the last result.
#[derive(Debug, Default)]
pub struct StallDetector(HashMap<Period, (Instant, UnixTime)>);

impl StallDetector {
    /// Returns the domains to which a delivery has been in progress without any result for `after`.
    /// SMTP timeouts are much longer than people want to wait.
    pub fn stalled_domains(&mut self, queue: &QueueManager, after: Duration) -> Vec<Period> {
        let (now, state) = (clock::now(), queue.state());
        let domains: HashSet<Period> = queue.with_schedule(|schedule| {
            schedule::running_destinations(schedule).filter_map(|to| to.period(&state)).collect()
        });
        self.0.retain(|domain, _| domains.contains(domain));
        let is_silent = |domain: &Period| {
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
