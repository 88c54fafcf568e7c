//! The spool's operations on copies of other hosts' messages, and on entries that change their
//! owner.
//!
//! A copy keeps its ID, its envelope and the state of each recipient. It stays on hold until this
//! host becomes its owner.

use mxfleet_base::smtp::Enhanced;
use mxfleet_state::HostId;

use super::entry::IndexEntry;
use super::index::Index;
use super::merge::Progress;
use super::record::{EntryChange, RemovalReason};
use super::requests::Request;
use super::state::{RecipientOutcome, RecipientState, Standing, StatusUpdate, updates_for};
use super::{Digest, Draft, EntryId, Full, Hold, MessageRecord, Ownership, Spool};

impl Spool {
    /// Begins a draft for the copy of another host's message, whose text has a size of `bytes`.
    ///
    /// # Errors
    ///
    /// Returns [`Full`] if the spool is not writable, or if the free disk space is unknown or too
    /// small for the text and the reserve.
    pub fn begin_copy(&self, id: EntryId, bytes: u64) -> Result<Draft, Full> {
        let shared = &self.handle.shared;
        if !shared.is_writable() {
            return Err(Full);
        }
        shared.space.check(bytes)?;
        Ok(Draft::new(shared, id, None).with_size(bytes))
    }

    /// Returns whether an entry is deliverable, held by an operator, or a copy; `None` if the entry
    /// does not exist or has ended.
    pub fn hold_of(&self, id: EntryId) -> Option<Hold> {
        Some(self.ownership_of(id)?.hold_for(self.handle.shared.node_id))
    }

    /// Returns the owner and the holder of an entry; `None` if the entry does not exist or has
    /// ended.
    pub fn ownership_of(&self, id: EntryId) -> Option<Ownership> {
        self.handle
            .shared
            .index
            .lock()
            .get(id)
            .filter(|entry| entry.is_open())
            .map(IndexEntry::ownership)
    }

    /// Returns the ownership and the outcomes of an entry; `None` if no entry has this ID.
    pub fn record_of(&self, id: EntryId) -> Option<MessageRecord> {
        self.handle.shared.index.lock().get(id).map(IndexEntry::record)
    }

    /// Returns whether a new message is still being stored and copied, so that its client has no
    /// reply yet.
    pub fn is_storing(&self, id: EntryId) -> bool {
        self.handle.shared.is_storing(id)
    }

    /// Returns why an entry is in the spool; `None` if no entry has this ID.
    pub fn standing(&self, id: EntryId) -> Option<Standing> {
        self.handle.shared.index.lock().get(id).map(IndexEntry::standing)
    }

    /// Returns whether a message or a copy has a recipient that waits for its delivery.
    pub fn is_waiting(&self, id: EntryId) -> bool {
        self.standing(id) == Some(Standing::Waiting)
    }

    /// Returns whether this host has to deliver the message.
    pub fn is_queued(&self, id: EntryId) -> bool {
        let index = self.handle.shared.index.lock();
        index.get(id).is_some_and(|entry| entry.is_queued(index.node))
    }

    /// Returns whether this host has to deliver or keep the message, or is still storing it.
    pub fn owns(&self, id: EntryId) -> bool {
        // `is_storing` is checked first, because an entry enters the index before its storing ends.
        self.is_storing(id) || self.hold_of(id).is_some_and(Hold::is_ours)
    }

    /// Returns the messages and copies that `is_wanted` accepts, oldest first. `is_wanted` runs
    /// under the lock of the index, so it must not use the spool.
    pub fn select(
        &self,
        is_wanted: impl Fn(EntryId, Ownership) -> bool,
    ) -> Vec<(EntryId, Ownership)> {
        self.handle
            .shared
            .index
            .lock()
            .ownerships()
            .filter(|(id, it)| is_wanted(*id, *it))
            .collect()
    }

