//! The periodic work of a node: Raft's membership, due commands, failover, comparisons of the
//! states, snapshots and certificates.

mod ca_rotation;
mod commands;
mod comparison;
mod failover;
mod renewal;
mod snapshots;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use mxfleet_util::{Ticks, panics, spawn_blocking};

use crate::handle::{Cluster, contact, freshness};
use crate::membership::reconcile;
use crate::timers;

/// Commands that the fleet issues itself have this actor in the audit log.
const ACTOR: &str = "fleet";

/// Starts all periodic workers. They end when the cluster shuts down or its last handle is dropped.
pub(crate) fn start(cluster: &Cluster) {
    let seconds = Duration::from_secs;
    every(cluster, "raft-membership", seconds(1), reconcile::run);
    every(cluster, "state-freshness", timers::heartbeat().min(seconds(1)), freshness::check);
    every(cluster, "peer-reconnection", seconds(1), contact::reconnect);
    every(cluster, "due-commands", seconds(1), commands::apply_due);
    every(cluster, "host-announcement", seconds(1), commands::announce);
    let led = Arc::new(AtomicU32::new(0));
    every(cluster, "mx-failover", seconds(1), move |cluster| {
        let led = Arc::clone(&led);
        async move { failover::step(&cluster, &led).await }
    });
    every(cluster, "state-comparison", seconds(1), comparison::compare_if_due);
    every(cluster, "raft-snapshots", seconds(1), snapshots::save);
    every(cluster, "ca-adoption", seconds(1), ca_rotation::adopt_current_ca);
    every(cluster, "secret-resealing", seconds(2), ca_rotation::reseal);
    every(cluster, "time-saving", seconds(60), save_time);
    every(cluster, "state-expiry", seconds(60), commands::tick);
    every(cluster, "node-certificate", seconds(3600), async |cluster| {
        if let Ok(node) = cluster.node() {
            renewal::renew(node, node.now());
        }
    });
}

/// Starts the worker `name`, which does `work` once in each `period`.
fn every<F, W>(cluster: &Cluster, name: &'static str, period: Duration, work: F)
where
    F: Fn(Cluster) -> W + Send + 'static,
    W: Future + Send,
{
    let Ok(node) = cluster.node() else { return };
    let shared = Arc::downgrade(&cluster.shared);
    // A shutdown drops the round, which would otherwise keep the port open and prevent a restart.
    node.workers.start(name, async move {
        let mut ticks = Ticks::new(period);
        while ticks.tick().await
            && let Some(shared) = shared.upgrade()
        {
            // All hosts do the same work on the same state, so a panic must end only this round.
            let _ = panics::contain_future(pin!(work(Cluster { shared }))).await;
        }
    });
}

/// Writes the agreed time to disk, so that the next start can check the clock against it. The times
/// in the replicated state are unsuitable, because a wrong clock may have advanced them.
async fn save_time(cluster: Cluster) {
    let Ok(node) = cluster.node() else { return };
    if !cluster.is_current() {
        return;
    }
    let (data_dir, now) = (node.data_dir.clone(), cluster.shared.view.time.now().time());
    let saved = spawn_blocking(move || data_dir.save_time(now)).await;
    if let Ok(Err(error)) = saved {
        tracing::debug!(%error, "the time was not saved; an older one serves as well");
    }
}
