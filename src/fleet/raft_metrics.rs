//! Turns the Raft events of this node into metrics.

use std::sync::LazyLock;

use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{Event, ProposalResult};
use prometheus::IntCounter;

/// Updates the Raft metrics for one event of the cluster.
pub fn observe(event: Event) {
    match event {
        Event::LogSynced(took) => {
            METRICS.raft_log_sync_duration_seconds.observe(took.as_secs_f64());
        }
        Event::SnapshotSaved(took) => {
            METRICS.raft_snapshot_duration_seconds.observe(took.as_secs_f64());
        }
        Event::LeaderChanged => METRICS.raft_leader_changes_total.inc(),
        Event::Proposed(came, took) => {
            let [done, refused, no_quorum, unknown] = &*PROPOSALS;
            match came {
                ProposalResult::Done => {
                    METRICS.raft_proposal_duration_seconds.observe(took.as_secs_f64());
                    done.inc();
                }
                ProposalResult::Refused => refused.inc(),
                ProposalResult::NoQuorum => no_quorum.inc(),
                ProposalResult::Unknown => unknown.inc(),
            }
        }
    }
}

/// Creates the proposal counters, so that they are exported as zero before the first proposal.
pub fn create_series() {
    LazyLock::force(&PROPOSALS);
}

/// The counters of Raft proposals by result, cached because a lookup by label needs a hash and a
/// lock.
static PROPOSALS: LazyLock<[IntCounter; 4]> = LazyLock::new(|| {
    ["done", "refused", "no_quorum", "unknown"]
        .map(|result| METRICS.raft_proposals_total.with_label_values(&[result]))
});
