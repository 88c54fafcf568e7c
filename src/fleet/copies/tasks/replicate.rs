//! The owner copies a message to another host.

use std::sync::Arc;
use std::time::Instant;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::Envelope;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::State;
use mxfleet_cluster::settings::{self, CopyRule};
use mxfleet_cluster::{HostId, spawn_blocking};
use mxfleet_spool::{EntryId, Queued, Replica, SpoolError, TextStream};
use tokio::sync::mpsc;

use super::batch::{NotStored, Source, timeout_of};
use super::probe::{Fault, SLOW};
use crate::copies::Inner;
use crate::copies::messages::Call;
use crate::messages::{PIECES, SentMessage};

/// Hosts that are tried for one message.
const TRIES: usize = 2;

/// Copies new messages before they are acknowledged.
pub(crate) struct Replicator(pub(crate) Arc<Inner>);

impl Replica for Replicator {
    fn stream(&self, id: EntryId) -> Option<TextStream> {
        let inner = &self.0;
        if inner.rule() == CopyRule::Off {
            return None;
        }
        let turn = Arc::clone(&inner.streams).try_acquire_owned().ok()?;
        let to = inner.choose_holder(&[], CopyRule::Prefer)?;
        let (pieces, tail) = mpsc::channel(PIECES);
        let (cluster, call) = (inner.cluster.clone(), Call::Text { id });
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
            let rule = rule_for(&self.0.cluster.view(), &queued.envelope);
            if rule == CopyRule::Off {
                return Ok(());
            }
            if self.0.copy_new(queued, text, rule).await {
                return Ok(());
            }
            // Alerts and notifications of this relay must leave when no other host answers.
            if rule == CopyRule::Require && !queued.envelope.is_generated() {
                return Err(SpoolError::NotCopied);
            }
            // A fleet of one host has nowhere to copy them.
            if self.0.has_others() {
                self.0.ledger.lock().uncopied().insert(queued.id);
                METRICS.messages_without_copy.inc();
                METRICS.messages_accepted_without_copy_total.inc();
            }
            Ok(())
        })
    }
}

/// The strictest rule of the recipients' domains.
pub(crate) fn rule_for(state: &State, envelope: &Envelope) -> CopyRule {
    let default = state.settings().get(settings::spool::COPIES);
    let domains = envelope.recipients.iter().map(|recipient| recipient.row());
    let own = domains.map(|domain| state.domains().get(domain).and_then(|row| row.options.copies));
    own.map(|own| own.unwrap_or(default)).max().unwrap_or(default)
}

impl Inner {
    /// Copy a message that was just stored. Returns whether another host has it.
    async fn copy_new(
        self: &Arc<Self>,
        queued: &Queued,
        text: Option<TextStream>,
        rule: CopyRule,
    ) -> bool {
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
    pub(crate) async fn copy_stored(self: &Arc<Self>, id: EntryId) -> bool {
        let spool = self.spool.clone();
        match spawn_blocking(move || spool.load(id)).await {
            Ok(Ok(Some(message))) if message.hold.is_ours() => {
                let rule = rule_for(&self.cluster.view(), &message.envelope);
                if rule == CopyRule::Off {
                    self.ledger.lock().exempt(id);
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
        self: &Arc<Self>,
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
        self: &Arc<Self>,
        holder: HostId,
        message: SentMessage,
        source: Source,
    ) -> Result<(), NotStored> {
        let (id, start) = (message.id, Instant::now());
        let limit = SLOW + timeout_of(message.bytes).saturating_sub(timeout_of(0));
        let mut copy = Unconfirmed { inner: self, holder, id: Some(id) };
        let is_active = {
            let (sending, envelope) = (self.sending.lock(), &message.envelope);
            let mut recipients = envelope.recipients.iter();
            !message.held && recipients.any(|to| sending.works(&envelope.destination(to)))
        };
        let stored = self.store_at(holder, message, !is_active, source).await;
        match &stored {
            Ok(()) => {
                copy.id = None;
                if start.elapsed() > limit {
                    self.avoid(holder, Fault::Slow, "it is slow");
                }
                self.ledger.lock().add(holder, id, is_active.then(Instant::now));
                self.copied.notify_one();
                METRICS.message_copies_total.with_label_values(&["stored"]).inc();
            }
            Err(NotStored::Host(why)) => self.avoid(holder, Fault::Failed, why),
            Err(NotStored::Message(why)) => tracing::debug!(%id, holder, "cannot copy: {why}"),
        }
        stored
    }

    /// Whether there is another host in service.
    pub(crate) fn has_others(&self) -> bool {
        let state = self.cluster.view();
        state.hosts().iter().any(|host| host.id != self.node && host.is_in_service())
    }
}

/// Releases a copy if the call fails or is cancelled. The holder may have stored it nevertheless.
struct Unconfirmed<'a> {
    inner: &'a Inner,
    holder: HostId,
    id: Option<EntryId>,
}

impl Drop for Unconfirmed<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.inner.ledger.lock().release_unconfirmed(self.holder, id);
            self.inner.list_again(self.holder);
        }
    }
}
