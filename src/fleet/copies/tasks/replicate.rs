//! The owner copies a message to another host.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::Envelope;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::settings::CopyRule;
use mxfleet_cluster::{HostId, State, settings, spawn_blocking, timers};
use mxfleet_spool::{EntryId, Queued, Replica, SpoolError, TextStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::probe::is_slow;
use crate::copies::batch::{BATCH_BYTES_MAX, NotStored, Source};
use crate::copies::context::Context;
use crate::copies::messages::Call;
use crate::messages::{PIECES, SentMessage};

/// Hosts that are tried for one message.
const TRIES: usize = 2;
/// Large messages that are sent while they arrive. Others are sent when they are complete.
const STREAMS_MAX: usize = 16;
/// How long an SMTP client or server waits for a copy. That is enough for 60 MB on the slowest
/// supported path. RFC 5321 section 4.5.3.2 gives ten minutes, but some clients give up earlier.
pub(crate) const WAIT_MAX: Duration = Duration::from_mins(2);
/// How often a long transfer checks whether its message is still queued.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// Copies new messages before they are acknowledged.
pub(crate) struct Replicator {
    cx: Arc<Context>,
    /// Limits the messages that are sent while they arrive. Raft shares the connection.
    streams: Arc<Semaphore>,
}

impl Replicator {
    pub(crate) fn new(cx: Arc<Context>) -> Self {
        Self { cx, streams: Arc::new(Semaphore::new(STREAMS_MAX)) }
    }
}

impl Replica for Replicator {
    fn stream(&self, id: EntryId) -> Option<TextStream> {
        let cx = &self.cx;
        if cx.cluster.view().settings().get(settings::spool::COPIES) == CopyRule::Off {
            return None;
        }
        let turn = Arc::clone(&self.streams).try_acquire_owned().ok()?;
        let to = cx.choose_holder(&[], CopyRule::Prefer)?;
        let (pieces, tail) = mpsc::channel(PIECES);
        let (cluster, call) = (cx.cluster.clone(), Call::Text { id });
        let call = AbortOnDropHandle::new(tokio::spawn(async move {
            let _turn = turn;
            call.send(&cluster, to, Some(tail), timers::STALL).await.map(drop)
        }));
        Some(TextStream { to, pieces, sent_bytes: 0, call })
    }

    fn copy<'a>(
        &'a self,
        queued: &'a Queued,
        text: Option<TextStream>,
    ) -> BoxFuture<'a, Result<(), SpoolError>> {
        Box::pin(async move {
            let rule = rule_for(&self.cx.cluster.view(), &queued.envelope);
            if rule == CopyRule::Off {
                return Ok(());
            }
            let mut copy = Box::pin(Arc::clone(&self.cx).copy_new(queued, text, rule));
            let is_late = match timeout(WAIT_MAX, &mut copy).await {
                Ok(true) => return Ok(()),
                result => result.is_err(),
            };
            if is_late {
                tracing::warn!(
                    id = %queued.id,
                    "a client cannot wait for the copy of its message: the path between the hosts \
                     is too slow for this much mail"
                );
            }
            // Alerts and notifications of this relay must leave when no other host answers.
            if rule == CopyRule::Require && !queued.envelope.is_generated() {
                return Err(SpoolError::NotCopied);
            }
            // A fleet of one host has nowhere to copy them.
            if self.cx.has_others() {
                self.cx.owner(|owner| owner.accepted_without_copy(queued.id));
                METRICS.messages_without_copy.inc();
                METRICS.messages_accepted_without_copy_total.inc();
            }
            if is_late {
                tokio::spawn(copy);
            }
            Ok(())
        })
    }
}

/// The strictest rule of the recipients' domains.
fn rule_for(state: &State, envelope: &Envelope) -> CopyRule {
    let default = state.settings().get(settings::spool::COPIES);
    let domains = envelope.recipients.iter().map(|recipient| recipient.row());
    let own = domains.map(|domain| state.domains().get(domain).and_then(|row| row.options.copies));
    own.map(|own| own.unwrap_or(default)).max().unwrap_or(default)
}

impl Context {
    /// Copy a message that was just stored. Returns whether another host has it.
    fn copy_new(
        self: Arc<Self>,
        queued: &Queued,
        stream: Option<TextStream>,
        rule: CopyRule,
    ) -> impl Future<Output = bool> + use<> {
        let (id, in_memory) = (queued.id, queued.text.clone().map(|text| (queued.into(), text)));
        async move {
            let copy = async {
                match in_memory {
                    Some((message, text)) => {
                        self.copy(message, rule, || Source::Memory(text.clone())).await
                    }
                    None => self.copy_from_spool(id, stream).await,
                }
            };
            self.while_queued(id, copy).await
        }
    }

