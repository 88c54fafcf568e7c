//! Keeps up to date what this process leaves for the next one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_cluster::spawn_blocking;
use mxfleet_delivery::schedule::JobState;
use mxfleet_delivery::worker::QueueManager;
use tokio::time::sleep;

use crate::copies::context::Context;
use crate::copies::disk::records::Record as _;
use crate::copies::previous::Running;

/// How often the log of delivery intents is shortened, and new tombstones are written.
const EVERY: Duration = Duration::from_secs(1);

/// Write until the node stops.
pub(crate) async fn run(cx: &Arc<Context>, queue: &QueueManager) {
    let mut was_written = true;
    loop {
        sleep(EVERY).await;
        was_written = write_tombstones(cx, was_written).await;
        if shorten_intents(cx, queue).await {
            write(cx).await;
        }
    }
}

/// Record that this process has stopped cleanly. The intents of aborted deliveries stay.
pub(crate) async fn finish(cx: &Arc<Context>, queue: &QueueManager) {
    if write_tombstones(cx, true).await
        && shorten_intents(cx, queue).await
        && shorten_intents(cx, queue).await
        && let Err(error) = cx.records.lock().await.remove(Running::FILE)
    {
        tracing::warn!(%error, "cannot record the clean stop");
    }
}

/// Bring the list of unreachable destinations on the disk up to date.
pub(crate) async fn write(cx: &Context) {
    let records = cx.records.lock().await;
    if let Some(running) = cx.owner(|owner| owner.checkpoint(Instant::now())) {
        let (dir, record) = (records.clone(), running.clone());
        let _ = spawn_blocking(move || dir.save_checkpoint(&record)).await; // or the node stops
        cx.owner(|owner| owner.destinations.recorded(running));
    }
}

/// Returns whether the tombstones are on stable storage. `is_logged`: whether a failure is.
pub(crate) async fn write_tombstones(cx: &Arc<Context>, is_logged: bool) -> bool {
    cx.collect_ends();
    let cx = Arc::clone(cx);
    let written = spawn_blocking(move || cx.tombstones.write()).await;
    if let (Ok(Err(error)), true) = (&written, is_logged) {
        tracing::warn!(%error, "cannot write the tombstones of ended messages yet");
    }
    matches!(written, Ok(Ok(())))
}

/// Erase the older half of the log of delivery intents. Returns `false` if it is still needed.
async fn shorten_intents(cx: &Context, queue: &QueueManager) -> bool {
    if !cx.owner(|owner| owner.is_checked()) {
        return false; // the messages of the last process are not marked yet
    }
    let mut older = cx.intents(|log| log.older());
    let has_results = !older.is_empty();
    queue.schedule(|schedule| {
        older.retain(|(id, to)| schedule.jobs.state(*id, to) == Some(JobState::Running));
    });
    if has_results && cx.flush().await.is_err() {
        return false;
    }
    for (id, to) in &older {
        cx.owner(|owner| owner.destinations.sending(to, Instant::now()));
        cx.intents(|log| log.add(*id, to));
    }
    cx.intents(|log| log.erase_older());
    true
}