    /// Merges another host's record of a message into the local record. `states` may be empty, and
    /// adds the replies and the times of the next attempts.
    ///
    /// The ownership changes at once. After [`Spool::flush`], the outcomes are visible too, and the
    /// whole change is durable.
    ///
    /// # Errors
    ///
    /// Returns [`Full`] if the entry is a copy and the spool is not writable. The copy stays
    /// unchanged, because its outcomes would pile up in memory.
    pub fn merge(
        &self,
        id: EntryId,
        other: &MessageRecord,
        states: &[RecipientState],
    ) -> Result<(), Full> {
        let shared = &self.handle.shared;
        let (is_writable, mut index) = (shared.is_writable(), shared.index.lock());
        let Some(old) = index.get(id).map(IndexEntry::record) else { return Ok(()) };
        if !is_writable && !old.is_owned_by(index.node) {
            return Err(Full);
        }
        let merged = old.merge(other);
        let after = merged.progress().chain(std::iter::repeat(Progress::Done));
        let steps = (0_u32..).zip(old.progress().zip(after));
        let advanced = steps.filter(|(_, (before, after))| before < after);
        let outcomes = advanced.filter_map(|(recipient, _)| {
            // A tombstone has no outcomes: they are in the trace of the host on which the message
            // ended.
            let outcome = (*merged
                .outcomes()
                .get(recipient as usize)
                .unwrap_or(&Some(RecipientOutcome::Removed)))?;
            let (dsn, reply) = (Enhanced(2, 0, 0), String::new());
            Some(StatusUpdate::Final { recipient, outcome, dsn, reply, at_us: 0 })
        });
        // The outcomes are written before the ownership, because a parked record claims to have all
        // outcomes.
        self.record(id, updates_for(states).into_iter().chain(outcomes).collect());
        self.merge_ownership(&mut index, id, |old| merged.ownership().unwrap_or(old));
        Ok(())
    }

    /// Derives a new version of an entry's ownership with `next`, merges it, and returns the
    /// result; `None` if there is no such entry, or no change. The change is durable after
    /// [`Spool::flush`].
    pub fn revise_ownership(
        &self,
        id: EntryId,
        next: impl FnOnce(Ownership) -> Ownership,
    ) -> Option<Ownership> {
        self.merge_ownership(&mut self.handle.shared.index.lock(), id, next)
    }

    /// Holds or releases a message for an operator. The change is durable after [`Spool::flush`].
    pub fn set_held(&self, id: EntryId, is_held: bool) {
        let mut index = self.handle.shared.index.lock();
        if let Some(ownership) = self.merge_ownership(&mut index, id, |old| old.with_held(is_held))
        {
            index.changes.add(id, ownership, false);
        }
    }

    /// Merges the ownership that `next` derives, and returns the result if it differs. The update
    /// is queued under the lock of the index, so that the last update in the log includes all
    /// others.
    fn merge_ownership(
        &self,
        index: &mut Index,
        id: EntryId,
        next: impl FnOnce(Ownership) -> Ownership,
    ) -> Option<Ownership> {
        let old = index.get(id).filter(|entry| entry.is_open())?.ownership();
        let new = Some(old.merge(next(old))).filter(|new| *new != old)?;
        index.merge(id, new);
        self.record(id, vec![StatusUpdate::Ownership(new)]);
        Some(new)
    }

    /// Removes the entry of a message that other hosts have. The removal is durable after
    /// [`Spool::flush`].
    pub fn remove_copy(&self, id: EntryId) {
        let change = EntryChange::Removal(RemovalReason::Transferred);
        self.handle.shared.queue.push(Request::Change { id, change });
    }

    /// Returns the hosts for which this host holds copies, without scanning the index.
    pub fn copy_owners(&self) -> Vec<HostId> {
        let index = self.handle.shared.index.lock();
        let owners = index.totals.copies_of.iter().filter(|(_, count)| **count > 0);
        owners.map(|(host, _)| *host).collect()
    }

    /// Returns the digest of the message records that name both this host and `host`, without
    /// scanning the index.
    pub fn digest(&self, host: HostId) -> Digest {
        self.handle.shared.index.lock().totals.digests.get(&host).cloned().unwrap_or_default()
    }

    /// Returns the end of the log on stable storage, as a segment and an offset. Recovery finds an
    /// earlier end only if the disk has lost data. Both values are 0 until the first sync of this
    /// process.
    pub fn synced_position(&self) -> (u32, u32) {
        let end = self.handle.shared.index.lock().synced;
        (end.segment, end.offset)
    }

    /// Returns the number of messages that are being received from clients or other hosts.
    pub fn incoming(&self) -> usize {
        self.handle.shared.queue.drafts()
    }
}
