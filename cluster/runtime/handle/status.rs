//! The state of the fleet as this node sees it: leader, members and replication lag.

use data_encoding::HEXLOWER;
use mxfleet_state::hosts::Host;
use mxfleet_state::{HostId, State};
use openraft::rt::WatchReceiver as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::handle::upgrade::Upgrade;
use crate::handle::{Cluster, Detached};
use crate::node::Node;
use crate::node::network::progress;
use crate::raft::Peer;
use crate::raft::replica::Difference;
use crate::timers;
use crate::transport::wire::{Answer, Ask, Progress};

/// The state of the fleet as this node sees it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// This node's name.
    pub node: String,
    /// The leader's name, if there is one.
    pub leader: Option<String>,
    /// The Raft term; it grows with every election.
    pub term: u64,
    /// The index of the last log entry that this node has applied.
    pub applied_index: u64,
    /// The SHA-256 digest of this node's state at `applied_index`, in hexadecimal.
    pub state_digest: String,
    /// The version of the formats and features that the fleet uses.
    pub cluster_version: Option<u16>,
    /// The upgrade that is not finalized, if there is one.
    pub upgrade: Option<Upgrade>,
    /// Whether the fleet was restored from a backup, and has not been put into service.
    pub is_standby: bool,
    /// All members, in order of ID.
    pub members: Vec<Member>,
    /// The hosts whose state the leader has found to differ.
    pub differing_hosts: Vec<DifferingHost>,
    /// Why Raft has stopped on this node, if it has.
    pub raft_failure: Option<String>,
    /// Why this node could not save its last snapshot, if it could not.
    pub snapshot_failure: Option<String>,
}

/// A host whose state differs or differed from that of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DifferingHost {
    pub name: String,
    /// Whether the host's state still differs or has been replaced.
    pub difference: Difference,
}

/// A member of the fleet, with its Raft role and its replication progress.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Member {
    pub name: String,
    pub id: HostId,
    /// The address at which other nodes reach this member.
    pub address: String,
    pub role: MemberRole,
    pub state: MemberState,
    /// The number of log entries by which this member is behind the leader.
    pub lag_entries: Option<u64>,
    /// The time since this member last answered the leader.
    pub last_contact_seconds: Option<f64>,
    /// The version of the program that this member runs.
    pub version: String,
    /// The newest cluster version that this member supports. A member that is leaving has none.
    pub protocol_version: Option<u16>,
}

/// The role of a member in Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    Voter,
    /// The member receives the log, but does not count toward the quorum.
    Learner,
    /// The host was added to the fleet, but is not a Raft member yet.
    Joining,
    /// The host was removed from the fleet, but is still a Raft member.
    Leaving,
}

/// Whether a member answers the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    Up,
    Down,
    /// No leader answers, and only the leader knows which members are up.
    Unknown,
}

impl Cluster {
    /// Returns the leader, the members and their progress, without waiting for a quorum.
    ///
    /// # Errors
    ///
    /// Returns [`Detached`] if this state is not part of a fleet.
    pub async fn status(&self) -> Result<Status, Detached> {
        let (node, state) = (self.node()?, self.view());
        let (leader, members, differing_hosts) = leader_and_members(node, &state).await;
        let term = node.raft.metrics().borrow_watched().current_term;
        Ok(Status {
            node: node.identity.name.clone(),
            leader,
            term,
            applied_index: state.applied_index(),
            cluster_version: state.hosts().cluster_version(),
            upgrade: Upgrade::in_progress(state.hosts()),
            is_standby: state.hosts().is_standby(),
            state_digest: match self.shared.view.digest(state).await {
                Ok(digest) => HEXLOWER.encode(&digest.hash),
                Err(error) => format!("failed: {error}"),
            },
            members,
            differing_hosts,
            raft_failure: self.raft_failure(),
            snapshot_failure: self.shared.view.saved.failure(),
        })
    }

