//! Decides which hosts vote in Raft. The leader compares Raft's membership with the hosts table and
//! takes one step at a time, so a change that one leader began is finished by the next.
//!
//! This file decides the steps, `reconcile.rs` takes them.

pub(crate) mod leadership;
pub(crate) mod reconcile;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use mxfleet_state::HostId;

use crate::handle::status::{Member, MemberState};
use crate::timers;

/// The silence after which a voter is replaced, if a learner is up. Only the time since the leader
/// was elected counts, because a new leader has not received anything yet.
const LOST_AFTER: Duration = Duration::from_mins(1);
/// A new leader does not transfer leadership before this time: it must first find out who is up,
/// and apply the commands that waited for a leader.
const LEADERSHIP_MIN: Duration = Duration::from_secs(5);
/// The maximum number of log entries by which a learner may be behind and still become a voter.
const LAG_ENTRIES_MAX: u64 = 100;

/// What the leader knows about a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemberView {
    /// Whether the node is in the hosts table.
    pub(crate) is_host: bool,
    /// Whether an operator prefers the node as a voter.
    pub(crate) preferred: bool,
    /// Whether the node's host is drained or retired, and so must not vote.
    pub(crate) gives_up_vote: bool,
    /// The node's role in Raft, or `None` if it is not a Raft member.
    pub(crate) role: Option<Role>,
    pub(crate) lag_entries: Option<u64>,
    pub(crate) silence: Option<Duration>,
}

/// The role of a Raft member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Voter,
    Learner,
}

/// One change of Raft's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    /// The leader steps down in favor of any other voter.
    TransferLeadership,
    AddLearner(HostId),
    Promote(HostId),
    /// The learner `up` becomes a voter, and the voter `down` becomes a learner.
    Swap {
        up: HostId,
        down: HostId,
    },
    Demote(HostId),
    RemoveVoter(HostId),
    RemoveLearner(HostId),
}

impl MemberView {
    fn votes(&self) -> bool {
        self.role == Some(Role::Voter)
    }

    fn is_up(&self) -> bool {
        self.silence.is_some_and(|ms| ms <= timers::liveness_timeout())
    }

    fn keeps_vote(&self) -> bool {
        self.votes() && self.is_host && !self.gives_up_vote
    }

    fn may_vote(&self) -> bool {
        self.is_host
            && !self.gives_up_vote
            && self.role == Some(Role::Learner)
            && self.is_up()
            && self.lag_entries.is_some_and(|lag| lag <= LAG_ENTRIES_MAX)
    }
}

/// Returns the desired number of voters in a fleet of `hosts` hosts. The number is odd, except that
/// in a fleet of two both vote, so that both have every committed command.
fn voters_wanted(hosts: usize, voters_max: usize) -> usize {
    match hosts.min(voters_max) {
        count @ 0..=2 => count,
        count => count - (count + 1) % 2,
    }
}

/// Returns whether `up` nodes are a majority of both the current and the desired number of voters.
fn is_quorum(up: usize, voters: usize, wanted: usize) -> bool {
    2 * up > voters.max(wanted)
}

/// Returns the names of the hosts in `stay` that are not up, or an empty list if the rest of `stay`
/// forms a quorum. `voters_max` is the setting `cluster.voters_max`.
pub fn votes_missing<'a>(stay: &[&'a Member], voters_max: u64) -> Vec<&'a str> {
    let wanted = voters_wanted(stay.len(), usize::try_from(voters_max).unwrap_or(usize::MAX));
    let down: Vec<&str> = stay
        .iter()
        .filter(|member| member.state != MemberState::Up)
        .map(|member| member.name.as_str())
        .collect();
    let up = (stay.len() - down.len()).min(wanted);
    if is_quorum(up, wanted, wanted) { Vec::new() } else { down }
}

