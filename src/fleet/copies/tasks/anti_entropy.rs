//! Sends heartbeats to every other host. The answers carry digests, so a difference between the
//! message records of two hosts is found whatever has caused it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_base::system::queue_clock::QueueTime;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Ownership};
use mxfleet_state::HostId;
use mxfleet_state::hosts::Presence;
use mxfleet_util::workers::{idle, worker};
use tokio_util::task::AbortOnDropHandle;

use super::report;
use crate::copies::context::Context;
use crate::copies::messages::Status;
use crate::copies::peer::{LANES, Lane};

/// The pause between two heartbeats to a host.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(2);
/// The pause between two heartbeats while a host that should answer is silent, or while its records
/// are being compared.
const HEARTBEAT_SOON: Duration = Duration::from_millis(500);

/// Runs a task for every other host, which sends heartbeats and records, until the node stops.
pub(crate) async fn run(cx: &Arc<Context>, queue: &QueueManager) {
    let (mut links, mut changes, first) = (BTreeMap::new(), cx.cluster.watch(), cx.other_members());
    loop {
        let (members, state) = (cx.other_members(), cx.cluster.view());
        links.retain(|host, _| members.contains(host));
        let exists =
            |host| matches!(state.hosts().presence(host), Presence::Member | Presence::Unknown);
        // A removed host stays among the peers while it owns copies here, because the takeover
        // needs to know when the records were last compared.
        let owners = cx.spool.copy_owners();
        cx.track(|tracker| tracker.peers.retain(|host, _| exists(*host) || owners.contains(host)));
        cx.wake.progress.notify_waiters();
        for host in members {
            links.entry(host).or_insert_with(|| {
                // A new host may have the disk of a removed host, with delivery results that no
                // other host has received.
                if !first.contains(&host) {
                    queue_comparisons(cx, host, cx.own_messages(Ownership::has_moved));
                }
                AbortOnDropHandle::new(tokio::spawn(run_peer(Arc::clone(cx), queue.clone(), host)))
            });
        }
        if idle(changes.changed()).await.is_err() {
            return;
        }
    }
}

async fn run_peer(cx: Arc<Context>, queue: QueueManager, host: HostId) {
    let heartbeats = async {
        loop {
            let sent = Instant::now();
            match cx.status_of(host).await {
                Some(status) => handle_status(&cx, &queue, host, &status),
                None => cx.track(|tracker| {
                    tracker.peer(host).note_missed_heartbeat(sent, Instant::now())
                }),
            }
            cx.wake.progress.notify_waiters();
            let is_open =
                cx.track(|it| it.peer(host).is_silent() || it.peer(host).compared_at.is_none());
            let is_urgent = is_open && cx.live_peers().contains(&host);
            cx.pause(if is_urgent { HEARTBEAT_SOON } else { HEARTBEAT_EVERY }).await;
        }
    };
    let outboxes = LANES.map(|lane| worker("copy-outbox", report::send(&cx, host, lane)));
    tokio::join!(worker("copy-heartbeats", heartbeats), join_all(outboxes));
}

fn handle_status(cx: &Context, queue: &QueueManager, host: HostId, status: &Status) {
    queue.clock().follow(QueueTime { us: status.queue_time_us });
    let difference = cx.spool.digest(host).difference(&status.digest);
    let (is_back, buckets) =
        cx.track(|tracker| tracker.peer(host).note_heartbeat_answer(status.process, difference));
    if is_back || !buckets.is_empty() {
        let shared = cx.spool.select(|id, it| match it.partner_of(cx.node) {
            Some(partner) => partner == host && buckets.may_contain(id),
            // Digests do not cover surplus copies, and such a copy may be the only text by now. So
            // it is compared when its owner is back.
            None => is_back && it.owner() == host,
        });
        queue_comparisons(cx, host, shared.into_iter().map(|(id, _)| id).collect());
    }
    let applied = cx.cluster.view().applied_index();
    let is_first_loss = cx.track(|tracker| {
        let peer = tracker.peer(host);
        (peer.queued, peer.room_bytes) = (status.queued, Some(status.room_bytes));
        peer.is_damaged = status.is_damaged;
        if peer.outbox(Lane::Comparisons).is_empty() {
            peer.compared_at = Some(applied);
        }
        status.has_lost_data && !std::mem::replace(&mut tracker.has_lost_data, true)
    });
    if is_first_loss {
        METRICS.disk_rollbacks_total.inc();
        tracing::error!(
            "the disk of this host has gone back in time or lost data: {} knows of writes that it \
             lacks. Mail that has a copy is delivered, and possible duplicates are marked",
            cx.name_of(host)
        );
    }
}

fn queue_comparisons(cx: &Context, host: HostId, ids: Vec<EntryId>) {
    // The copy of a new message may still be on its way.
    for id in ids.into_iter().filter(|id| !cx.spool.is_storing(*id)) {
        cx.track(|tracker| tracker.peer(host).outbox(Lane::Comparisons).add(id));
    }
}
