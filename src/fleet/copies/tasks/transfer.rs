//! Transfers all mail of a host that leaves service, or mail that it cannot deliver.
//!
//! The sender stops delivering a message, stores a copy at the receiver if there is none, and
//! writes the next epoch with the receiver as the owner. That record then travels like any other.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Message};
use mxfleet_state::HostId;
use mxfleet_state::hosts::Host;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::bulk;
use crate::copies::batch::{CopyText, NotStored};
use crate::copies::context::{CALL_TIMEOUT, Context};
use crate::copies::peer::Lane;
use crate::copies::tracker::{JobStatus, Tracker, VerifyCause};

/// How often this host checks whether it has messages to transfer.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The number of messages that are transferred together.
const BATCH_SIZE: usize = 64;
/// How long nothing is transferred to a host after it has failed to take a message.
const PAUSE: Duration = Duration::from_secs(5);

/// A request to transfer messages that this host cannot deliver.
#[derive(Debug)]
pub struct TransferRequest {
    /// The queue IDs of the messages to transfer.
    pub ids: Vec<EntryId>,
    /// The hosts that may receive the messages.
    pub hosts: Vec<HostId>,
    /// Receives the IDs of the messages that have left this host's queue. The other messages were
    /// busy, or no host took them.
    pub moved: oneshot::Sender<Vec<EntryId>>,
}

/// The task that transfers this host's messages to other hosts.
pub(crate) struct Transfer<'a> {
    cx: &'a Arc<Context>,
    queue: &'a QueueManager,
    paused_until: HashMap<HostId, Instant>,
}

impl<'a> Transfer<'a> {
    pub(crate) fn new(cx: &'a Arc<Context>, queue: &'a QueueManager) -> Self {
        Self { cx, queue, paused_until: HashMap::new() }
    }

    /// Transfers the messages that `moves` requests, and all messages while this host `is_leaving`.
    pub(crate) async fn run(
        mut self,
        is_leaving: impl Fn() -> bool,
        mut moves: mpsc::Receiver<TransferRequest>,
    ) {
        loop {
            let wanted = tokio::select! {
                Some(wanted) = moves.recv() => Some(wanted),
                () = self.cx.pause(CHECK_EVERY) => None,
            };
            if let Some(TransferRequest { ids, hosts, moved }) = wanted {
                let mut gone = Vec::new();
                for batch in ids.chunks(BATCH_SIZE) {
                    gone.extend(self.transfer(batch, &hosts, true).await);
                }
                let _ = moved.send(gone); // the receiver may be gone
            }
            let mut own = if is_leaving() { self.cx.own_messages(|_| true) } else { Vec::new() };
            self.cx.sort_by_urgency(&mut own);
            for batch in own.chunks(BATCH_SIZE).take_while(|_| is_leaving()) {
                self.transfer(batch, &self.successors(), false).await;
            }
        }
    }

    /// Transfers messages to any of `hosts`, and returns those that have another owner now. With
    /// `is_logged`, the trace shows each transfer.
    async fn transfer(
        &mut self,
        ids: &[EntryId],
        hosts: &[HostId],
        is_logged: bool,
    ) -> Vec<EntryId> {
        let (cx, queue) = (self.cx, self.queue);
        let chosen = Vec::from_iter(
            ids.iter().filter_map(|id| Some((*id, self.choose_receiver(*id, hosts)?))),
        );
        if chosen.is_empty() {
            return Vec::new();
        }
        let prepared = join_all(chosen.iter().map(|(id, to)| prepare(cx, queue, *id, *to))).await;
        bulk::write_marks(cx).await; // the next record is parked
        let mut gone = Vec::new();
        for ((id, to), prepared) in chosen.iter().copied().zip(prepared) {
            match prepared {
                Ok(Some(message))
                    if cx.track(|tracker| transfer_ownership(cx, tracker, id, to)) =>
                {
                    if is_logged {
                        queue.log_move(&message, &cx.name_of(to));
                    }
                    gone.push(id);
                }
                Ok(_) => {}
                Err(why) => self.pause(to, &why),
            }
        }
        // The new ownership is synced before it is sent, so that after a crash this host does not
        // consider itself the owner of mail that another host delivers.
        while !gone.is_empty()
            && let Err(error) = cx.spool.flush().await
        {
            tracing::warn!(%error, "cannot record transferred messages yet");
            sleep(PAUSE).await;
        }
        METRICS.messages_transferred_total.with_label_values(&["sent"]).inc_by(gone.len() as u64);
        cx.track(|tracker| {
            for id in std::mem::take(&mut tracker.transferring) {
                // Only the changed records are sent, because a delivery waits as long as its
                // message is in an outbox.
                if let Some(record) = cx.spool.ownership_of(id).filter(|it| it.owner() != cx.node) {
                    tracker.publish(id, record);
                }
            }
        });
        let received = cx.wait_until(|it| {
            chosen.iter().all(|(id, to)| !it.peer(*to).outbox(Lane::Changes).contains(*id))
        });
        let _ = timeout(CALL_TIMEOUT, received).await; // a host that fails is not chosen again
        gone
    }

