//! Copies a new message to another host before it is acknowledged.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::Envelope;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::timers;
use mxfleet_spool::{EntryId, Ownership, Queued, Replica, SpoolError, TextStream};
use mxfleet_state::settings::CopyRule;
use mxfleet_state::{HostId, State, settings};
use mxfleet_util::Since;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::copies::context::{Context, count};
use crate::copies::messages::Call;
use crate::copies::texts::BUFFERED_PIECES_MAX;
use crate::copies::tracker::{ActiveMessage, UnparkStage};

/// The most large messages that are streamed to their holders while they arrive. Further messages
/// are sent when they are complete.
const STREAMS_MAX: usize = 16;
/// How long an SMTP client or server waits for a copy. That is enough for 60 MB on the slowest
/// supported path. RFC 5321 section 4.5.3.2 gives ten minutes, but some clients give up earlier.
pub(crate) const WAIT_MAX: Duration = Duration::from_mins(2);

/// Copies new messages before they are acknowledged.
pub(crate) struct Replicator {
    cx: Arc<Context>,
    /// Limits the messages that are streamed to their holders while they arrive, because Raft
    /// shares the connection.
    streams: Arc<Semaphore>,
}

impl Replicator {
    pub(crate) fn new(cx: Arc<Context>) -> Self {
        Self { cx, streams: Arc::new(Semaphore::new(STREAMS_MAX)) }
    }

    /// Returns the holder of the kept original of a requeued message, if there is one and it works.
    /// If this host is lost during the requeue, only a host with both can complete it.
    fn holder_of_original(&self, envelope: &Envelope) -> Vec<HostId> {
        let (cx, spool) = (&self.cx, &self.cx.spool);
        let original = envelope.requeued_from.as_ref().and_then(|it| it.0.parse().ok());
        let holder = original.and_then(|id| spool.ownership_of(spool.resolve(id))?.holder());
        Vec::from_iter(holder.filter(|host| !cx.track(|it| it.peer(*host).is_last_resort())))
    }
}

impl Replica for Replicator {
    fn stream(&self, id: EntryId) -> Option<TextStream> {
        let cx = &self.cx;
        if cx.cluster.view().settings().get(settings::spool::COPIES) == CopyRule::Off {
            return None;
        }
        let turn = Arc::clone(&self.streams).try_acquire_owned().ok()?;
        let to = cx.choose_holder(&[], &[])?;
        let (pieces, tail) = mpsc::channel(BUFFERED_PIECES_MAX);
        let (cluster, call) = (cx.cluster.clone(), Call::Text(id));
        let call = AbortOnDropHandle::new(tokio::spawn(async move {
            let _turn = turn;
            call.send(&cluster, to, Some(tail), timers::STALL_TIMEOUT)
                .await
                .map_err(std::io::Error::other)
        }));
        Some(TextStream { to, pieces, sent_bytes: 0, call })
    }

    fn holder_for(&self, envelope: &Envelope, text: Option<&TextStream>) -> Option<HostId> {
        match copy_rule_for(&self.cx.cluster.view(), envelope) {
            CopyRule::Off => None,
            CopyRule::Prefer | CopyRule::Require => {
                // A host that has received the stream has most of the text already.
                let streamed = text.map(|text| text.to);
                streamed.or_else(|| self.cx.choose_holder(&self.holder_of_original(envelope), &[]))
            }
        }
    }

    fn copies_kept(&self) -> Option<Since<19>> {
        self.cx.cluster.view().hosts().since(()).ok()
    }

    fn copy_later(&self, id: EntryId) {
        self.cx.track(|tracker| tracker.quarantined.insert(id));
        self.cx.wake.work.notify_waiters();
    }

    fn copy<'a>(
        &'a self,
        queued: &'a Queued,
        ownership: Ownership,
        text: Option<TextStream>,
    ) -> BoxFuture<'a, Result<(), SpoolError>> {
        Box::pin(async move {
            let (cx, id, now) = (&self.cx, queued.id, Instant::now());
            // A new message is stored unparked on both hosts, so its first delivery needs no
            // further call.
            cx.track(|tracker| {
                tracker.active.insert(
                    id,
                    ActiveMessage { since: now, used: now, stage: UnparkStage::Confirmed },
                )
            });
            cx.wake.work.notify_waiters();
            let rule = copy_rule_for(&cx.cluster.view(), &queued.envelope);
            if rule == CopyRule::Off && ownership.holder().is_none() {
                return Ok(());
            }
            let mut copy = Box::pin(Arc::clone(cx).copy_new(queued, ownership, text));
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
            // Requeued mail has no client that could send it to another host.
            let has_client =
                !queued.envelope.is_generated() && queued.envelope.requeued_from.is_none();
            if rule == CopyRule::Require && has_client {
                count("failed", 1);
                return Err(SpoolError::NotCopied);
            }
            // The record names a holder without a copy. Clearing that lets the repair find the
            // message.
            if ownership.holder().is_some() {
                cx.spool.flush().await?; // then the index has the message
                cx.set_holder(id, None);
            }
            // In a fleet of one host, a missing copy is no failure, because there is nowhere to
            // store it.
            if self.cx.has_others() {
                cx.track(|tracker| tracker.uncopied.insert(id));
                count("failed", 1);
                METRICS.messages_without_copy.inc();
                METRICS.messages_accepted_without_copy_total.inc();
            }
            // The client gets its 250 now, and the slow copy goes on.
            if is_late {
                tokio::spawn(copy);
            }
            Ok(())
        })
    }
}

/// Returns the strictest copy rule among the domains of the recipients.
pub(super) fn copy_rule_for(state: &State, envelope: &Envelope) -> CopyRule {
    let default = state.settings().get(settings::spool::COPIES);
    let domains = envelope.recipients.iter().map(|recipient| recipient.domain_or_wildcard());
    let own = domains.map(|domain| state.domains().get(domain).and_then(|row| row.options.copies));
    own.map(|own| own.unwrap_or(default)).max().unwrap_or(default)
}
