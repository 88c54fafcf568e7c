//! Probes the servers about which this host's own deliveries show nothing.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use mxfleet_base::share::{Author, Party, Pool, Resource};
use mxfleet_base::smtp::Destination;
use mxfleet_delivery::check::ServerCheck;
use mxfleet_state::incidents::Finding;
use tokio::task::JoinSet;

/// The most probes of servers that run at the same time. The customers share them.
const CONCURRENT_PROBES_MAX: usize = 16;
/// How long the result of a probe is reused at most.
const RESULT_LIFETIME: Duration = Duration::from_mins(2);

/// The running probes of customers' servers, and the recent results by destination.
pub(super) struct ServerProbes {
    check: ServerCheck,
    results: HashMap<Destination, (Instant, Finding)>,
    tasks: JoinSet<(Destination, Finding)>,
    /// The destinations whose probe runs, or waits for its turn.
    running: HashSet<Destination>,
    turns: Pool,
}

impl ServerProbes {
    pub(super) fn new(check: ServerCheck) -> Self {
        let (results, tasks, running) = Default::default();
        let turns = Pool::new(Resource::Probes, CONCURRENT_PROBES_MAX);
        Self { check, results, tasks, running, turns }
    }

    /// Returns the domains whose probe has ended, or whose result has expired. If all mail has expired,
    /// only a probe ends an incident, so one that opens sooner, `after` a fault, also ends sooner.
    pub(super) fn take_changed(&mut self, after: Duration) -> Vec<String> {
        let lifetime = RESULT_LIFETIME.min(2 * after);
        let expired = self.results.extract_if(|_, (at, _)| at.elapsed() >= lifetime);
        let mut changed: Vec<Destination> = expired.map(|(to, _)| to).collect();
        while let Some(ended) = self.tasks.try_join_next() {
            let Ok((to, finding)) = ended else { continue };
            self.running.remove(&to);
            self.results.insert(to.clone(), (Instant::now(), finding));
            changed.push(to);
        }
        changed.iter().map(Destination::route_name).collect()
    }

    /// Discards a failed probe that is older than `age`, so that the server is probed again.
    pub(super) fn forget_failure(&mut self, to: &Destination, age: Duration) {
        if matches!(self.results.get(to), Some((at, Finding::Fails(_))) if at.elapsed() >= age) {
            self.results.remove(to);
        }
    }

    /// Returns the recent probe result for `to`. If there is none, starts a probe, and returns
    /// `None`.
    pub(super) fn result_or_probe(
        &mut self,
        to: &Destination,
        patience: Duration,
    ) -> Option<Finding> {
        if let Some((_, finding)) = self.results.get(to) {
            return Some(finding.clone());
        }
        if self.running.insert(to.clone()) {
            let (check, turns, to) = (self.check.clone(), self.turns.clone(), to.clone());
            self.tasks.spawn(async move {
                let _turn = turns.take(Party::of_mail(to.owner(), Author::Client)).await;
                let finding = check.check_with_retries(&to, patience).await;
                (to, finding)
            });
        }
        None
    }
}
