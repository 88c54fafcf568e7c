//! The end of the leader's log, by which other nodes find out whether their state is current.

use mxfleet_state::HostId;
use mxfleet_util::UnixTime;
use openraft::rt::WatchReceiver as _;

use crate::node::propose::Proposer;
use crate::raft::time::FleetTime;
use crate::transport::wire::Answer;

/// Records that the clock of node `from` shows `clock`, and answers with the leader's log position.
pub(crate) fn answer(
    proposer: &Proposer,
    time: &FleetTime,
    local: UnixTime,
    (from, clock): (HostId, UnixTime),
) -> Answer {
    time.report(from, clock);
    leader_position(proposer, time, local)
}

/// Answers with the last log index if this node leads and a quorum acknowledges it, and otherwise
/// with the reason why not.
pub(crate) fn leader_position(proposer: &Proposer, time: &FleetTime, local: UnixTime) -> Answer {
    if let Some(unavailable) = proposer.unavailable_reason() {
        return unavailable;
    }
    let metrics = proposer.raft.metrics();
    let metrics = metrics.borrow_watched();
    let voters: Vec<HostId> = metrics.membership_config.membership().voter_ids().collect();
    time.update_as_leader(local, voters.len());
    if !time.is_agreed(voters.len()) {
        return Answer::NoQuorum;
    }
    let Some(lease_age) = proposer.view.lease.age(&metrics) else { return Answer::NoQuorum };
    Answer::Position {
        // The index includes uncommitted entries, which commit as quickly as any change.
        last_index: metrics.last_log_index.unwrap_or(0),
        lease_age,
        time: time.now().time(),
    }
}
