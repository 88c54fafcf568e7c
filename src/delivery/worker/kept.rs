//! Keeps and indexes failed and quarantined mail, and releases it after `queue.keep_failed`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::smtp::Envelope;
use mxfleet_base::system::clock::wall_time;
use mxfleet_spool::{EntryId, Outcome, ReadError, Spool, StatusUpdate};
use mxfleet_state::{Person, settings};
use mxfleet_util::spawn_blocking;
use parking_lot::Mutex;

use super::{Engine, OperateError, QueueManager};
use crate::kept::{KeptFilter, KeptRecipient, KeptSummary, Usage, select_evictions};

/// Kept mail may overstay by `queue.keep_failed` divided by this number, seven minutes by default,
/// so that it is released in batches that share a sync.
const GRACE_DIVISOR: u32 = 1000;

/// The queue manager's state for kept mail, which can be requeued.
#[derive(Default)]
pub(super) struct KeptMailState {
    /// The index of kept mail. The disk is read under this lock, so only blocking threads may wait
    /// for it.
    index: Mutex<KeptIndex>,
    /// The kept messages that are being requeued or deleted right now.
    pub(super) busy: Mutex<BTreeSet<EntryId>>,
}

/// An in-memory index of the recipients of kept mail, derived entirely from the spool.
#[derive(Default)]
struct KeptIndex {
    messages: BTreeMap<EntryId, Vec<KeptRecipient>>,
    used: Usage,
    /// The messages that could not be read, and are tried again at the next refresh.
    unread: BTreeSet<EntryId>,
}

impl KeptIndex {
    fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.unread.is_empty()
    }

    /// Returns all rows, in order of queue ID.
    fn rows(&self) -> impl Iterator<Item = &KeptRecipient> + Clone {
        self.messages.values().flatten()
    }

    fn insert(&mut self, id: EntryId, rows: Vec<KeptRecipient>) {
        rows.iter().for_each(|row| self.used.count(row, u64::saturating_add));
        self.messages.extend((!rows.is_empty()).then_some((id, rows)));
    }

    fn remove(&mut self, id: EntryId) -> Vec<KeptRecipient> {
        let rows = self.messages.remove(&id).unwrap_or_default();
        rows.iter().for_each(|row| self.used.count(row, u64::saturating_sub));
        rows
    }

    fn refresh(&mut self, spool: &Spool) {
        let unread = std::mem::take(&mut self.unread);
        for &id in spool.take_kept_changes().union(&unread) {
            self.remove(id);
            match spool.load_any(id) {
                Ok(Some(message)) => {
                    self.insert(id, KeptRecipient::from_message(&message, wall_time()))
                }
                Ok(None) | Err(ReadError::Corrupt(_)) => {}
                Err(error @ ReadError::Io { .. }) => {
                    if !unread.contains(&id) {
                        tracing::warn!(%error, "cannot read kept mail; trying again later");
                    }
                    self.unread.insert(id);
                }
            }
        }
    }

    /// Stops keeping mail for the recipients that `choose` selects, and returns their number.
    fn release(&mut self, spool: &Spool, choose: impl FnOnce(&Self) -> Vec<&KeptRecipient>) -> u64 {
        let chosen: Vec<_> = choose(self).into_iter().map(|row| (row.id, row.index)).collect();
        for &(id, index) in &chosen {
            spool.release_kept(id, index);
            let mut rows = self.remove(id);
            rows.retain(|row| row.index != index);
            self.insert(id, rows);
        }
        chosen.len() as u64
    }
}

impl QueueManager {
    /// Summarizes the kept mail that matches `filter`.
    ///
    /// # Errors
    ///
    /// Returns [`OperateError::Stopping`] if the node is shutting down.
    pub async fn kept_summary(&self, filter: &KeptFilter) -> Result<KeptSummary, OperateError> {
        self.select_kept(filter, KeptSummary::of).await
    }

    /// Returns the IDs of the kept messages that match `filter`, oldest first.
    ///
    /// # Errors
    ///
    /// Returns [`OperateError::Stopping`] if the node is shutting down.
    pub async fn kept_ids(&self, filter: &KeptFilter) -> Result<BTreeSet<EntryId>, OperateError> {
        self.select_kept(filter, |rows| rows.iter().map(|row| row.id).collect()).await
    }

