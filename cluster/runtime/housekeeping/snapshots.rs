//! When to take a snapshot of the replicated state, and how much log to keep.

use std::time::Duration;

use openraft::rt::WatchReceiver as _;

use crate::handle::Cluster;
use crate::node::Node;
use crate::raft::LogId;

/// The minimum amount of new log that triggers a snapshot. The threshold rises to a share of the
/// last snapshot's size, so that a large state is not written again for a few changes.
const LOG_BYTES_MIN: u64 = 16 << 20;
const SNAPSHOT_TO_LOG_RATIO: u64 = 4;
/// A snapshot is taken this often if there is any new log at all.
const AGE_MAX: Duration = Duration::from_secs(3600);
/// The pause after a failed snapshot. On a full disk, each attempt uses up the remaining space.
const RETRY: Duration = Duration::from_secs(30);

/// Deletes old log entries, and takes a snapshot if one is due.
pub(super) async fn save(cluster: Cluster) {
    let Ok(node) = cluster.node() else { return };
    if cluster.shared.view.halt.is_set() {
        return;
    }
    purge(node).await;
    let saved = &cluster.shared.view.saved;
    let bytes = saved.unsaved_bytes();
    let bytes_max = LOG_BYTES_MIN.max(saved.file_bytes() / SNAPSHOT_TO_LOG_RATIO);
    let is_due = match saved.failure() {
        Some(_) => saved.since_start() >= RETRY,
        None => bytes >= bytes_max || (bytes > 0 && saved.since_start() >= AGE_MAX),
    };
    if is_due {
        saved.start();
        if let Err(error) = node.raft.trigger().snapshot().await {
            tracing::warn!(%error, "no snapshot was taken");
        }
    }
}

/// Deletes the log entries that the second-newest snapshot includes.
///
/// openraft by itself keeps a fixed number of entries. Together they can be larger than the state
/// that they lead to, and a new host would receive all of them instead of a snapshot.
async fn purge(node: &Node) {
    let (newest, purged) = {
        let metrics = node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        (index(metrics.snapshot), index(metrics.purged))
    };
    let before = {
        let mut saved = node.saved.lock();
        if newest > saved[1] {
            *saved = [saved[1], newest];
        }
        saved[0]
    };
    if before > purged
        && let Err(error) = node.raft.trigger().purge_log(before).await
    {
        tracing::warn!(%error, "old log entries were not deleted");
    }
}
