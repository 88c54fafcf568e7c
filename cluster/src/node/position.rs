//! The end of the leader's log, by which other nodes find out whether their state is current.

use crate::clocks::UnixTime;
use crate::node::propose::Proposer;
use crate::raft::time::FleetTime;
use crate::state::HostId;
use crate::transport::wire::Answer;

/// The leader's answer to node `from`, whose clock shows `clock`.
pub(crate) fn answer(
    proposer: &Proposer,
    time: &FleetTime,
    local: UnixTime,
    (from, clock): (HostId, UnixTime),
) -> Answer {
    time.report(from, clock);
    leader_position(proposer, time, local)
}

/// Where the log ends, if this node leads and a quorum acknowledges it.
pub(crate) fn leader_position(proposer: &Proposer, time: &FleetTime, local: UnixTime) -> Answer {
    if let Some(unavailable) = proposer.unavailable() {
        return unavailable;
    }
    let metrics = proposer.raft.metrics();
    let metrics = metrics.borrow();
    let voters: Vec<HostId> = metrics.membership_config.membership().voter_ids().collect();
    time.update_as_leader(local, voters.len());
    if !time.is_agreed(voters.len()) {
        return Answer::NoQuorum;
    }
    let Some(lease_age) = proposer.view.lease.age(&metrics) else { return Answer::NoQuorum };
    Answer::Position {
        // Includes entries that are not committed yet; they will be as fast as any change.
        last_index: metrics.last_log_index.unwrap_or(0),
        lease_age,
        time: time.now().time(),
    }
}