    /// Copy a message that is in the spool, if it needs a copy. Returns `false` if no host can
    /// store it.
    pub(crate) async fn copy_stored(&self, id: EntryId) -> bool {
        self.while_queued(id, self.copy_from_spool(id, None)).await
    }

    /// Make one `copy` of a message at a time, and give it up if the message leaves the queue.
    async fn while_queued(&self, id: EntryId, copy: impl Future<Output = bool>) -> bool {
        let _copying = self.copying.lock(id).await;
        let mut copy = pin!(copy);
        loop {
            match timeout(CHECK_EVERY, &mut copy).await {
                Ok(is_copied) => return is_copied,
                Err(_) if self.spool.is_storing(id) || self.spool.owns(id) => {}
                Err(_) => return false,
            }
        }
    }

    async fn copy_from_spool(&self, id: EntryId, stream: Option<TextStream>) -> bool {
        let spool = self.spool.clone();
        match spawn_blocking(move || spool.load(id)).await {
            Ok(Ok(Some(message))) if message.hold.is_ours() => {
                let rule = rule_for(&self.cluster.view(), &message.envelope);
                if rule == CopyRule::Off {
                    self.owner(|owner| owner.exempt(id));
                    return true;
                }
                let message = Arc::new(message);
                if let Some(stream) = stream {
                    let (to, source) = (stream.to, Source::Stream(stream, Arc::clone(&message)));
                    if self.copy_to(to, (&*message).into(), source).await.is_ok() {
                        return true;
                    }
                }
                self.copy((&*message).into(), rule, || Source::Spool(Arc::clone(&message))).await
            }
            Ok(Ok(_)) => false, // it has left the queue
            Ok(Err(error)) => {
                tracing::warn!(%id, %error, "cannot read a message that should be copied");
                false
            }
            Err(_) => false, // the node stops
        }
    }

    async fn copy(
        &self,
        message: SentMessage,
        rule: CopyRule,
        source: impl Fn() -> Source,
    ) -> bool {
        let mut tried = Vec::new();
        while tried.len() < TRIES
            && let Some(holder) = self.choose_holder(&tried, rule)
        {
            tried.push(holder);
            if self.copy_to(holder, message.clone(), source()).await.is_ok() {
                return true;
            }
        }
        if !tried.is_empty() || self.has_others() {
            METRICS.message_copies_total.with_label_values(&["failed"]).inc();
        }
        false
    }

    /// Store a copy on a host.
    pub(crate) async fn copy_to(
        &self,
        holder: HostId,
        message: SentMessage,
        source: Source,
    ) -> Result<(), NotStored> {
        let (id, start) = (message.id, Instant::now());
        let is_small = message.bytes <= BATCH_BYTES_MAX;
        let envelope = &message.envelope;
        let mut destinations = envelope.recipients.iter().map(|to| envelope.destination(to));
        let is_active = !message.held
            && self.owner(|owner| destinations.any(|to| owner.destinations.works(&to)));
        let mut copy = Unconfirmed { cx: self, holder, id: Some(id), is_active };
        let stored = self.batcher.store_at(holder, message, !is_active, source).await;
        match &stored {
            Ok(()) => {
                copy.id = None;
                if is_small && is_slow(self, holder, start.elapsed()) {
                    self.owner(|owner| owner.doubt(holder));
                }
                self.owner(|owner| owner.copied(holder, id, is_active, Instant::now()));
                METRICS.message_copies_total.with_label_values(&["stored"]).inc();
            }
            Err(NotStored::Host(why)) => self.avoid(holder, why),
            Err(NotStored::Message(why)) => tracing::debug!(%id, holder, "cannot copy: {why}"),
        }
        stored
    }

    /// The best holder for a new copy, of those that were not `tried`.
    pub(crate) fn choose_holder(&self, tried: &[HostId], rule: CopyRule) -> Option<HostId> {
        let hosts = self.candidates();
        self.owner(|owner| owner.choose_holder(&hosts, tried, rule))
    }

    fn avoid(&self, holder: HostId, why: &str) {
        if self.owner(|owner| owner.avoid(holder, Instant::now())) {
            let host = self.name_of(holder);
            tracing::warn!(
                "host {host} did not store a copy of a message, and is avoided until it passes a \
                 test: {why}"
            );
        }
    }

    /// Whether there is another host in service.
    pub(crate) fn has_others(&self) -> bool {
        let state = self.cluster.view();
        state.hosts().iter().any(|host| host.id != self.node && host.is_in_service())
    }
}

/// Releases a copy if the call fails or is cancelled. The holder may have stored it nevertheless.
struct Unconfirmed<'a> {
    cx: &'a Context,
    holder: HostId,
    id: Option<EntryId>,
    is_active: bool,
}

impl Drop for Unconfirmed<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.cx.owner(|owner| owner.copy_unconfirmed(self.holder, id, self.is_active));
        }
    }
}
