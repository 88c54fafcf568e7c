//! As the leader, moves the MX names of lost hosts away, and back. Each step needs a quorum.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

use super::ACTOR;
use crate::handle::Cluster;
use crate::handle::status::MemberState;

/// Rounds of a second for which a new leader waits. Until it has contact with all hosts, some would
/// seem to be down.
const FIRST_ROUNDS: u32 = 4;

/// One round. `led` counts the rounds in which this node has been the leader.
pub(super) async fn step(cluster: &Cluster, led: &AtomicU32) {
    let Ok(node) = cluster.node() else { return };
    // On a slow disk the lease lapses now and then, which does not make the leader a new one.
    if node.raft.metrics().borrow().current_leader != Some(node.id()) {
        led.store(0, Ordering::Relaxed);
        return;
    }
    if !node.is_leader() || led.fetch_add(1, Ordering::Relaxed) < FIRST_ROUNDS {
        return;
    }
    let Ok(members) = cluster.members().await else { return };
    let up = members.iter().filter(|member| member.state == MemberState::Up);
    let up: BTreeSet<_> = up.map(|member| member.id).collect();
    let now = node.passed();
    for command in cluster.view().failovers().due(&up, now) {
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
