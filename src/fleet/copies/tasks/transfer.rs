//! Transfers the queue of a host that leaves service, or mail that it cannot deliver: copy, then
//! hand over.
//!
//! 1. The sender stops delivering a message, and stores a copy at the receiver if there is none.
//! 2. The sender durably turns its own entry into a copy for the receiver (`Hold::Outgoing`).
//! 3. The sender hands the message over, and repeats that until the receiver has answered.
//!
//! The two hosts have now swapped their roles. So everything else is that of any copy: it stays
//! until the new owner has another one, and is taken over if that host is lost.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{Host, HostId};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Hold, ReadError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::{Responder, bulk};
use crate::copies::batch::Source;
use crate::copies::context::Context;
use crate::copies::evidence::Activity;
use crate::copies::holder::Holder;
use crate::copies::messages::{Call, CallAnswer, Waiting, first_part};

/// How often this host checks for work.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// Messages that are handed over together.
const BATCH: usize = 64;
/// How long a host that did not take a message gets no other one.
const PAUSE: Duration = Duration::from_secs(5);

/// A request to transfer messages that this host cannot deliver.
#[derive(Debug)]
pub struct Move {
    /// The messages.
    pub ids: Vec<EntryId>,
    /// Each goes to one of these hosts.
    pub hosts: Vec<HostId>,
    /// Gets those that have left this host's queue. The others were busy, or no host took them.
    pub moved: oneshot::Sender<Vec<EntryId>>,
}

/// Why messages are transferred.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// They keep their schedule.
    Drain,
    /// Their deferrals mean nothing for the receiver, so they are due at once.
    Move,
}

/// The transfers of a host.
pub(crate) struct Transfer<'a> {
    cx: &'a Arc<Context>,
    queue: &'a QueueManager,
    /// Messages in the queues of other hosts, as last reported, plus those chosen for them since.
    queued: HashMap<HostId, u64>,
    paused_until: HashMap<HostId, Instant>,
}

impl<'a> Transfer<'a> {
    pub(crate) fn new(cx: &'a Arc<Context>, queue: &'a QueueManager) -> Self {
        Self { cx, queue, queued: HashMap::new(), paused_until: HashMap::new() }
    }

    /// Transfer all messages while this host `is_leaving`, and those of `moves`. Complete
    /// interrupted transfers.
    pub(crate) async fn run(
        mut self,
        is_leaving: impl Fn() -> bool,
        mut moves: mpsc::Receiver<Move>,
    ) {
        let (cx, is_outgoing) = (self.cx, |hold| matches!(hold, Hold::Outgoing { .. }));
        // Other hosts may have the messages of one that is lost, or whose disk went back in time.
        let is_owner = || cx.is_sole_owner() && cx.owner(|owner| owner.is_checked());
        let mut has_outgoing = true;
        loop {
            sleep(CHECK_EVERY).await;
            if has_outgoing && is_owner() {
                let outgoing = cx.entries(is_outgoing);
                has_outgoing = !outgoing.is_empty() || !cx.spool.is_writable();
                for batch in outgoing.chunks(BATCH) {
                    let purpose = if is_leaving() { Purpose::Drain } else { Purpose::Move };
                    self.hand_over(batch.to_vec(), purpose).await;
                }
            }
            let own = if is_leaving() { cx.entries(Hold::is_ours) } else { Vec::new() };
            for batch in own.chunks(BATCH).take_while(|_| is_leaving() && is_owner()) {
                has_outgoing = true;
                self.transfer(batch, &self.successors(), Purpose::Drain).await;
            }
            while let Ok(Move { ids, hosts, moved }) = moves.try_recv() {
                let mut gone = Vec::new();
                for batch in ids.chunks(BATCH).take_while(|_| is_owner()) {
                    has_outgoing = true;
                    gone.extend(self.transfer(batch, &hosts, Purpose::Move).await);
                }
                let _ = moved.send(gone); // the receiver may be gone
            }
        }
    }

