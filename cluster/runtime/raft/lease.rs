//! The leader's lease (Raft dissertation, section 6.4.1).
//!
//! A member that acknowledges a leader votes for no other candidate for [`timers::lease`]. So the
//! lease begins when the leader *sent* the calls that a quorum has acknowledged, and runs out on
//! the monotonic clock. openraft's own measure is unsuitable, because it stops aging while Raft
//! waits for a disk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mxfleet_state::HostId;
use openraft::ServerState;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::raft::{Metrics, Vote};
use crate::timers;

/// The basis of the leader's lease: for each member, the vote and the send time of the newest call
/// that it has acknowledged.
#[derive(Debug, Default)]
pub(crate) struct Lease(Mutex<BTreeMap<HostId, (Vote, Instant)>>);

impl Lease {
    pub(crate) fn record_ack(&self, member: HostId, vote: Vote, sent: Instant) {
        let mut all = self.0.lock();
        let known = all.entry(member).or_insert((vote, sent));
        if *known < (vote, sent) {
            *known = (vote, sent);
        }
    }

    /// Returns the age of this node's lease, or `None` if it has none. It is safe to pass outdated
    /// `metrics`.
    pub(crate) fn age(&self, metrics: &Metrics) -> Option<Duration> {
        if metrics.state != ServerState::Leader {
            return None;
        }
        let all = self.0.lock();
        let age = |member: &HostId| match all.get(member) {
            _ if *member == metrics.id => Duration::ZERO,
            Some((vote, sent)) if *vote == metrics.vote => sent.elapsed(),
            Some(_) | None => Duration::MAX,
        };
        let of_majority = |voters: &BTreeSet<HostId>| {
            let mut ages: Vec<Duration> = voters.iter().map(age).collect();
            ages.sort_unstable();
            ages.get(voters.len() / 2).copied().unwrap_or(Duration::MAX)
        };
        // During joint consensus, both the old and the new voters must acknowledge.
        let configurations = metrics.membership_config.membership().get_joint_config();
        configurations.iter().map(of_majority).max().filter(|age| *age < timers::lease())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Membership, Peer};

    fn leader_of(voters: &[&[HostId]]) -> Metrics {
        let nodes: BTreeMap<HostId, Peer> = (1..=5).map(|id| (id, Peer::default())).collect();
        let voters = voters.iter().map(|ids| ids.iter().copied().collect()).collect();
        Metrics {
            state: ServerState::Leader,
            vote: Vote::new_committed(7, 1),
            membership_config: Membership::new(
                None,
                openraft::Membership::new(voters, nodes).unwrap(),
            )
            .into(),
            ..Metrics::new_initial(1)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_runs_out_although_raft_reports_nothing_new() {
        let (lease, metrics, sent) = (Lease::default(), leader_of(&[&[1, 2, 3]]), Instant::now());
        tokio::time::advance(timers::lease() / 2).await;
        lease.record_ack(2, metrics.vote, sent);
        assert_eq!(lease.age(&metrics), Some(timers::lease() / 2));
        tokio::time::advance(timers::lease() / 2).await;
        lease.record_ack(3, metrics.vote, sent);
        assert_eq!(lease.age(&metrics), None, "a late answer extends nothing");
        assert_eq!(lease.age(&leader_of(&[&[1]])), Some(Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn only_voters_in_this_term_count_and_each_majority_is_needed() {
        let (lease, joint) = (Lease::default(), leader_of(&[&[1, 2, 3], &[1, 3, 4]]));
        lease.record_ack(2, joint.vote, Instant::now());
        lease.record_ack(3, Vote::new_committed(5, 1), Instant::now());
        lease.record_ack(5, joint.vote, Instant::now());
        assert_eq!(lease.age(&joint), None);
        lease.record_ack(4, joint.vote, Instant::now());
        assert_eq!(lease.age(&joint), Some(Duration::ZERO));
    }
}
