//! Counts the mail that waits in this host's queue during outages.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_state::incidents::{IncidentCommand, WaitedMail};
use mxfleet_state::{HostId, State};
use mxfleet_util::{UnixTime, tick};

use super::timing;

/// How often the queue is sampled. The queue empties quickly when a server recovers, so samples are
/// more frequent than reports.
const SAMPLE_PAUSE: Duration = Duration::from_secs(1);
/// The sampling interval grows by one `SAMPLE_PAUSE` for each this many outages, so that sampling
/// uses a bounded share of a processor.
const OUTAGES_PER_PAUSE: usize = 1000;
/// The most message counts in one command. The rest follow at the next check.
const COUNTS_MAX: usize = 500;
/// The actor name of this task's commands, for the audit log.
const ACTOR: &str = "node";

/// The peak counts of queued messages that the fleet has not recorded yet, by domain, start of the
/// outage and accepting host.
type PeakCounts = BTreeMap<(String, UnixTime, HostId), WaitedMail>;

/// The task that reports to the fleet how much mail has waited on this host during outages.
#[derive(Clone)]
pub(super) struct OutageMailCounter {
    pub(super) cluster: Cluster,
    pub(super) queue: QueueManager,
}

impl OutageMailCounter {
    pub(super) async fn run(self) {
        let (mut peaks, mut reported) = (PeakCounts::new(), Instant::now());
        loop {
            let state = self.cluster.view();
            let outages =
                self.cluster.node_id().map_or(0, |host| self.sample(&state, host, &mut peaks));
            if reported.elapsed() >= timing(&state).1 {
                peaks.retain(|_, mail| state.outages().needs_count(mail));
                self.report(peaks.values().take(COUNTS_MAX).cloned().collect()).await;
                reported = Instant::now();
            }
            tick(SAMPLE_PAUSE * u32::try_from(1 + outages / OUTAGES_PER_PAUSE).unwrap_or(u32::MAX))
                .await;
        }
    }

    /// Updates `peaks` from the mail that is queued now. Returns the number of domains with a
    /// problem.
    fn sample(&self, state: &State, host: HostId, peaks: &mut PeakCounts) -> usize {
        let reported = state.incidents().reported_domains(host);
        let domains = reported.len();
        for (domain, report) in reported {
            let Some(began_at) = state.outages().ongoing_since(domain) else { continue };
            if report.own.and_then(|(_, finding)| finding.worked_at()) > Some(began_at) {
                continue; // this host's mail only passes through
            }
            let destination = Destination::for_domain(state, domain);
            let queued =
                self.queue.with_schedule(|schedule| schedule.jobs.count_by_origin(&destination));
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

    /// Submits `counts` to the fleet. A failure is only logged, because the next report repeats
    /// unrecorded counts.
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
