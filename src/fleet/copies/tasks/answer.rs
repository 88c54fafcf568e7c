//! The holder answers the calls of the owners of its copies.

use std::collections::HashMap;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Weak};
use std::time::Instant;

use futures_util::future::BoxFuture;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{HostId, PeerHandler, PeerTail, spawn_blocking};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{Draft, EntryId, Hold, Spool};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::find;
use super::status;
use crate::copies::Inner;
use crate::copies::evidence::Activity;
use crate::copies::holder::takeover::Postponed;
use crate::copies::messages::{Call, CallAnswer, Listed, Waiting};
use crate::messages::Texts;

/// Messages in one answer.
const LISTED_MAX: usize = 10_000;
/// Active copies for which there always is memory.
const ACTIVE_MIN: usize = 4096;

/// Holds copies for other hosts.
pub(crate) struct Holder {
    this: Weak<Self>,
    pub(crate) inner: Arc<Inner>,
    /// Delivers the messages of lost hosts.
    pub(crate) queue: QueueManager,
    /// One takeover at a time, so that each message is scheduled once.
    pub(crate) taking_over: tokio::sync::Mutex<()>,
    /// One write of the list of takeovers at a time.
    pub(crate) recording: tokio::sync::Mutex<()>,
    /// Takeovers in a row in which another host has not answered.
    pub(crate) failed_takeovers: AtomicU32,
    /// Messages of a lost host that could not be read yet.
    pub(crate) unread: Mutex<Vec<EntryId>>,
    /// Possible duplicates that are not scheduled yet.
    pub(crate) postponed: Mutex<Vec<Postponed>>,
    /// Complete texts of messages that have not been stored yet.
    pub(crate) texts: Mutex<HashMap<(HostId, EntryId), Text>>,
    pub(crate) text_arrived: Notify,
}

/// A text, with its size.
pub(crate) struct Text {
    pub(crate) draft: Draft,
    pub(crate) bytes: u64,
    pub(crate) at: Instant,
}

impl PeerHandler for Holder {
    fn answer<'a>(&'a self, from: HostId, body: Vec<u8>, tail: PeerTail) -> BoxFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let reply = match self.this.upgrade() {
                Some(this) => this.reply(from, &body, Texts::new(tail)).await,
                None => Err("the node stops".to_owned()),
            };
            let reply = reply.unwrap_or_else(|why| {
                METRICS.message_copies_total.with_label_values(&["refused"]).inc();
                CallAnswer::Refused { why }
            });
            reply.encode()
        })
    }
}

/// Do work that must not end when its caller gives up: messages would not be scheduled.
async fn complete(
    work: impl Future<Output = Result<CallAnswer, String>> + Send + 'static,
) -> Result<CallAnswer, String> {
    tokio::spawn(work).await.map_err(|error| error.to_string())?
}

