//! Makes Raft's membership match the hosts table: the leader takes one step at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mxfleet_state::{HostId, State, settings};
use openraft::ChangeMembers;
use openraft::rt::WatchReceiver as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::{MemberView, MembershipChange, Role, leadership, next_step};
use crate::handle::Cluster;
use crate::node::Node;
use crate::node::network::progress;
use crate::raft::Peer;
use crate::timers;
use crate::transport::wire::Ask;

/// The timeout for a change of the membership, which needs two log entries on a quorum.
const CHANGE_TIMEOUT: Duration = timers::round_trips(15);
/// The pause after a step, in which a new learner can catch up.
const STEP_PAUSE: Duration = Duration::from_millis(250);
/// A leader whose clock is wrong hands over leadership after this time.
const WRONG_CLOCK_GRACE: Duration = Duration::from_secs(10);

/// Makes all changes of the membership that are due, if this node is the leader.
pub(crate) async fn run(cluster: Cluster) {
    while let Some(result) = step(&cluster).await {
        if let Err(error) = result {
            tracing::warn!(%error, "the Raft membership was not changed; it will be tried again");
        }
        tokio::time::sleep(STEP_PAUSE).await;
    }
}

/// Makes the next change of the membership and returns its result, or `None` if no change is due.
async fn step(cluster: &Cluster) -> Option<Result<(), String>> {
    let node = cluster.node().ok()?;
    let leader_for = leader_for(node)?;
    let state = cluster.view();
    state.hosts().iter().next()?; // the first host may not be in the table yet
    let membership = node.raft.metrics().borrow_watched().membership_config.membership().clone();
    let configs = membership.get_joint_config();
    let result = if let [_, last] = configs.as_slice() {
        // The membership is still in joint consensus, because the previous leader failed halfway
        // through a change.
        change(node, ChangeMembers::ReplaceAllVoters(last.clone())).await
    } else {
        let voters: BTreeSet<HostId> = membership.voter_ids().collect();
        let members: Vec<HostId> = membership.nodes().map(|(id, _)| *id).collect();
        let views = member_views(node, &state, &voters, &members);
        let voters_max = state.settings().get(settings::cluster::VOTERS_MAX);
        let voters_max = usize::try_from(voters_max).unwrap_or(usize::MAX);
        let step = next_step(&views, node.id(), voters_max, leader_for);
        let is_unfit =
            node.has_wrong_clock() && voters.len() > 1 && leader_for >= WRONG_CLOCK_GRACE;
        let step = step.or(is_unfit.then_some(MembershipChange::TransferLeadership))?;
        apply_step(node, &state, step, voters).await
    };
    Some(result)
}

/// Returns how long this node has been the leader, or `None` if it is not the leader.
fn leader_for(node: &Node) -> Option<Duration> {
    let leads = node.is_leader();
    let mut since = node.leader_since.lock();
    *since = leads.then(|| since.unwrap_or_else(Instant::now));
    since.map(|since| since.elapsed())
}

fn member_views(
    node: &Node,
    state: &State,
    voters: &BTreeSet<HostId>,
    members: &[HostId],
) -> BTreeMap<HostId, MemberView> {
    let progress = progress(&node.raft, &node.forwarder.network);
    let ids: BTreeSet<HostId> =
        state.hosts().iter().map(|host| host.id).chain(members.iter().copied()).collect();
    let view = |id: HostId| {
        let host = state.hosts().get(id);
        let progress = progress.iter().find(|progress| progress.node == id);
        let role = if voters.contains(&id) {
            Some(Role::Voter)
        } else {
            members.contains(&id).then_some(Role::Learner)
        };
        MemberView {
            is_host: host.is_some(),
            preferred: host.is_some_and(|host| host.preferred),
            gives_up_vote: host.is_some_and(|host| host.state.gives_up_vote()),
            role,
            lag_entries: progress.map(|progress| progress.lag_entries),
            silence: progress.and_then(|progress| progress.silence),
        }
    };
    ids.into_iter().map(|id| (id, view(id))).collect()
}

async fn apply_step(
    node: &Node,
    state: &State,
    step: MembershipChange,
    mut voters: BTreeSet<HostId>,
) -> Result<(), String> {
    tracing::info!(?step, "changing the Raft membership");
    match step {
        MembershipChange::TransferLeadership => {
            let transferred = leadership::transfer(&node.forwarder.proposer).await;
            // Resetting the timer delays the next attempt if the transfer has failed.
            *node.leader_since.lock() = None;
            transferred
        }
        MembershipChange::AddLearner(id) => {
            let Some(host) = state.hosts().get(id) else { return Ok(()) };
            let (name, address) = (host.name.clone(), host.address.clone());
            let peer = Peer { name, address, key: host.key };
            change(node, ChangeMembers::AddNodes(BTreeMap::from([(id, peer)]))).await
        }
        MembershipChange::RemoveLearner(id) => {
            change(node, ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await
        }
        MembershipChange::Promote(up) => {
            voters.insert(up);
            change(node, ChangeMembers::ReplaceAllVoters(voters)).await
        }
        MembershipChange::Swap { up, down } => {
            voters.insert(up);
            voters.remove(&down);
            require_quorum(node, &voters).await?;
            change(node, ChangeMembers::ReplaceAllVoters(voters)).await
        }
        MembershipChange::Demote(down) | MembershipChange::RemoveVoter(down) => {
            voters.remove(&down);
            require_quorum(node, &voters).await?;
            change(node, ChangeMembers::ReplaceAllVoters(voters)).await
        }
    }
}

/// Checks that a majority of the future voters answers now. A voter that answered a second ago may
/// have failed since, and then the fleet could not decide anything after the change.
async fn require_quorum(node: &Node, voters: &BTreeSet<HostId>) -> Result<(), String> {
    let mut calls = JoinSet::new();
    for id in voters.iter().copied().filter(|id| *id != node.id()) {
        let forwarder = node.forwarder.clone();
        calls.spawn(async move {
            matches!(
                timeout(timers::ANSWER_TIMEOUT, forwarder.ask(id, Ask::Members)).await,
                Ok(Ok(_))
            )
        });
    }
    let others =
        mxfleet_util::results_of(calls).await.into_iter().filter(|answered| *answered).count();
    let up = others + usize::from(voters.contains(&node.id()));
    if 2 * up > voters.len() {
        return Ok(());
    }
    Err("too few of the remaining voters answer".to_owned())
}

async fn change(node: &Node, change: ChangeMembers<HostId, Peer>) -> Result<(), String> {
    match timeout(CHANGE_TIMEOUT, node.raft.change_membership(change, true)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("no quorum agreed in time".to_owned()),
    }
}
