//! The owner sends the text of a message to another host, and names that host as the holder.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_cluster::HostId;
use mxfleet_cluster::settings::CopyRule;
use mxfleet_spool::{EntryId, Message, Ownership, Queued, TextStream};
use tokio::time::timeout;

use super::bulk;
use super::probe::is_slow;
use super::replicate::copy_rule_for;
use super::report::OutboxBatch;
use crate::copies::batch::{BATCH_BYTES_MAX, CopyText, NotStored};
use crate::copies::context::{Context, count};
use crate::copies::peer::Lane;
use crate::copies::texts::SentMessage;

/// The number of hosts that are tried for one copy even if they seem to fail. Each may cost a
/// timeout.
const TRIES: usize = 2;
/// How often a long transfer checks whether its message is still queued.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The most ended messages that are reported together with one copy. Further ones get a call of
/// their own.
const ENDS_MAX: usize = 4;

impl Context {
    /// Copies a new message to another host, trying first the holder that its record names. Returns
    /// whether a host has the copy.
    pub(super) fn copy_new(
        self: Arc<Self>,
        queued: &Queued,
        ownership: Ownership,
        mut stream: Option<TextStream>,
        rule: CopyRule,
    ) -> impl Future<Output = bool> + use<> {
        let (message, text) = (SentMessage::new(queued, ownership), queued.text.clone());
        async move {
            let Some(first) = ownership.holder() else { return false };
            let copy = async {
                let stored = if text.is_none() { self.load(message.id).await } else { None };
                // The host that got the stream may be tried again, because a stream can fail merely
                // from a slow client.
                let tried = Vec::from_iter(stream.is_none().then_some(first));
                let mut source = || match (&text, stream.take()) {
                    (Some(text), _) => Some(CopyText::Memory(text.clone())),
                    (None, Some(stream)) => Some(CopyText::Stream(stream, stored.clone()?)),
                    (None, None) => stored.clone().map(CopyText::Spool),
                };
                if self.copy_to(first, message.clone(), source()?).await.is_ok() {
                    return Some(first);
                }
                let holder =
                    self.copy_to_any(&message, rule, TRIES - tried.len(), tried, source).await?;
                self.spool.flush().await.ok()?; // then the index has the message
                Some(holder)
            };
            let holder = self.while_queued(message.id, copy).await;
            holder.inspect(|holder| self.set_holder(message.id, Some(*holder))).is_some()
        }
    }

    /// Gives a message another holder, unless it needs no copy. Returns `false` if the copy is
    /// still missing.
    pub(crate) async fn replace_copy(&self, id: EntryId) -> bool {
        let Some(before) = self.spool.ownership_of(id).map(Ownership::holder) else { return false };
        // A host that may be lost must not replace a holder, because that holder may be taking the
        // message over.
        let is_permitted = || {
            self.track(|it| it.verified_ownership(&self.spool, id).is_some())
                && (before.is_none() || self.is_sole_owner())
        };
        let copy = async {
            let message = self.load(id).await.filter(|_| is_permitted())?;
            let rule = copy_rule_for(&self.cluster.view(), &message.envelope);
            if message.ownership.holder() != before {
                return Some(());
            } else if rule == CopyRule::Off
                && before.is_none_or(|host| !self.usable_holders().contains(&host))
            {
                self.track(|tracker| (tracker.exempt.insert(id), tracker.uncopied.remove(&id)));
                return Some(());
            }
            let (mut unfit, mut hosts) = (self.other_members(), self.usable_holders());
            hosts.retain(|host| {
                Some(*host) != before && !self.track(|it| it.peer(*host).is_silent())
            });
            unfit.retain(|host| !hosts.contains(host));
            let has_text = |host: &HostId| {
                self.track(|it| {
                    it.peer(*host).surplus.contains(&id) && !it.peer(*host).lacks_record(id)
                })
            };
            let source = || Some(CopyText::Spool(Arc::clone(&message)));
            let holder = match hosts.into_iter().find(has_text) {
                Some(holder) => holder,
                None => self.copy_to_any(&(&*message).into(), rule, TRIES, unfit, source).await?,
            };
            is_permitted().then(|| self.set_holder(id, Some(holder)))
        };
        self.while_queued(id, copy).await.is_some()
    }

