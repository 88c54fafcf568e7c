//! The owner sends the text of a message to another host, and names that host as the holder.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_cluster::timers;
use mxfleet_spool::{EntryId, Message, Ownership, Queued, TextStream};
use mxfleet_state::HostId;
use mxfleet_state::settings::CopyRule;
use tokio::time::timeout;

use super::bulk;
use super::replicate::copy_rule_for;
use super::report::OutboxBatch;
use crate::copies::batch::{BATCH_BYTES_MAX, CopyText, NotStored};
use crate::copies::context::{Context, count};
use crate::copies::peer::Lane;
use crate::copies::placement;
use crate::copies::texts::SentMessage;

/// The number of hosts that are tried for one copy even if they seem to fail. Each may cost a
/// timeout.
const TRIES: usize = 2;
/// How often a long transfer checks whether its message is still queued.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The most ended messages that are reported together with one copy. Further ones get a call of
/// their own.
const ENDS_MAX: usize = 4;
/// A holder is slow if a copy takes this much longer than sending its text on the slowest
/// supported path.
const SLOW_AFTER: Duration = timers::round_trips(8);
/// The speed of the slowest supported path, 5 Mbit/s.
const BYTES_PER_MS_MIN: u64 = 625;

impl Context {
    /// Copies a new message to another host, trying first the holder that its record names. Returns
    /// whether a host has the copy.
    pub(super) fn copy_new(
        self: Arc<Self>,
        queued: &Queued,
        ownership: Ownership,
        mut stream: Option<TextStream>,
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
                // The first choice has failed, and the client still waits, so other hosts are
                // tried.
                let holder = self.place_copy(&message, &[], tried, source).await?;
                self.spool.flush().await.ok()?; // then the index has the message
                Some(holder)
            };
            let Some(holder) = self.while_queued(message.id, copy).await else { return false };
            self.set_holder(message.id, Some(holder));
            true
        }
    }

    /// Moves the copy of a message to where it belongs, unless it needs none. A holder that does not
    /// confirm its record is replaced. Returns `false` if no host could take the copy.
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
            // The message got another holder while this task waited for its lock.
            if message.ownership.holder() != before {
                return Some(());
            }
            if rule == CopyRule::Off
                && before.is_none_or(|host| !self.usable_holders().contains(&host))
            {
                self.track(|tracker| (tracker.exempt.insert(id), tracker.uncopied.remove(&id)));
                return Some(());
            }
            // A host that has the text already needs only the new record.
            let (with_text, failing) = self.track(|tracker| {
                let is_failing = |host: &HostId| tracker.peer(*host).is_failing(Lane::Changes);
                let (failing, mut with_text): (Vec<_>, Vec<_>) =
                    before.into_iter().partition(is_failing);
                with_text.extend(tracker.surplus_holders(id));
                (with_text, failing)
            });
            let source = || Some(CopyText::Spool(Arc::clone(&message)));
            let holder = self.place_copy(&(&*message).into(), &with_text, failing, source).await?;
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

    /// Returns the host on which the copy of a message belongs, apart from those in `tried`. The text
    /// is sent there unless the host is in `with_text`.
    async fn place_copy(
        &self,
        message: &SentMessage,
        with_text: &[HostId],
        mut tried: Vec<HostId>,
        mut source: impl FnMut() -> Option<CopyText>,
    ) -> Option<HostId> {
        loop {
            let holder = self.choose_holder(with_text, &tried)?;
            if with_text.contains(&holder) {
                return Some(holder);
            }
            // Hosts that are likely to fail are tried only `TRIES` times, because each costs a
            // timeout.
            if tried.len() >= TRIES && self.track(|it| it.peer(holder).is_last_resort()) {
                return None;
            }
            if self.copy_to(holder, message.clone(), source()?).await.is_ok() {
                return Some(holder);
            }
            tried.push(holder);
        }
    }

    /// Stores a copy on `holder`. If that host fails or is slow, it is tried last for a while.
    pub(super) async fn copy_to(
        &self,
        holder: HostId,
        message: SentMessage,
        source: CopyText,
    ) -> Result<(), NotStored> {
        let (id, is_small) = (message.id, message.bytes <= BATCH_BYTES_MAX);
        let slow_at =
            Instant::now() + SLOW_AFTER + Duration::from_millis(message.bytes / BYTES_PER_MS_MIN);
        let is_named = message.ownership.holder() == Some(holder);
        // Even a call that fails may store the copy, so the host must be notified when the message
        // ends.
        self.track(|tracker| tracker.note_copy(holder, id, Some(message.ownership)));
        // The ends of earlier messages travel with a small copy, which saves them a call.
        let mut ends =
            OutboxBatch::take(self, holder, Lane::Ends, if is_small { ENDS_MAX } else { 0 });
        let stored = self.batcher.store_at(holder, message, ends.ends(), source).await;
        ends.is_confirmed = stored.is_ok();
        // The record that was sent names another holder, so a comparison must bring this host the
        // later one.
        if !is_named {
            self.track(|tracker| tracker.peer(holder).outbox(Lane::Comparisons).add(id));
        }
        let set_failure =
            |at| self.track(|it| std::mem::replace(&mut it.peer(holder).failed_at, at));
        match &stored {
            Ok(()) => {
                let now = Instant::now();
                let is_slow = now > slow_at;
                if set_failure(is_slow.then_some(now)).is_none() && is_slow {
                    let host = self.name_of(holder);
                    tracing::warn!("host {host} was slow to store a copy, and is tried last");
                }
                count("stored", 1);
                count("same_zone", self.same_zone_hosts().contains(&holder).into());
            }
            // Only the first failure in a row is a warning.
            Err(NotStored::Host(why)) if set_failure(Some(Instant::now())).is_none() => {
                let host = self.name_of(holder);
                tracing::warn!("host {host} did not store a copy, and is tried last: {why}");
            }
            Err(why) => tracing::debug!(%id, holder, "cannot copy: {why}"),
        }
        stored
    }

    /// Returns the result of [`placement::choose_holder`] for the hosts that are not in `tried`.
    pub(crate) fn choose_holder(&self, with_text: &[HostId], tried: &[HostId]) -> Option<HostId> {
        let mut hosts = self.candidates();
        hosts.retain(|host| !tried.contains(&host.id));
        self.track(|tracker| placement::choose_holder(&hosts, &tracker.peers, with_text))
    }

    /// Returns the possible holders in this host's failure zone, if the fleet has another zone.
    pub(super) fn same_zone_hosts(&self) -> Vec<HostId> {
        self.candidates().iter().filter(|host| host.is_in_same_zone).map(|host| host.id).collect()
    }
}