/// Returns the next change of the membership, if one is due. `me` is the leader, and has led for
/// `leader_for`.
pub(crate) fn next_step(
    nodes: &BTreeMap<HostId, MemberView>,
    me: HostId,
    voters_max: usize,
    leader_for: Duration,
) -> Option<MembershipChange> {
    let find = |matches: &dyn Fn(&HostId, &MemberView) -> bool| {
        nodes.iter().find(|(id, node)| matches(id, node)).map(|(id, _)| *id)
    };
    if let Some(id) = find(&|_, node| node.is_host && node.role.is_none()) {
        return Some(MembershipChange::AddLearner(id));
    }
    if let Some(id) =
        find(&|id, node| *id != me && !node.is_host && node.role == Some(Role::Learner))
    {
        return Some(MembershipChange::RemoveLearner(id));
    }
    let candidate = find(&|_, node| node.may_vote() && node.preferred)
        .or_else(|| find(&|_, node| node.may_vote()));
    let hosts = nodes.values().filter(|node| node.is_host && !node.gives_up_vote).count();
    let voters = nodes.values().filter(|node| node.votes()).count();
    let wanted = voters_wanted(hosts, voters_max);
    if let Some(step) = give_up_vote(nodes, me, wanted, candidate) {
        return Some(step);
    }
    if nodes.get(&me).is_some_and(|node| !node.keeps_vote()) {
        // The next leader removes this one, so that the change is seen through to its end.
        return match find(&|id, node| *id != me && node.keeps_vote() && node.is_up()) {
            Some(_) => {
                (leader_for >= LEADERSHIP_MIN).then_some(MembershipChange::TransferLeadership)
            }
            None => candidate.map(MembershipChange::Promote),
        };
    }
    if nodes.values().filter(|node| node.keeps_vote()).count() > wanted {
        return nodes
            .iter()
            .filter(|(id, node)| **id != me && node.keeps_vote())
            .max_by_key(|(id, node)| (!node.is_up(), !node.preferred, **id))
            .map(|(id, _)| MembershipChange::Demote(*id));
    }
    let up = candidate?;
    if voters < wanted {
        return Some(MembershipChange::Promote(up));
    }
    let is_lost =
        |node: &MemberView| node.silence.unwrap_or(Duration::MAX).min(leader_for) > LOST_AFTER;
    let lost = find(&|id, node| *id != me && node.votes() && is_lost(node));
    let not_preferred = find(&|id, node| *id != me && node.votes() && !node.preferred);
    let is_preferred = nodes.get(&up).is_some_and(|node| node.preferred);
    let down = lost.or(if is_preferred { not_preferred } else { None })?;
    Some(MembershipChange::Swap { up, down })
}

/// Returns the change by which a drained, retired or removed host loses its vote, if that is safe
/// now.
///
/// **Invariant:** a voter that answers keeps its vote until a majority of the remaining voters
/// answers. So the fleet keeps its quorum whichever host fails during a drain.
fn give_up_vote(
    nodes: &BTreeMap<HostId, MemberView>,
    me: HostId,
    wanted: usize,
    candidate: Option<HostId>,
) -> Option<MembershipChange> {
    let voters = nodes.values().filter(|node| node.votes()).count();
    let up = nodes.values().filter(|node| node.votes() && node.is_up()).count();
    let mut leaving: Vec<(HostId, &MemberView)> = nodes
        .iter()
        .filter(|(id, node)| **id != me && node.votes() && !node.keeps_vote())
        .map(|(id, node)| (*id, node))
        .collect();
    // Silent voters leave first, because that makes the quorum smaller.
    leaving.sort_by_key(|(_, node)| node.is_up());
    leaving.into_iter().find_map(|(down, node)| {
        // A removed host counts as lost, because its process exits by itself.
        let is_lost = !node.is_host || !node.is_up();
        let swap = candidate.map(|up| MembershipChange::Swap { up, down });
        let swap = swap.filter(|_| is_lost || is_quorum(up, voters, wanted));
        let leave = if node.is_host {
            MembershipChange::Demote(down)
        } else {
            MembershipChange::RemoveVoter(down)
        };
        let may_leave =
            voters > 1 && (is_lost || is_quorum(up.saturating_sub(1), voters - 1, wanted));
        let leave = may_leave.then_some(leave);
        // A voter is replaced before it leaves, so that the quorum does not shrink meanwhile.
        if voters <= wanted { swap.or(leave) } else { leave.or(swap) }
    })
}