    /// All steps. Returns the messages for which the first two were done.
    async fn transfer(
        &mut self,
        ids: &[EntryId],
        hosts: &[HostId],
        purpose: Purpose,
    ) -> Vec<EntryId> {
        let chosen: Vec<_> =
            ids.iter().filter_map(|id| Some((*id, self.choose(*id, hosts)?))).collect();
        let (cx, queue) = (self.cx, self.queue);
        let prepare =
            |(id, to)| async move { (id, to, prepare(cx, queue, id, (to, purpose)).await) };
        let results: Vec<_> =
            stream::iter(chosen).map(prepare).buffer_unordered(BATCH).collect().await;
        let mut prepared = Vec::new();
        for (id, to, result) in results {
            match result {
                Ok(is_prepared) => prepared.extend(is_prepared.then_some(id)),
                Err(why) => self.pause(to, &why),
            }
        }
        self.hand_over(prepared.clone(), purpose).await;
        prepared
    }

    /// Step 3.
    async fn hand_over(&mut self, ids: Vec<EntryId>, purpose: Purpose) {
        let spool = &self.cx.spool;
        if ids.is_empty() {
            return;
        }
        if let Err(error) = spool.flush().await {
            return tracing::warn!(%error, "cannot record transferred messages yet");
        }
        let mut by_receiver: HashMap<HostId, Vec<EntryId>> = HashMap::new();
        for id in ids {
            if let Some(Hold::Outgoing { to, .. }) = spool.hold_of(id) {
                by_receiver.entry(to).or_default().push(id);
            }
        }
        for (to, ids) in by_receiver {
            let mut messages = bulk::states(spool, ids).await;
            while !messages.is_empty() && !self.is_paused(to) {
                let part = first_part(&mut messages, BATCH, |message| message.states.len());
                if let Err(why) = self.call(to, part, purpose).await {
                    self.pause(to, &why);
                }
            }
        }
    }

    async fn call(
        &mut self,
        owner: HostId,
        mut messages: Vec<Waiting>,
        purpose: Purpose,
    ) -> Result<(), String> {
        let cx = self.cx;
        let holds: Vec<(EntryId, bool)> = messages.iter().map(|one| (one.id, one.held)).collect();
        // The receiver of an active one has it. If not, it has lost the result of a delivery.
        cx.holder(|holder| messages.retain(|one| holder.activity(one.id) != Activity::Active));
        let is_complete = messages.len() == holds.len();
        let is_due = purpose == Purpose::Move;
        cx.owner(|this| messages.iter().for_each(|one| this.handing_over(owner, one.id)));
        let reply = cx.ask(owner, &Call::HandOver { messages, is_due }).await?;
        let CallAnswer::Missing { missing, queued } = reply else { return Err(reply.unexpected()) };
        self.queued.insert(owner, queued);
        METRICS.messages_transferred_total.with_label_values(&["sent"]).inc_by(holds.len() as u64);
        for (id, held) in holds {
            cx.spool.update_copy(id, Some(owner), &[], Hold::Copy { owner, held });
            cx.owner(|this| this.handed_over(owner, id));
        }
        cx.flush().await?;
        if !is_complete || !missing.is_empty() {
            cx.holder(Holder::request_listing); // it finds out what has happened to them
            cx.owner(|this| this.list_again(owner)); // it may still have them as copies
        }
        Ok(())
    }

    fn pause(&mut self, host: HostId, why: &str) {
        if !self.is_paused(host) {
            tracing::info!("cannot transfer messages to {} now: {why}", self.cx.name_of(host));
        }
        self.paused_until.insert(host, Instant::now() + PAUSE);
    }

    fn is_paused(&self, host: HostId) -> bool {
        self.paused_until.get(&host).is_some_and(|until| *until > Instant::now())
    }

    /// The hosts that get the queue of one that leaves.
    fn successors(&self) -> Vec<HostId> {
        let (state, now, others) = (self.cx.cluster.view(), wall_time(), self.cx.others());
        let serves = |host: &&Host| host.is_in_service() && others.contains(&host.id);
        // Customers' servers may not know the addresses of a new host yet.
        let is_allowed = |host: &Host| state.allowed_from(host) <= now;
        let has_allowed = state.hosts().iter().filter(serves).any(is_allowed);
        let hosts = state.hosts().iter().filter(serves);
        hosts.filter(|host| !has_allowed || is_allowed(host)).map(|host| host.id).collect()
    }

