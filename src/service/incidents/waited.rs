//! Counts the mail that waits in this host's queue during outages.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{Cluster, HostId, IncidentCommand, State, UnixTime, WaitedMail, tick};
use mxfleet_delivery::worker::QueueManager;

use super::timing;

/// How often the queue is read. It is soon empty when the server is back, so this is more often
/// than counts are reported.
const SAMPLE_PAUSE: Duration = Duration::from_secs(1);
/// The outages for each further pause, so that reading takes a fixed part of a processor.
const OUTAGES_PER_PAUSE: usize = 1000;
/// Counts in one command. The others follow at the next check.
const COUNTS_MAX: usize = 500;
/// For the audit log.
const ACTOR: &str = "node";

/// The largest counts that the fleet lacks, by domain, start of the outage and accepting host.
type Peaks = BTreeMap<(String, UnixTime, HostId), WaitedMail>;

/// Reports how much mail has waited.
#[derive(Clone)]
pub(super) struct WaitedCounter {
    pub(super) cluster: Cluster,
    pub(super) queue: QueueManager,
}

impl WaitedCounter {
    pub(super) async fn run(self) {
        let (mut peaks, mut reported) = (Peaks::new(), Instant::now());
        loop {
            let state = self.cluster.view();
            let outages =
                self.cluster.node_id().map_or(0, |host| self.sample(&state, host, &mut peaks));
            if reported.elapsed() >= timing(&state).1 {
                peaks.retain(|_, mail| state.outages().lacks(mail));
                self.report(peaks.values().take(COUNTS_MAX).cloned().collect()).await;
                reported = Instant::now();
            }
            tick(SAMPLE_PAUSE * u32::try_from(1 + outages / OUTAGES_PER_PAUSE).unwrap_or(u32::MAX))
                .await;
        }
    }

    /// Returns the number of domains with a problem.
    fn sample(&self, state: &State, host: HostId, peaks: &mut Peaks) -> usize {
        let reported = state.incidents().reported(host);
        let domains = reported.len();
        for (domain, report) in reported {
            let Some(began_at) = state.outages().ongoing_since(domain) else { continue };
            if report.own.and_then(|(_, finding)| finding.worked_at()) > Some(began_at) {
                continue; // this host's mail only passes through
            }
            let destination = Destination::of(state, domain);
            let queued = self.queue.schedule(|schedule| schedule.jobs.by_origin(&destination));
            for (accepted_by, messages) in queued {
                let (domain, messages) = (domain.to_owned(), u64::from(messages));
                let key = (domain.clone(), began_at, accepted_by);
                let mail = WaitedMail { domain, began_at, accepted_by, messages };
                let peak = peaks.entry(key).or_insert(mail);
                peak.messages = peak.messages.max(messages);
            }
        }
        domains
    }

    /// What is not recorded is reported again.
    async fn report(&self, counts: Vec<WaitedMail>) {
        if counts.is_empty() {
            return;
        }
        let now = self.cluster.clock(wall_time()).agreed().time();
        match self.cluster.change(ACTOR, now, IncidentCommand::Waited { counts }).await {
            Ok(Ok(_)) => {}
            Ok(Err(refusal)) => tracing::error!(%refusal, "the fleet refused counts of mail"),
            Err(error) => tracing::debug!(%error, "cannot report waiting mail yet"),
        }
    }
}
