//! Replaces the state of another host with a snapshot of the leader.
//!
//! Raft installs a snapshot only if it is ahead of what the host has committed. So the host stops
//! applying, and the leader extends its log beyond that point. The rest is the usual installation,
//! which is safe against crashes and keeps the entries that the host has acknowledged since.

use std::time::Duration;

use mxfleet_state::{HostId, Request};
use openraft::rt::WatchReceiver as _;
use tokio::time::{sleep, timeout};

use crate::node::Node;
use crate::raft::Batch;
use crate::transport::OutgoingPayload;
use crate::transport::wire::{Answer, Ask};

/// The maximum number of empty entries that are written at once, so that commands wait little.
const ENTRIES_MAX: u64 = 256;
/// The timeout for preparing the snapshot, which is long enough for the largest state.
const PREPARE_TIMEOUT: Duration = Duration::from_mins(10);
/// The pause between two checks of whether the snapshot has been written.
const PAUSE: Duration = Duration::from_millis(100);

/// Replaces the state of `host` with the state of this node, which must be the leader. The error is
/// a message for the log.
pub(super) async fn replace(node: &Node, host: HostId) -> Result<(), String> {
    let prepare = async {
        let committed_index =
            match node.forwarder.ask(host, Ask::Differs).await.map_err(error_text)? {
                Answer::Differs { committed_index } => committed_index,
                other => return Err(describe_unexpected(&other)),
            };
        let index = extend_log(node, committed_index).await?;
        while node.raft.metrics().borrow_watched().snapshot.is_none_or(|id| id.index < index) {
            if let Some(why) = node.forwarder.view.saved.failure() {
                return Err(format!("this host cannot save a snapshot: {why}"));
            }
            node.raft.trigger().snapshot().await.map_err(error_text)?; // ignored during another one
            sleep(PAUSE).await;
        }
        Ok(())
    };
    timeout(PREPARE_TIMEOUT, prepare).await.map_err(error_text)??;
    send_snapshot(node, host).await
}

/// Applies empty entries, at least one, until the log extends past the index `beyond`. Returns the
/// last index.
async fn extend_log(node: &Node, beyond: u64) -> Result<u64, String> {
    let empty = Batch::new::<Request>(&[]).map_err(error_text)?;
    loop {
        let last = node.raft.client_write(empty.clone()).await.map_err(error_text)?.log_id.index;
        if last > beyond {
            return Ok(last);
        }
        for _ in 0..(beyond - last).min(ENTRIES_MAX) {
            // These writes are not awaited, because the write of the next round waits for them.
            node.raft.client_write_ff(empty.clone(), None).await.map_err(error_text)?;
        }
    }
}

async fn send_snapshot(node: &Node, host: HostId) -> Result<(), String> {
    let snapshot =
        node.raft.get_snapshot().await.map_err(error_text)?.ok_or("there is no snapshot")?;
    let vote = node.raft.metrics().borrow_watched().vote;
    if !vote.committed || vote.leader_id.node_id != node.id() {
        return Err("this host is no longer the leader".to_owned());
    }
    let (ask, file) =
        (Ask::Snapshot { vote, meta: snapshot.snapshot.meta }, snapshot.snapshot.path);
    match node
        .forwarder
        .ask_with(host, ask, OutgoingPayload::File(file))
        .await
        .map_err(error_text)?
    {
        Answer::Snapshot(response) if response.vote == vote => Ok(()),
        other => Err(describe_unexpected(&other)),
    }
}

fn describe_unexpected(answer: &Answer) -> String {
    match answer {
        Answer::Refused(why) => why.clone(),
        _ => "it follows another leader".to_owned(),
    }
}

fn error_text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
