//! Gives up the messages and copies that this host cannot read, once another host has read its own.
//!
//! The other host then finds the message missing here, as after a wrong checksum. A holder takes it
//! over, and an owner stores a new copy.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Ownership};

use super::surplus::BATCH_SIZE;
use crate::copies::context::Context;
use crate::copies::messages::Assurance;
use crate::copies::rules;
use crate::copies::tracker::{JobStatus, VerifyCause};

/// The pause before unreadable entries are read again.
const CHECK_EVERY: Duration = Duration::from_secs(3);

/// Gives up unreadable entries until the node stops.
pub(crate) async fn run(cx: &Arc<Context>, queue: &QueueManager) {
    loop {
        cx.pause(CHECK_EVERY).await;
        for ids in cx.spool.unreadable().await.chunks(BATCH_SIZE) {
            give_up(cx, queue, ids).await;
        }
    }
}

async fn give_up(cx: &Arc<Context>, queue: &QueueManager, ids: &[EntryId]) {
    let rows = cx.record_rows(ids);
    let named = rows.iter().filter_map(|row| row.1.ownership()).flat_map(Ownership::hosts);
    let hosts = Vec::from_iter(BTreeSet::from_iter(named.filter(|host| *host != cx.node)));
    let poll = cx.poll_hosts(&hosts, &rows, Assurance::Intact, 0).await;
    // An ended message stays until its jobs are withdrawn, and that needs its unreadable envelope.
    let ended = cx.find_ended(ids.to_vec()).await;
    let running = queue.running();
    for (id, sent, _) in rows {
        let may_give_up =
            |record| ended.contains(&id) || rules::may_give_up(record, cx.node, &poll.replies(id));
        cx.track(|tracker| {
            // The result of a delivery that has its text in memory would be lost with the entry.
            let is_busy = running.contains(&id)
                || tracker.active.contains_key(&id)
                || tracker.transferring.contains(&id);
            let is_unchanged = cx.spool.record_of(id).as_ref() == Some(&sent);
            if !is_busy && is_unchanged && sent.ownership().is_some_and(may_give_up) {
                tracing::warn!(%id, "giving up an unreadable message that another host has or has ended");
                tracker.mark_unverified(id, VerifyCause::Record, JobStatus::Outdated);
                cx.spool.remove_copy(id);
            }
        });
    }
    // The entries must be gone before they are read again, which could clear their errors.
    let _ = cx.spool.flush().await;
}
