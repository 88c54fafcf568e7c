//! Probes the servers about which this host's own deliveries show nothing.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_delivery::check::ServerCheck;
use mxfleet_state::incidents::Finding;
use tokio::task::JoinSet;

/// The most probes of servers that run at the same time.
const CONCURRENT_PROBES_MAX: usize = 8;
/// How long the result of a probe is reused.
const RESULT_LIFETIME: Duration = Duration::from_mins(2);

/// The running probes of customers' servers, and the recent results by destination.
pub(super) struct ServerProbes {
    check: ServerCheck,
    results: HashMap<Destination, (Instant, Finding)>,
    tasks: JoinSet<(Destination, Finding)>,
    running: HashSet<Destination>,
    /// The destinations whose probe has found no free slot.
    waiting: BTreeSet<Destination>,
}

impl ServerProbes {
    pub(super) fn new(check: ServerCheck) -> Self {
        let (results, tasks, running, waiting) = Default::default();
        Self { check, results, tasks, running, waiting }
    }

    /// Returns the domains whose probe has ended, whose result has expired, or for which a slot has
    /// become free.
    pub(super) fn take_changed(&mut self) -> Vec<String> {
        let expired = self.results.extract_if(|_, (at, _)| at.elapsed() >= RESULT_LIFETIME);
        let mut changed: Vec<Destination> = expired.map(|(to, _)| to).collect();
        while let Some(ended) = self.tasks.try_join_next() {
            let Ok((to, finding)) = ended else { continue };
            self.running.remove(&to);
            self.results.insert(to.clone(), (Instant::now(), finding));
            changed.push(to);
        }
        let free = self.running.len()..CONCURRENT_PROBES_MAX;
        changed.extend(free.map_while(|_| self.waiting.pop_first()));
        changed.iter().map(|to| to.domain().to_owned()).collect()
    }

    /// Discards a failed probe that is older than `age`, so that the server is probed again.
    pub(super) fn forget_failure(&mut self, to: &Destination, age: Duration) {
        if matches!(self.results.get(to), Some((at, Finding::Fails(_))) if at.elapsed() >= age) {
            self.results.remove(to);
        }
    }

    /// Returns the recent probe result for `to`. If there is none, starts a probe when a slot is
    /// free, and returns `None`.
    pub(super) fn result_or_probe(
        &mut self,
        to: &Destination,
        patience: Duration,
    ) -> Option<Finding> {
        if let Some((_, finding)) = self.results.get(to) {
            return Some(finding.clone());
        }
        if self.running.len() >= CONCURRENT_PROBES_MAX {
            self.waiting.insert(to.clone());
        } else if self.running.insert(to.clone()) {
            let (check, to) = (self.check.clone(), to.clone());
            self.tasks.spawn(async move {
                let finding = check.check_with_retries(&to, patience).await;
                (to, finding)
            });
        }
        None
    }
}
