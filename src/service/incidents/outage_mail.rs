//! Counts the mail that waits in this host's queue during outages.

use std::collections::BTreeMap;

use mxfleet_base::smtp::Destination;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_state::incidents::{IncidentCommand, WaitedMail};
use mxfleet_state::{HostId, State};
use mxfleet_util::UnixTime;

/// The most message counts in one command. The rest follow at the next check.
const COUNTS_MAX: usize = 500;
/// The actor name of this task's commands, for the audit log.
const ACTOR: &str = "node";

/// Reports to the fleet how much mail has waited on this host during outages.
pub(super) struct OutageMailCounter {
    pub(super) cluster: Cluster,
    pub(super) queue: QueueManager,
    /// The peak counts of queued messages that the fleet has not recorded yet, by domain, start of
    /// the outage and accepting host.
    pub(super) peaks: BTreeMap<(String, UnixTime, HostId), WaitedMail>,
}

impl OutageMailCounter {
    /// Updates the peaks from the mail that is now queued for `domain`.
    pub(super) fn sample(&mut self, state: &State, host: HostId, domain: &str) {
        let Some(began_at) = state.outages().ongoing_since(domain) else { return };
        let own = state.incidents().own_report(host, domain).and_then(|report| report.own);
        if own.and_then(|(_, finding)| finding.worked_at()) > Some(began_at) {
            return; // this host's mail only passes through
        }
        let to = Destination::for_domain(state, domain);
        let queued = self.queue.with_schedule(|schedule| schedule.jobs.count_by_origin(&to));
        for (accepted_by, messages) in queued {
            let (domain, messages) = (domain.to_owned(), u64::from(messages));
            let key = (domain.clone(), began_at, accepted_by);
            let mail = WaitedMail { domain, began_at, accepted_by, messages };
            let peak = self.peaks.entry(key).or_insert(mail);
            peak.messages = peak.messages.max(messages);
        }
    }

    /// Submits the peaks to the fleet. A failure is only logged, because the next report repeats
    /// unrecorded counts.
    pub(super) async fn report(&mut self, state: &State) {
        self.peaks.retain(|_, mail| state.outages().needs_count(mail));
        let counts: Vec<_> = self.peaks.values().take(COUNTS_MAX).cloned().collect();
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
