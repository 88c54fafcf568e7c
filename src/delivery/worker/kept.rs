//! Keeps mail that fails, and finds and erases kept mail.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use mxfleet_base::smtp::Envelope;
use mxfleet_base::system::clock::wall_time;
use mxfleet_spool::{EntryId, Message, ReadError, RecipientOutcome, Spool, StatusUpdate};
use mxfleet_state::{OwnerId, Person, settings};
use mxfleet_util::{UnixTime, spawn_blocking};
use parking_lot::Mutex;

use super::{Engine, OperateError, QueueManager};
use crate::kept::{Digest, KeptPage};
use crate::kept::{
    EXPIRED, EXPIRED_IN_OUTAGE, KeptFilter, KeptIndex, KeptRecipient, KeptSummary, has_outage,
};

/// The queue manager's state for kept mail, which can be requeued.
#[derive(Default)]
pub(super) struct KeptMailState {
    /// The index of kept mail, and the messages that could not be read for it yet. The disk is read
    /// under this lock, so only blocking threads may wait for it.
    index: Mutex<(KeptIndex, BTreeSet<EntryId>)>,
    /// The public IDs of the kept messages that are being changed right now.
    pub(super) busy: Mutex<BTreeSet<EntryId>>,
}

/// The exclusive right to change a kept message, so that two requests cannot both queue it.
pub(super) struct KeptMessageGuard<'a>(&'a KeptMailState, EntryId);

impl Drop for KeptMessageGuard<'_> {
    fn drop(&mut self) {
        self.0.busy.lock().remove(&self.1);
    }
}

impl QueueManager {
    /// Summarizes the kept mail that matches `filter`, with the rows after `page`.
    ///
    /// # Errors
    ///
    /// Returns [`OperateError::Stopping`] if the node is shutting down.
    pub async fn kept_summary(
        &self,
        filter: &KeptFilter,
        page: Option<KeptPage>,
    ) -> Result<KeptSummary, OperateError> {
        let (filter, state) = (filter.clone(), self.state());
        self.engine
            .with_kept_index(move |_, kept| {
                KeptSummary::of(&kept.select(&filter, &state), page.as_ref())
            })
            .await
    }

    /// Returns the mail that was kept for each customer in its period.
    ///
    /// # Errors
    ///
    /// Returns [`OperateError::Stopping`] if the node is shutting down.
    pub async fn kept_digests(
        &self,
        periods: BTreeMap<OwnerId, Range<UnixTime>>,
    ) -> Result<BTreeMap<OwnerId, Digest>, OperateError> {
        let state = self.state();
        self.engine
            .with_kept_index(move |_, kept| Digest::of_customers(kept.rows(), &periods, &state))
            .await
    }

    /// Returns the IDs of the kept messages that match `filter`, oldest first.
    ///
    /// # Errors
    ///
    /// Returns [`OperateError::Stopping`] if the node is shutting down.
    pub async fn kept_ids(&self, filter: &KeptFilter) -> Result<BTreeSet<EntryId>, OperateError> {
        let (filter, state) = (filter.clone(), self.state());
        let ids = move |_: &Engine, kept: &KeptIndex| {
            kept.select(&filter, &state).iter().map(|row| row.id).collect()
        };
        self.engine.with_kept_index(ids).await
    }

    /// Deletes the kept mail from and to a person, also among the copies, whose owner may be away.
    /// Returns the ID of this host's own message for each deleted recipient.
    ///
    /// # Errors
    ///
    /// Fails if a copy cannot be read, if the deletion cannot be synced to disk, and if the node is
    /// shutting down.
    pub async fn erase_kept(&self, person: Person) -> Result<Vec<EntryId>, OperateError> {
        self.spool().flush_kept().await?;
        let erase = self.engine.with_kept_index(move |engine, kept| {
            let spool = &engine.host.spool;
            let own = Vec::from_iter(kept.rows().filter(|row| row.concerns(&person)));
            own.iter().for_each(|row| spool.release_kept(row.id, row.index));
            erase_copies(spool, &person).map(|()| own.iter().map(|row| row.id).collect())
        });
        let erased = erase.await?;
        self.spool().flush().await?;
        Ok(erased?)
    }

    /// Reads a message of this host, whether it is queued or kept.
    ///
    /// # Errors
    /// Fails if this host does not own such a message, cannot read it, or is stopping.
    pub async fn read_queued_or_kept(&self, id: EntryId) -> Result<Message, OperateError> {
        let spool = self.spool().clone();
        let read = spawn_blocking(move || spool.load_any(spool.resolve(id))).await;
        let message = read.map_err(|_| OperateError::Stopping)??;
        message.filter(|message| message.hold.is_ours()).ok_or(OperateError::NotFound(id))
    }
}

