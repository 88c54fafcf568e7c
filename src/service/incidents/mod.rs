//! Incidents: faults of customers' servers that keep mail waiting.
//!
//! Every host reports the servers that it has problems with (`report.rs`). The replicated state
//! derives the incidents and their causes from all reports. The leader notifies the customers when
//! an incident starts and when it ends (`notify.rs`). For the history of outages, every host counts
//! the mail that waits (`outage_mail.rs`). Mail that only some hosts cannot deliver moves to the
//! others (`moves.rs`).

mod aftermath;
mod contacts;
mod due;
mod moves;
mod notification;
mod notify;
mod outage_mail;
mod probes;
mod report;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_cluster::Cluster;
use mxfleet_delivery::OwnHost;
use mxfleet_delivery::check::ServerCheck;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_fleet::peers::QueryAll;
use mxfleet_state::{State, settings};
use mxfleet_util::workers::Supervisor;
use mxfleet_util::{next_tick, tick};
use tokio::time::Instant;

use self::aftermath::AftermathHandler;
pub use self::contacts::unreachable_warning;
pub use self::moves::Mover;
pub use self::notification::{describe_problem, incident_started as incident_notification};
use self::notify::IncidentNotifier;
use self::outage_mail::OutageMailCounter;
use self::report::IncidentReporter;
use crate::customers::mail::Mailer;

/// How many times reports and notifications are checked within the duration `incident.after`.
const CHECKS_PER_THRESHOLD: u32 = 6;
const INTERVAL_MIN: Duration = Duration::from_millis(200);
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// How often changed queues are sampled. A queue empties quickly when its server recovers, so
/// samples are more frequent than reports.
const SAMPLE_PAUSE: Duration = Duration::from_secs(1);

/// Detects incidents and notifies customers.
#[derive(Clone)]
pub struct Incidents {
    notifier: IncidentNotifier,
    check: ServerCheck,
}

impl Incidents {
    /// Creates the incident tasks, which do nothing until [`Incidents::start`].
    pub fn new(host: &OwnHost, mailer: Mailer) -> Self {
        let OwnHost { cluster, name, router, client, .. } = host.clone();
        let handler = AftermathHandler::new(mailer.deliveries.clone());
        let hosts = QueryAll::new(cluster.clone(), &name, handler);
        let check = ServerCheck { router, client: Arc::new(client) };
        Self { notifier: IncidentNotifier { cluster, mailer, hosts }, check }
    }

    /// Starts the workers that report failing servers, count waiting mail and notify customers.
    pub fn start(self, workers: &Supervisor) {
        let (cluster, queue) =
            (self.notifier.cluster.clone(), self.notifier.mailer.deliveries.clone());
        workers.start("incident-reports", follow_changes(cluster, queue, self.check));
        workers.start("incident-notifications", self.notifier.run());
    }
}

/// Passes the domains whose queue or reports have changed to the counter and the reporter.
async fn follow_changes(cluster: Cluster, queue: QueueManager, check: ServerCheck) {
    let mut reporter = IncidentReporter::new(cluster.clone(), queue.clone(), check);
    let peaks = BTreeMap::new();
    let mut counter = OutageMailCounter { cluster: cluster.clone(), queue: queue.clone(), peaks };
    let (mut known, mut check_at) = (Arc::new(State::default()), Instant::now());
    loop {
        let (state, mut changed) = (cluster.view(), queue.take_changed_domains());
        changed.extend(state.incidents().changed_since(&known).into_iter().map(str::to_owned));
        let (host, (_, interval)) = (cluster.node_id(), timing(&state));
        for domain in changed {
            host.inspect(|host| counter.sample(&state, *host, &domain));
            reporter.due.insert(domain);
        }
        if let Some(host) = host.filter(|_| check_at <= Instant::now()) {
            tokio::join!(reporter.check(host, &state), counter.report(&state));
            check_at = next_tick(interval);
        }
        known = state;
        tick(interval.min(SAMPLE_PAUSE)).await;
    }
}

/// Returns the setting `incident.after`, and the interval between checks that is derived from it.
fn timing(state: &State) -> (Duration, Duration) {
    let after = state.settings().get(settings::incident::AFTER);
    (after, (after / CHECKS_PER_THRESHOLD).clamp(INTERVAL_MIN, INTERVAL_MAX))
}
