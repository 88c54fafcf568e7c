//! The periodic work of a node: Raft's membership, due commands, failover, comparisons of the
//! states, snapshots and certificates.

mod ca_rotation;
mod commands;
mod comparison;
mod failover;
mod renewal;
mod snapshots;

use std::pin::pin;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mxfleet_util::{Ticks, panics, spawn_blocking};

use crate::handle::{Cluster, Shared, contact, freshness};
use crate::membership::reconcile;
use crate::timers;

/// Commands that the fleet issues itself have this actor in the audit log.
const ACTOR: &str = "fleet";

/// Starts all periodic tasks. They end when the cluster shuts down or its last handle is dropped.
pub(crate) fn start(cluster: &Cluster) {
    let shared = Arc::downgrade(&cluster.shared);
    let seconds = Duration::from_secs;
    spawn_periodic(&shared, seconds(1), async |cluster| reconcile::run(&cluster).await);
    spawn_periodic(&shared, timers::heartbeat().min(seconds(1)), async |cluster| {
        freshness::check(&cluster).await;
    });
    spawn_periodic(&shared, seconds(1), async |cluster| contact::reconnect(&cluster).await);
    spawn_periodic(&shared, seconds(1), async |cluster| commands::apply_due(&cluster).await);
    spawn_periodic(&shared, seconds(1), async |cluster| commands::announce(&cluster).await);
    let led = Arc::new(AtomicU32::new(0));
    spawn_periodic(&shared, seconds(1), move |cluster| {
        let led = Arc::clone(&led);
        async move { failover::step(&cluster, &led).await }
    });
    spawn_periodic(&shared, seconds(1), async |cluster| comparison::compare_if_due(&cluster).await);
    spawn_periodic(&shared, seconds(1), async |cluster| snapshots::save(&cluster).await);
    spawn_periodic(&shared, seconds(1), async |cluster| {
        ca_rotation::adopt_current_ca(&cluster).await
    });
    spawn_periodic(&shared, seconds(2), async |cluster| ca_rotation::reseal(&cluster).await);
    spawn_periodic(&shared, seconds(60), async |cluster| save_time(&cluster).await);
    spawn_periodic(&shared, seconds(60), async |cluster| commands::tick(&cluster).await);
    spawn_periodic(&shared, seconds(3600), async |cluster| {
        if let Ok(node) = cluster.node() {
            renewal::renew(node, node.now());
        }
    });
}

fn spawn_periodic<F, W>(shared: &Weak<Shared>, period: Duration, work: F)
where
    F: Fn(Cluster) -> W + Send + 'static,
    W: Future<Output = ()> + Send,
{
    let shared = Weak::clone(shared);
    tokio::spawn(async move {
        let mut ticks = Ticks::new(period);
        loop {
            ticks.tick().await;
            let Some(shared) = shared.upgrade() else { return };
            let cluster = Cluster { shared };
            let Ok(stop) = cluster.node().map(|node| node.stop.clone()) else { return };
            // All hosts do the same work on the same state, so a panic must end only this round.
            let round = pin!(work(cluster));
            // A shutdown cancels the round, which would otherwise keep the port open and prevent a
            // restart.
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                _ = panics::contain_future(round) => {}
            }
        }
    });
}

/// Writes the agreed time to disk, so that the next start can check the clock against it. The times
/// in the replicated state are unsuitable, because a wrong clock may have advanced them.
async fn save_time(cluster: &Cluster) {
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