/// Copies are in no index, because only an erasure needs their envelopes.
fn erase_copies(spool: &Spool, person: &Person) -> Result<(), ReadError> {
    let (mut result, is_kept) =
        (Ok(()), |it: &Option<RecipientOutcome>| it.is_some_and(RecipientOutcome::is_kept));
    for (id, _) in spool.select(|_, _| true).into_iter().filter(|(id, _)| !spool.owns(*id)) {
        if !spool.record_of(id).is_some_and(|record| record.outcomes().iter().any(is_kept)) {
            continue;
        }
        match spool.load_any(id) {
            Ok(Some(copy)) => {
                let rows = KeptRecipient::from_message(&copy, wall_time()).into_iter();
                let concerned = rows.filter(|row| row.concerns(person));
                concerned.for_each(|row| spool.release_kept(id, row.index));
            }
            Ok(None) | Err(ReadError::Corrupt(_)) => {}
            Err(error @ ReadError::Io { .. }) => result = Err(error),
        }
    }
    result
}

impl Engine {
    /// Records delivery results in the spool. Customers' mail that fails is marked as kept.
    pub(super) fn store_results(
        &self,
        id: EntryId,
        envelope: &Envelope,
        mut updates: Vec<StatusUpdate>,
    ) {
        let cluster = &self.host.cluster;
        for update in &mut updates {
            if let StatusUpdate::Final { recipient, outcome, dsn, .. } = update
                && matches!(outcome, RecipientOutcome::Failed | RecipientOutcome::Suppressed)
                && let Some(to) = envelope.recipients.get(*recipient as usize)
                && to.owner.is_some()
                && !envelope.is_generated()
                && let state = cluster.view()
                && !state.settings().get(settings::queue::KEEP_FAILED).is_zero()
            {
                let has_bounced = *outcome == RecipientOutcome::Failed || to.has_bounced;
                *outcome = if has_bounced {
                    RecipientOutcome::KeptAfterBounce
                } else {
                    RecipientOutcome::Kept
                };
                if *dsn == EXPIRED
                    && has_outage(&to.routed(&state), &state, cluster.clock(wall_time()).agreed())
                {
                    *dsn = EXPIRED_IN_OUTAGE;
                }
            }
        }
        self.host.spool.record(id, updates);
    }

    /// Locks a kept message. Keep the guard until the spool is flushed, because a release is
    /// visible only then.
    pub(super) fn lock_kept(&self, id: EntryId) -> Result<KeptMessageGuard<'_>, OperateError> {
        match self.kept.busy.lock().insert(id.public()) {
            true => Ok(KeptMessageGuard(&self.kept, id.public())),
            false => Err(OperateError::Running(id)),
        }
    }

    /// Returns whether this host certainly keeps no mail. That needs no blocking thread.
    pub(super) fn keeps_nothing(&self) -> bool {
        let index = self.kept.index.try_lock();
        index.is_some_and(|it| it.0.is_empty() && it.1.is_empty())
            && !self.host.spool.has_kept_changes()
    }

    /// Refreshes the index of kept mail and runs `work` on it, on a blocking thread.
    pub(super) async fn with_kept_index<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &KeptIndex) -> T + Send + 'static,
    ) -> Result<T, OperateError> {
        let engine = Arc::clone(self);
        let done = spawn_blocking(move || {
            let (index, unread) = &mut *engine.kept.index.lock();
            *unread = refresh(index, &engine.host.spool, unread);
            work(&engine, index)
        });
        done.await.map_err(|_| OperateError::Stopping)
    }
}

/// Reads the messages that have changed, and those that were `unread`. Returns those that cannot be
/// read now.
fn refresh(index: &mut KeptIndex, spool: &Spool, unread: &BTreeSet<EntryId>) -> BTreeSet<EntryId> {
    let mut failed = BTreeSet::new();
    for &id in spool.take_kept_changes().union(unread) {
        index.remove(id);
        match spool.load_any(id) {
            Ok(Some(message)) if message.hold.is_ours() => index.insert(&message, wall_time()),
            Ok(_) | Err(ReadError::Corrupt(_)) => {}
            Err(error @ ReadError::Io { .. }) => {
                if !unread.contains(&id) {
                    tracing::warn!(%error, "cannot read kept mail; trying again later");
                }
                failed.insert(id);
            }
        }
    }
    failed
}
