//! The leader's task that moves MX names away from lost hosts, and back when they return. Each step
//! needs a quorum.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

use mxfleet_state::Command;
use openraft::rt::WatchReceiver as _;

use super::ACTOR;
use crate::handle::Cluster;
use crate::handle::status::MemberState;

/// The number of one-second rounds for which a new leader waits before any failover. Until it has
/// contact with all hosts, some would seem to be down.
const WARMUP_ROUNDS: u32 = 4;

/// Applies the failover commands that are due. `led` counts the rounds in which this node has been
/// the leader.
pub(super) async fn step(cluster: &Cluster, led: &AtomicU32) {
    let Ok(node) = cluster.node() else { return };
    // Only a change of leader resets the count. The lease also lapses now and then on a slow disk.
    if node.raft.metrics().borrow_watched().current_leader != Some(node.id()) {
        led.store(0, Ordering::Relaxed);
        return;
    }
    if !node.is_leader() || led.fetch_add(1, Ordering::Relaxed) < WARMUP_ROUNDS {
        return;
    }
    let Ok(members) = cluster.members().await else { return };
    let up = members.iter().filter(|member| member.state == MemberState::Up);
    let up: BTreeSet<_> = up.map(|member| member.id).collect();
    let now = node.earliest_time();
    for command in cluster.view().failovers().due_commands(&up, now) {
        let command = Command::from(command);
        let summary = command.summary();
        // A step that fails is decided again in the next round.
        match (cluster.change(ACTOR, now, command).await, summary) {
            (Ok(Ok(_)), Some(summary)) => tracing::warn!("failover: {summary}"),
            (Ok(Ok(_)), None) => {}
            (Ok(Err(refusal)), _) => tracing::debug!(%refusal, "a step of a failover is outdated"),
            (Err(error), _) => tracing::debug!(%error, "a failover waits for a quorum"),
        }
    }
}
