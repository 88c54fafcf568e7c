//! The owner copies a message to another host.

use std::sync::Arc;
use std::time::Instant;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::Envelope;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::settings::CopyRule;
use mxfleet_cluster::{HostId, State, settings, spawn_blocking};
use mxfleet_spool::{EntryId, Queued, Replica, SpoolError, TextStream};
use tokio::sync::{Semaphore, mpsc};

use super::probe::SLOW;
use crate::copies::batch::{NotStored, Source, timeout_of};
use crate::copies::context::Context;
use crate::copies::messages::Call;
use crate::copies::owner::placement::Fault;
use crate::messages::{PIECES, SentMessage};

/// Hosts that are tried for one message.
const TRIES: usize = 2;
/// Large messages that are sent while they arrive. Others are sent when they are complete.
const STREAMS_MAX: usize = 32;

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
        tokio::spawn(async move {
            if let Err(error) = call.send(&cluster, to, Some(tail)).await {
                tracing::debug!(%id, to, %error, "a message is copied when it is complete");
            }
            drop(turn);
        });
        Some(TextStream { to, pieces })
    }

    fn copy<'a>(
        &'a self,
        queued: &'a Queued,
        text: Option<TextStream>,
    ) -> BoxFuture<'a, Result<(), SpoolError>> {
        Box::pin(async move {
            let rule = rule_for(&self.cx.cluster.view(), &queued.envelope);
            if rule == CopyRule::Off || self.cx.copy_new(queued, text, rule).await {
                return Ok(());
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
    async fn copy_new(&self, queued: &Queued, text: Option<TextStream>, rule: CopyRule) -> bool {
        if let Some(TextStream { to, pieces }) = text {
            drop(pieces); // the text is complete
            if self.copy_to(to, queued.into(), Source::Sent).await.is_ok() {
                return true;
            }
        }
        match &queued.text {
            Some(text) => self.copy(queued.into(), rule, || Source::Memory(text.clone())).await,
            None => self.copy_stored(queued.id).await,
        }
    }

    /// Copy a message that is in the spool, if it needs a copy. Returns `false` if no host can
    /// store it.
    pub(crate) async fn copy_stored(&self, id: EntryId) -> bool {
        let spool = self.spool.clone();
        match spawn_blocking(move || spool.load(id)).await {
            Ok(Ok(Some(message))) if message.hold.is_ours() => {
                let rule = rule_for(&self.cluster.view(), &message.envelope);
                if rule == CopyRule::Off {
                    self.owner(|owner| owner.exempt(id));
                    return true;
                }
                let message = Arc::new(message);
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
        let limit = SLOW + timeout_of(message.bytes).saturating_sub(timeout_of(0));
        let envelope = &message.envelope;
        let mut destinations = envelope.recipients.iter().map(|to| envelope.destination(to));
        let is_active = !message.held
            && self.owner(|owner| destinations.any(|to| owner.destinations.works(&to)));
        let mut copy = Unconfirmed { cx: self, holder, id: Some(id), is_active };
        let stored = self.batcher.store_at(holder, message, !is_active, source).await;
        match &stored {
            Ok(()) => {
                copy.id = None;
                if start.elapsed() > limit {
                    self.avoid(holder, Fault::Slow, "it is slow");
                }
                self.owner(|owner| owner.copied(holder, id, is_active, Instant::now()));
                METRICS.message_copies_total.with_label_values(&["stored"]).inc();
            }
            Err(NotStored::Host(why)) => self.avoid(holder, Fault::Failed, why),
            Err(NotStored::Message(why)) => tracing::debug!(%id, holder, "cannot copy: {why}"),
        }
        stored
    }

    /// The best holder for a new copy, of those that were not `tried`.
    pub(crate) fn choose_holder(&self, tried: &[HostId], rule: CopyRule) -> Option<HostId> {
        let hosts = self.candidates();
        self.owner(|owner| owner.choose_holder(&hosts, tried, rule))
    }

    fn avoid(&self, holder: HostId, fault: Fault, why: &str) {
        if self.owner(|owner| owner.avoid(holder, fault, Instant::now())) {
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