    fn pause(&mut self, host: HostId, why: &NotStored) {
        if !self.is_paused(host) {
            tracing::info!("cannot transfer messages to {} now: {why}", self.cx.name_of(host));
        }
        self.paused_until.insert(host, Instant::now() + PAUSE);
    }

    fn is_paused(&self, host: HostId) -> bool {
        self.paused_until.get(&host).is_some_and(|until| *until > Instant::now())
    }

    /// Returns the hosts that may receive the queue when this host leaves service.
    fn successors(&self) -> Vec<HostId> {
        let (state, now, others) = (self.cx.cluster.view(), wall_time(), self.cx.live_peers());
        let serves = |host: &&Host| host.is_in_service() && others.contains(&host.id);
        // Customers' servers may not know the addresses of a new host yet.
        let is_allowed = |host: &Host| state.address_notice_ends_at(host) <= now;
        let has_allowed = state.hosts().iter().filter(serves).any(is_allowed);
        let hosts = state.hosts().iter().filter(serves);
        hosts.filter(|host| !has_allowed || is_allowed(host)).map(|host| host.id).collect()
    }

    /// Chooses the receiver of a message, and marks the message as being transferred. The receiver
    /// is the holder if possible, or else the host with the shortest queue.
    fn choose_receiver(&self, id: EntryId, hosts: &[HostId]) -> Option<HostId> {
        let (cx, mut ready) = (self.cx, self.cx.live_peers());
        cx.track(|tracker| {
            let record = tracker
                .verified_ownership(&cx.spool, id)
                .filter(|_| cx.is_sole_owner() && !cx.copying.is_locked(id))?;
            ready.retain(|host| {
                hosts.contains(host)
                    && !self.is_paused(*host)
                    && !tracker.peer(*host).is_failing(Lane::Changes)
            });
            let chosen = ready
                .into_iter()
                .min_by_key(|host| (record.holder() != Some(*host), tracker.peer(*host).queued))?;
            // The count grows before the next heartbeat, so that one batch is spread over the
            // hosts.
            tracker.peer(chosen).queued += 1;
            tracker.transferring.insert(id);
            Some(chosen)
        })
    }
}

/// Stops the deliveries of a message, and stores its text on the host `to`. Returns `None` if the
/// message is busy or gone.
async fn prepare(
    cx: &Context,
    queue: &QueueManager,
    id: EntryId,
    to: HostId,
) -> Result<Option<Arc<Message>>, NotStored> {
    let Ok(Some(message)) = queue.take_for_transfer(id).await else { return Ok(None) };
    let message = Arc::new(message);
    if message.ownership.holder() != Some(to) {
        let _copying = cx.copying.lock(id).await;
        let copied =
            cx.copy_to(to, (&*message).into(), CopyText::Spool(Arc::clone(&message))).await;
        copied.inspect_err(|_| {
            cx.track(|it| _ = it.mark_unverified(id, VerifyCause::Record, JobStatus::Outdated))
        })?;
    }
    Ok(Some(message))
}

/// Makes `to` the owner of a message, and returns `true`. If this host's ownership is in doubt by
/// now, the message is verified and scheduled again instead.
fn transfer_ownership(cx: &Context, tracker: &mut Tracker, id: EntryId, to: HostId) -> bool {
    let is_owner = tracker.verified_ownership(&cx.spool, id).is_some() && cx.is_sole_owner();
    if is_owner {
        tracker.forget(id);
        tracker.revise(&cx.spool, id, |it| it.with_owner(to));
    } else {
        tracker.mark_unverified(id, VerifyCause::Record, JobStatus::Outdated);
    }
    is_owner
}
