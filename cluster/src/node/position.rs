//! The end of the leader's log, by which other nodes find out whether their state is current.

use crate::node::propose::Proposer;
use crate::raft::time::FleetTime;
use crate::state::HostId;
use crate::transport::wire::Answer;

/// The leader's answer to node `from`, whose clock shows `clock_ms`.
pub(crate) fn answer(
    proposer: &Proposer,
    time: &FleetTime,
    local_ms: u64,
    (from, clock_ms): (HostId, u64),
) -> Answer {
    time.report(from, clock_ms);
    leader_position(proposer, time, local_ms)
}

/// Where the log ends, if this node leads and a quorum acknowledges it.
pub(crate) fn leader_position(proposer: &Proposer, time: &FleetTime, local_ms: u64) -> Answer {
    if let Some(unavailable) = proposer.unavailable() {
        return unavailable;
    }
    let metrics = proposer.raft.metrics();
    let metrics = metrics.borrow();
    let voters: Vec<HostId> = metrics.membership_config.membership().voter_ids().collect();
    time.update_as_leader(local_ms, voters.len());
    if !time.is_agreed(voters.len()) {
        return Answer::NoQuorum;
    }
    let Some(age) = proposer.view.lease.age(&metrics) else { return Answer::NoQuorum };
    let acknowledged_ms = u64::try_from(age.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
    Answer::Position {
        // Includes entries that are not committed yet; they will be as fast as any change.
        last_index: metrics.last_log_index.unwrap_or(0),
        acknowledged_ms,
        time_ms: time.now().ms(),
    }
}