impl Holder {
    pub(crate) fn new(inner: Arc<Inner>, queue: QueueManager) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            inner,
            queue,
            taking_over: tokio::sync::Mutex::default(),
            recording: tokio::sync::Mutex::default(),
            failed_takeovers: AtomicU32::new(0),
            unread: Mutex::default(),
            postponed: Mutex::default(),
            texts: Mutex::default(),
            text_arrived: Notify::new(),
        })
    }

    pub(crate) fn spool(&self) -> &Spool {
        &self.inner.spool
    }

    pub(crate) async fn reply(
        self: Arc<Self>,
        owner: HostId,
        body: &[u8],
        texts: Texts,
    ) -> Result<CallAnswer, String> {
        let (call, inner) = (serde_json::from_slice(body), Arc::clone(&self.inner));
        match call.map_err(|error| format!("the call is invalid: {error}"))? {
            Call::Store { messages } => self.store(owner, messages, texts).await,
            Call::Text { id } => self.keep_text(owner, id, texts).await.map(|()| CallAnswer::Done),
            Call::Test => self.test(owner, texts).await,
            Call::Update { mut messages } => {
                messages.retain(|message| self.is_copy_of(owner, message.id));
                messages.into_iter().for_each(|message| self.update(owner, message));
                Ok(CallAnswer::Done)
            }
            Call::Active { ids } => self.activate(owner, ids),
            Call::Release { ids, ended, results } => {
                if let (Some(trace), Some(results)) = (&inner.trace, results) {
                    trace.witness(owner, results);
                }
                self.release_all(owner, ids, ended).await
            }
            Call::Operated { held, released, ended } => {
                self.operated(owner, [held, released, ended]).await
            }
            Call::Crashed { counts } => {
                counts.into_iter().for_each(|(id, count)| self.queue.crashes().merge(id, count));
                Ok(CallAnswer::Done)
            }
            Call::Deliver { ids, is_possible } => {
                complete(self.rescue(owner, ids, is_possible)).await
            }
            Call::Assign { to, ids } => {
                self.assign(owner, to, ids);
                self.spool()
                    .flush()
                    .await
                    .map(|()| CallAnswer::Done)
                    .map_err(|error| error.to_string())
            }
            Call::HandOver { messages, is_due } => {
                complete(async move { self.accept(owner, messages, is_due).await }).await
            }
            Call::List { after } => self.list(owner, after).await,
            Call::TakeOver { host, epoch, is_owner } => {
                let work = async move { self.take_over_for((host, epoch), is_owner).await };
                complete(async { work.await.map(|()| CallAnswer::Done) }).await
            }
            Call::Find { owner: of, ids } => Ok(find::answer(&inner, owner, of, ids).await),
            Call::HasEnded { period_us } => {
                let search =
                    move || CallAnswer::Answer { yes: inner.ended.has_any(owner, &period_us) };
                spawn_blocking(search).await.map_err(|error| error.to_string())
            }
            Call::Status => Ok(CallAnswer::Status(inner.status())),
            Call::Exposure => Ok(CallAnswer::Count { messages: status::exposure(&inner).await }),
            Call::Reach { host } => Ok(CallAnswer::Answer { yes: inner.reaches(host).await }),
        }
    }

    async fn test(&self, owner: HostId, texts: Texts) -> Result<CallAnswer, String> {
        texts.skip().await;
        self.check_ready(owner)?;
        self.spool().test_disk().await.map(|()| CallAnswer::Done).map_err(|error| error.to_string())
    }

    /// The messages of `owner` of which this host has a copy, in order.
    pub(crate) fn copies_of(&self, owner: HostId) -> Vec<EntryId> {
        let copies = self.spool().with_hold(|hold| hold.owner() == Some(owner));
        copies.into_iter().map(|(id, _)| id).collect()
    }

    pub(crate) fn is_copy_of(&self, owner: HostId, id: EntryId) -> bool {
        self.spool().hold_of(id).and_then(Hold::owner) == Some(owner)
    }

    async fn list(&self, owner: HostId, after: Option<EntryId>) -> Result<CallAnswer, String> {
        if after.is_none() {
            // Copies may be changing their owner. The list is valid on a full disk, too.
            let _ = self.spool().flush().await;
        }
        let copies = self.spool().with_hold(|hold| hold.owner() == Some(owner)).into_iter();
        let listed = |(id, hold)| Listed {
            id,
            activity: self.inner.activity.lock().get(&id).copied().unwrap_or(Activity::AtRest),
            open: self.spool().open_recipients(id),
            is_outgoing: matches!(hold, Hold::Outgoing { .. }),
        };
        let page = copies.filter(|(id, _)| Some(*id) > after).take(LISTED_MAX).map(listed);
        Ok(CallAnswer::Listed { copies: page.filter(|copy| copy.open > 0).collect() })
    }

    fn activate(&self, owner: HostId, ids: Vec<EntryId>) -> Result<CallAnswer, String> {
        // The owner may not know yet that its messages were taken over.
        self.check_not_lost(owner)?;
        let (ids, missing): (Vec<_>, Vec<_>) =
            ids.into_iter().partition(|id| self.is_copy_of(owner, *id));
        self.inner.activity.lock().extend(ids.into_iter().map(|id| (id, Activity::Active)));
        Ok(CallAnswer::Missing { missing, queued: 0 })
    }

    pub(crate) fn update(&self, owner: HostId, message: Waiting) {
        let Waiting { id, held, states } = message;
        self.spool().update_copy(id, Some(owner), &states, Hold::Copy { owner, held });
        self.settle(id);
        METRICS.message_copies_total.with_label_values(&["updated"]).inc();
    }

    async fn release_all(
        &self,
        owner: HostId,
        surplus: Vec<EntryId>,
        ended: Vec<EntryId>,
    ) -> Result<CallAnswer, String> {
        // A copy that its owner does not want any more may still be on its way to the disk.
        if !surplus.iter().all(|id| self.is_copy_of(owner, *id)) {
            self.spool().flush().await.map_err(|error| error.to_string())?;
        }
        surplus.into_iter().for_each(|id| self.release(owner, id));
        self.release_ended(owner, ended);
        Ok(CallAnswer::Done)
    }

    /// Record the ends of messages, and delete their copies.
    pub(crate) fn release_ended(&self, owner: HostId, ids: Vec<EntryId>) {
        self.inner.ended.add(|| ids).into_iter().for_each(|id| self.release(owner, id));
    }

    fn release(&self, owner: HostId, id: EntryId) {
        if self.is_copy_of(owner, id) {
            self.spool().release_copy(id, owner);
            self.settle(id);
            METRICS.message_copies_total.with_label_values(&["released"]).inc();
        }
    }

    /// Deliver messages that their owner has lost.
    async fn rescue(
        self: Arc<Self>,
        owner: HostId,
        ids: Vec<EntryId>,
        is_possible: bool,
    ) -> Result<CallAnswer, String> {
        let _turn = self.taking_over.lock().await;
        self.check_not_lost(self.inner.node)?; // others would not find the messages here
        self.deliver(owner, ids.into_iter().map(|id| (id, is_possible)).collect()).await;
        Ok(CallAnswer::Done)
    }

    /// Hold copies of `former` for another owner.
    pub(crate) fn assign(&self, former: HostId, owner: HostId, ids: Vec<EntryId>) {
        for id in ids {
            if let Some(hold) = self.spool().hold_of(id).filter(|hold| hold.owner() == Some(former))
            {
                self.inner.activity.lock().insert(id, Activity::Unreported);
                let hold = Hold::Copy { owner, held: hold.is_held() };
                self.spool().update_copy(id, Some(former), &[], hold);
            }
        }
        self.inner.note_new_owner();
    }

    /// The owner of a copy is not delivering it. Returns whether it may have been.
    pub(crate) fn settle(&self, id: EntryId) -> bool {
        let mut activity = self.inner.activity.lock();
        let was_active = activity.remove(&id).is_some();
        // Most copies wait for days, so only the active ones should use memory.
        let wanted = ACTIVE_MIN.max(2 * activity.len());
        if activity.capacity() > 2 * wanted {
            activity.shrink_to(wanted);
        }
        was_active
    }

    pub(crate) fn check_not_lost(&self, host: HostId) -> Result<(), String> {
        match self.inner.cluster.view().losses().epoch(host) {
            Some(_) => Err(format!("the fleet has declared {} lost", self.inner.name_of(host))),
            None => Ok(()),
        }
    }
}