    /// Deletes the kept mail from and to a person. Returns the number of deleted recipients.
    ///
    /// # Errors
    ///
    /// Returns [`OperateError::NotStored`] if the deletion cannot be synced to disk, and
    /// [`OperateError::Stopping`] if the node is shutting down.
    pub async fn erase_kept(&self, person: Person) -> Result<u64, OperateError> {
        let erase = self.engine.with_kept_index(move |engine, kept| {
            kept.release(&engine.parts.spool, |all| {
                all.rows().filter(|row| row.concerns(&person)).collect()
            })
        });
        let count = erase.await?;
        if count > 0 {
            self.spool().flush().await?;
        }
        Ok(count)
    }

    async fn select_kept<T: Send + 'static>(
        &self,
        filter: &KeptFilter,
        read: fn(Vec<&KeptRecipient>) -> T,
    ) -> Result<T, OperateError> {
        let filter = filter.clone();
        self.engine
            .with_kept_index(move |_, kept| {
                read(kept.rows().filter(|row| filter.matches(row)).collect())
            })
            .await
    }
}

impl Engine {
    /// Records delivery results in the spool. Customers' mail that fails is marked as kept.
    pub(super) fn store_results(
        &self,
        id: EntryId,
        envelope: &Envelope,
        mut updates: Vec<StatusUpdate>,
    ) {
        for update in &mut updates {
            if let StatusUpdate::Final { recipient, outcome, .. } = update
                && matches!(outcome, Outcome::Failed | Outcome::Suppressed)
                && let Some(to) = envelope.recipients.get(*recipient as usize)
                && to.owner.is_some()
                && !envelope.is_generated()
                && !self.keep_failed().is_zero()
            {
                let has_bounced = *outcome == Outcome::Failed || to.has_bounced;
                *outcome = if has_bounced { Outcome::KeptAfterBounce } else { Outcome::Kept };
            }
        }
        self.parts.spool.record(id, updates);
    }

    /// Releases the kept mail that is older than `queue.keep_failed`, or that exceeds the disk
    /// budget.
    pub(super) async fn sweep_kept(self: &Arc<Self>) {
        let is_empty = self.kept.index.try_lock().is_some_and(|index| index.is_empty());
        if (!is_empty || self.parts.spool.has_kept_changes())
            && let Err(error) = self.with_kept_index(Self::sweep).await
        {
            tracing::warn!(%error, "cannot release kept mail");
        }
    }

    fn sweep(&self, kept: &mut KeptIndex) {
        let (spool, lifetime) = (&self.parts.spool, self.keep_failed());
        // The age is also checked on the queue clock, which does not jump, so a wrong wall clock
        // releases no recent mail.
        let (now, newest) = (wall_time(), self.parts.clock.timeline().cutoff_for_age(lifetime));
        let grace = lifetime / GRACE_DIVISOR;
        kept.release(spool, |all| {
            let old = all.rows().take_while(|row| row.id.time() <= newest);
            let old = old.filter(|row| row.failed_at + lifetime <= now);
            let is_due = |row: &KeptRecipient| row.failed_at + lifetime + grace <= now;
            if old.clone().any(is_due) { old.collect() } else { Vec::new() }
        });
        let budget = self.parts.limits.kept_bytes_max;
        kept.release(spool, |all| {
            select_evictions(all.rows(), all.used, budget, spool.room_bytes())
        });
    }

    fn keep_failed(&self) -> Duration {
        self.parts.cluster.view().settings().get(settings::queue::KEEP_FAILED)
    }

    /// Refreshes the index of kept mail and runs `work` on it, on a blocking thread.
    async fn with_kept_index<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut KeptIndex) -> T + Send + 'static,
    ) -> Result<T, OperateError> {
        let engine = Arc::clone(self);
        let done = spawn_blocking(move || {
            let mut index = engine.kept.index.lock();
            index.refresh(&engine.parts.spool);
            work(&engine, &mut index)
        });
        done.await.map_err(|_| OperateError::Stopping)
    }
}