    /// Returns all members and whether they are up. This takes at most two seconds, even without a
    /// quorum.
    ///
    /// # Errors
    ///
    /// Returns [`Detached`] if this state is not part of a fleet.
    pub async fn members(&self) -> Result<Vec<Member>, Detached> {
        Ok(leader_and_members(self.node()?, &self.view()).await.1)
    }
}

/// Returns the leader's name, all members, and the hosts whose state differs.
async fn leader_and_members(
    node: &Node,
    state: &State,
) -> (Option<String>, Vec<Member>, Vec<DifferingHost>) {
    let metrics = node.raft.metrics().borrow_watched().clone();
    let leader = node.forwarder.proposer.leader();
    let progress = members_progress(node, leader).await;
    let membership = metrics.membership_config.membership();
    // During joint consensus, the old voters are still needed for a quorum.
    let voters = membership.get_joint_config().first();
    let is_voter = |id: HostId| voters.is_some_and(|voters| voters.contains(&id));
    let named = |id: HostId| {
        let host = state.hosts().get(id).map(|host| host.name.clone());
        host.or_else(|| membership.get_node(&id).map(|peer| peer.name.clone()))
    };
    let member = |id: HostId, host: Option<&Host>, peer: Option<&Peer>| {
        let known = progress.iter().flatten().find(|progress| progress.node == id);
        let silence = known.and_then(|progress| progress.silence);
        let role = match (host, peer, is_voter(id)) {
            (None, ..) => MemberRole::Leaving,
            (Some(_), None, _) => MemberRole::Joining,
            (Some(_), Some(_), true) => MemberRole::Voter,
            (Some(_), Some(_), false) => MemberRole::Learner,
        };
        let state = match (&progress, silence) {
            (None, _) if id == node.id() => MemberState::Up,
            (None, _) => MemberState::Unknown,
            (Some(_), Some(ms)) if ms <= timers::liveness_timeout() => MemberState::Up,
            (Some(_), _) => MemberState::Down,
        };
        let name = host.map(|h| h.name.clone()).or_else(|| peer.map(|p| p.name.clone()));
        let address = host.map(|h| h.address.clone()).or_else(|| peer.map(|p| p.address.clone()));
        Member {
            name: name.unwrap_or_default(),
            id,
            address: address.unwrap_or_default(),
            role,
            state,
            lag_entries: known.map(|progress| progress.lag_entries),
            last_contact_seconds: silence.map(|silence| silence.as_secs_f64()),
            version: host.map(|host| host.version.clone()).unwrap_or_default(),
            protocol_version: host.map(|host| host.protocol_version),
        }
    };
    let mut members: Vec<Member> =
        state.hosts().iter().map(|h| member(h.id, Some(h), membership.get_node(&h.id))).collect();
    let leaving = membership.nodes().filter(|(id, _)| state.hosts().was_removed(**id));
    members.extend(leaving.map(|(id, peer)| member(*id, None, Some(peer))));
    members.sort_by_key(|member| member.id);
    (leader.and_then(named), members, differing(state, progress.as_deref().unwrap_or_default()))
}

/// Returns the replication progress of all members, or `None` if no leader answers.
async fn members_progress(node: &Node, leader: Option<HostId>) -> Option<Vec<Progress>> {
    let leader = leader?;
    if leader == node.id() {
        return Some(progress(&node.raft, &node.forwarder.network));
    }
    match timeout(timers::ANSWER_TIMEOUT, node.forwarder.ask(leader, Ask::Members)).await {
        Ok(Ok(Answer::Members(progress))) => Some(progress),
        _ => None,
    }
}

/// Returns the members whose state differs or differed from the fleet's.
pub(super) fn differing(state: &State, progress: &[Progress]) -> Vec<DifferingHost> {
    let differing = |member: &Progress| {
        let name = state.hosts().get(member.node)?.name.clone();
        Some(DifferingHost { name, difference: member.difference? })
    };
    progress.iter().filter_map(differing).collect()
}