    /// Writes `holder` into the record of a message, unless the message has another owner by now.
    pub(super) fn set_holder(&self, id: EntryId, holder: Option<HostId>) {
        self.track(|tracker| {
            tracker.uncopied.remove(&id);
            let is_change = |it: Ownership| it.owner() == self.node && it.holder() != holder;
            tracker.revise(&self.spool, id, |it| {
                if is_change(it) { it.with_holder(holder) } else { it }
            });
        });
    }

    /// Runs `copy` under the lock of the message, and abandons it if the message leaves the queue.
    async fn while_queued<T>(
        &self,
        id: EntryId,
        copy: impl Future<Output = Option<T>>,
    ) -> Option<T> {
        let _copying = self.copying.lock(id).await;
        let mut copy = pin!(copy);
        while self.spool.owns(id) {
            if let Ok(result) = timeout(CHECK_EVERY, &mut copy).await {
                return result;
            }
        }
        None
    }

    async fn load(&self, id: EntryId) -> Option<Arc<Message>> {
        bulk::read(self, &[id], |message| Some(Arc::new(message))).await.0.pop()
    }

    /// Copies a message to a host that is not in `tried`, and returns that host. After `tries`
    /// attempts, only hosts that seem to work are tried.
    async fn copy_to_any(
        &self,
        message: &SentMessage,
        rule: CopyRule,
        tries: usize,
        mut tried: Vec<HostId>,
        mut source: impl FnMut() -> Option<CopyText>,
    ) -> Option<HostId> {
        for count in 0.. {
            if count >= tries {
                let fails = |host| {
                    self.track(|it| it.peer(host).is_silent() || it.placement.fault(host).is_some())
                };
                tried.extend(self.other_members().into_iter().filter(|host| fails(*host)));
            }
            let holder = self.choose_holder(&tried, rule)?;
            if self.copy_to(holder, message.clone(), source()?).await.is_ok() {
                return Some(holder);
            }
            tried.push(holder);
        }
        None
    }

    /// Stores a copy on `holder`, and requests a test of that host if it is slow or fails.
    pub(super) async fn copy_to(
        &self,
        holder: HostId,
        message: SentMessage,
        source: CopyText,
    ) -> Result<(), NotStored> {
        let (id, start, is_small) = (message.id, Instant::now(), message.bytes <= BATCH_BYTES_MAX);
        let is_named = message.ownership.holder() == Some(holder);
        // Even a call that fails may store the copy, so the host must be notified when the message
        // ends.
        self.track(|tracker| tracker.note_copy(holder, id, Some(message.ownership)));
        let mut ends =
            OutboxBatch::take(self, holder, Lane::Ends, if is_small { ENDS_MAX } else { 0 });
        let stored = self.batcher.store_at(holder, message, ends.ends(), source).await;
        ends.is_confirmed = stored.is_ok();
        if !is_named {
            self.track(|tracker| tracker.peer(holder).outbox(Lane::Comparisons).add(id));
        }
        match &stored {
            Ok(()) => {
                if is_small && is_slow(self, holder, start.elapsed()) {
                    self.track(|tracker| tracker.placement.request_test(holder));
                    self.wake.probe.notify_one();
                }
                count("stored", 1);
            }
            Err(NotStored::Host(why))
                if self.track(|it| it.placement.avoid(holder, Instant::now())) =>
            {
                let host = self.name_of(holder);
                tracing::warn!(
                    "host {host} did not store a copy of a message, and is avoided until it passes \
                     a test: {why}"
                );
                self.wake.probe.notify_one();
            }
            Err(why) => tracing::debug!(%id, holder, "cannot copy: {why}"),
        }
        stored
    }

    /// Returns the best holder for a new copy among the hosts that are not in `tried`.
    pub(crate) fn choose_holder(&self, tried: &[HostId], rule: CopyRule) -> Option<HostId> {
        let hosts = self.candidates();
        self.track(|tracker| tracker.placement.choose_holder(&hosts, tried, rule))
    }
}