    /// Of these hosts, that with the shortest queue; one with a copy, if possible.
    fn choose(&mut self, id: EntryId, hosts: &[HostId]) -> Option<HostId> {
        let (others, holders) = (self.cx.others(), self.cx.owner(|owner| owner.holders_of(id)));
        let is_ready = |host: &HostId| others.contains(host) && !self.is_paused(*host);
        let chosen = hosts.iter().copied().filter(is_ready).min_by_key(|host| {
            (!holders.contains(host), self.queued.get(host).copied().unwrap_or_default())
        })?;
        *self.queued.entry(chosen).or_default() += 1;
        Some(chosen)
    }
}

/// Steps 1 and 2 for one message. `Ok(false)`: it is busy or gone.
async fn prepare(
    cx: &Arc<Context>,
    queue: &QueueManager,
    id: EntryId,
    (host, purpose): (HostId, Purpose),
) -> Result<bool, String> {
    if cx.copying.is_locked(id)
        || cx.owner(|owner| owner.unverified().contains(&id) || owner.is_disputed(id))
    {
        return Ok(false);
    }
    let Ok(Some(message)) = queue.take(id).await else { return Ok(false) };
    let (held, message) = (message.hold.is_held(), Arc::new(message));
    if !cx.owner(|owner| owner.is_held(id, &[host])) {
        let (_copying, message) = (cx.copying.lock(id).await, Arc::clone(&message));
        let copied = cx.copy_to(host, (&*message).into(), Source::Spool(message)).await;
        if let Err(why) = copied {
            bulk::schedule(cx, queue, &[id]).await;
            return Err(why.to_string());
        }
    }
    cx.spool.set_hold(id, Hold::Outgoing { to: host, held });
    if purpose == Purpose::Move {
        queue.log_move(&message, &cx.name_of(host));
    }
    Ok(true)
}

/// Read a message to its end, which verifies its checksums.
async fn read_text(queue: &QueueManager, id: EntryId) -> Result<(), ReadError> {
    let Some(message) = queue.read(id).await? else { return Ok(()) };
    let mut text = message.text();
    while text.next_chunk().await?.is_some() {}
    Ok(())
}

impl Responder {
    /// Deliver the messages that `sender` hands over; at once if each `is_due`.
    pub(crate) async fn accept(
        &self,
        sender: HostId,
        messages: Vec<Waiting>,
        is_due: bool,
    ) -> Result<CallAnswer, String> {
        // The sender may delete its copy soon. A damaged one here goes to the quarantine now.
        for message in messages.iter().filter(|message| self.is_copy_of(sender, message.id)) {
            if let Err(error @ ReadError::Io { .. }) = read_text(&self.queue, message.id).await {
                return Err(error.to_string());
            }
        }
        let turn = self.turn.lock().await;
        self.check_not_lost(sender)?;
        self.check_not_lost(self.cx.node)?;
        let ids: Vec<EntryId> = messages.iter().map(|message| message.id).collect();
        let copies = messages.into_iter().filter(|message| self.is_copy_of(sender, message.id));
        copies.for_each(|message| self.update(sender, message));
        self.cx.flush().await?;
        let acquired = self.acquire(sender, ids.clone()).await;
        drop(turn);
        let received = METRICS.messages_transferred_total.with_label_values(&["received"]);
        received.inc_by(acquired.len() as u64);
        self.cx.owner(|owner| acquired.iter().for_each(|id| owner.copy_found(sender, *id)));
        let known: HashSet<EntryId> = acquired.iter().copied().collect();
        bulk::schedule(&self.cx, &self.queue, &acquired).await;
        for id in known.iter().filter(|_| is_due) {
            let by = format!("the move from {}", self.cx.name_of(sender));
            let _ = self.queue.retry(*id, &by).await; // it may be in delivery, or delivered
        }
        let missing = ids.into_iter().filter(|id| !known.contains(id)).collect();
        Ok(CallAnswer::Missing { missing, queued: self.cx.spool.stats().messages })
    }
}
