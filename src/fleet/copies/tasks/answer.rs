//! The holder answers the calls of the owners of its copies.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{HostId, PeerHandler, PeerTail, spawn_blocking};
use mxfleet_spool::{EntryId, Hold};

use super::{Responder, find, status};
use crate::copies::holder::Holder;
use crate::copies::messages::{Call, CallAnswer, Listed, Waiting};
use crate::messages::Texts;

/// Messages in one answer.
const LISTED_MAX: usize = 10_000;

impl PeerHandler for Responder {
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

impl Responder {
    pub(crate) async fn reply(
        self: Arc<Self>,
        owner: HostId,
        body: &[u8],
        texts: Texts,
    ) -> Result<CallAnswer, String> {
        let (call, cx) = (serde_json::from_slice(body), Arc::clone(&self.cx));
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
                if let Some(results) = results {
                    cx.trace.witness(owner, results);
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
                cx.flush().await.map(|()| CallAnswer::Done)
            }
            Call::HandOver { messages, is_due } => {
                complete(async move { self.accept(owner, messages, is_due).await }).await
            }
            Call::List { after } => self.list(owner, after).await,
            Call::TakeOver { host, epoch, is_owner } => {
                let work = async move { self.take_over_for((host, epoch), is_owner).await };
                complete(async { work.await.map(|()| CallAnswer::Done) }).await
            }
            Call::Find { owner: of, ids } => Ok(find::answer(&cx, owner, of, ids).await),
            Call::HasEnded { period_us } => {
                let search =
                    move || CallAnswer::Answer { yes: cx.tombstones.has_any(owner, &period_us) };
                spawn_blocking(search).await.map_err(|error| error.to_string())
            }
            Call::Status => Ok(CallAnswer::Status(cx.status())),
            Call::Exposure => Ok(CallAnswer::Count { messages: status::exposure(&cx).await }),
            Call::Reach { host } => Ok(CallAnswer::Answer { yes: cx.reaches(host).await }),
        }
    }

    async fn test(&self, owner: HostId, texts: Texts) -> Result<CallAnswer, String> {
        texts.skip().await;
        self.check_ready(owner)?;
        self.cx
            .spool
            .test_disk()
            .await
            .map(|()| CallAnswer::Done)
            .map_err(|error| error.to_string())
    }

    /// The messages of `owner` of which this host has a copy, in order.
    pub(crate) fn copies_of(&self, owner: HostId) -> Vec<EntryId> {
        self.cx.entries(|hold| hold.owner() == Some(owner))
    }

    pub(crate) fn is_copy_of(&self, owner: HostId, id: EntryId) -> bool {
        self.cx.spool.hold_of(id).and_then(Hold::owner) == Some(owner)
    }

    async fn list(&self, owner: HostId, after: Option<EntryId>) -> Result<CallAnswer, String> {
        if after.is_none() {
            // Copies may be changing their owner. The list is valid on a full disk, too.
            let _ = self.cx.spool.flush().await;
        }
        let copies = self.cx.spool.with_hold(|hold| hold.owner() == Some(owner)).into_iter();
        let listed = |(id, hold)| Listed {
            id,
            activity: self.cx.holder(|holder| holder.activity(id)),
            open: self.cx.spool.open_recipients(id),
            is_outgoing: matches!(hold, Hold::Outgoing { .. }),
        };
        let page = copies.filter(|(id, _)| Some(*id) > after).take(LISTED_MAX).map(listed);
        Ok(CallAnswer::Listed { copies: page.filter(|copy| copy.open > 0).collect() })
    }

    fn activate(&self, owner: HostId, ids: Vec<EntryId>) -> Result<CallAnswer, String> {
        // The owner may not know yet that its messages were taken over.
        self.check_not_lost(owner)?;
        let missing = self.cx.holder(|holder| holder.intents(ids, |id| self.is_copy_of(owner, id)));
        Ok(CallAnswer::Missing { missing, queued: 0 })
    }

    pub(crate) fn update(&self, owner: HostId, message: Waiting) {
        let Waiting { id, held, states } = message;
        self.cx.spool.update_copy(id, Some(owner), &states, Hold::Copy { owner, held });
        self.cx.holder(|holder| holder.settle(id));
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
            self.cx.flush().await?;
        }
        surplus.into_iter().for_each(|id| self.release(owner, id));
        self.release_ended(owner, ended);
        Ok(CallAnswer::Done)
    }

    /// Add the tombstones of messages, and delete their copies.
    pub(crate) fn release_ended(&self, owner: HostId, ids: Vec<EntryId>) {
        self.cx.tombstones.add(|| ids).into_iter().for_each(|id| self.release(owner, id));
    }

    fn release(&self, owner: HostId, id: EntryId) {
        if self.is_copy_of(owner, id) {
            self.cx.spool.release_copy(id, owner);
            self.cx.holder(|holder| holder.settle(id));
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
        let _turn = self.turn.lock().await;
        self.check_not_lost(self.cx.node)?; // others would not find the messages here
        let (unmarked, marked) = if is_possible { (Vec::new(), ids) } else { (ids, Vec::new()) };
        self.deliver(owner, unmarked, marked).await;
        Ok(CallAnswer::Done)
    }

    /// Hold copies of `former` for another owner.
    pub(crate) fn assign(&self, former: HostId, owner: HostId, ids: Vec<EntryId>) {
        for id in ids {
            if let Some(hold) =
                self.cx.spool.hold_of(id).filter(|hold| hold.owner() == Some(former))
            {
                self.cx.holder(|holder| holder.reassigned(id));
                let hold = Hold::Copy { owner, held: hold.is_held() };
                self.cx.spool.update_copy(id, Some(former), &[], hold);
            }
        }
        self.cx.holder(Holder::request_listing);
    }

    pub(crate) fn check_not_lost(&self, host: HostId) -> Result<(), String> {
        match self.cx.cluster.view().losses().epoch(host) {
            Some(_) => Err(format!("the fleet has declared {} lost", self.cx.name_of(host))),
            None => Ok(()),
        }
    }
}
