//! Copies of other hosts' messages, and entries that change their owner.
//!
//! A copy keeps its ID, its envelope and the state of each recipient. It stays on hold until this
//! host becomes its owner.

use mxfleet_base::smtp::Enhanced;
use mxfleet_cluster::HostId;

use super::entry::IndexEntry;
use super::index::Index;
use super::queue::Request;
use super::record::{EntryChange, RemovalReason};
use super::state::{Outcome, RecipientState, StatusUpdate, updates_for};
use super::{Digest, Draft, EntryId, Full, Hold, MessageRecord, Ownership, Spool, SpoolError};

impl Spool {
    /// Begin a copy with `bytes` of text from another host.
    pub fn begin_copy(&self, id: EntryId, bytes: u64) -> Result<Draft, Full> {
        let shared = &self.handle.shared;
        if !shared.is_writable() {
            return Err(Full);
        }
        shared.space.check(bytes)?;
        Ok(Draft::new(shared, id, None))
    }

    /// Write and sync a small text that belongs to no message.
    pub async fn test_disk(&self) -> Result<(), SpoolError> {
        let mut draft = self.begin_copy(self.handle.shared.next_id(), 0)?;
        draft.send_chunks(bytes::Bytes::from_static(b"test")).await?;
        draft.chunks_written().await?;
        self.flush().await
    }

    /// Why an entry is not delivered at the moment; `None` if there is none with this ID.
    pub fn hold_of(&self, id: EntryId) -> Option<Hold> {
        Some(self.ownership_of(id)?.hold_on(self.handle.shared.node_id))
    }

    /// The owner and the holder of an entry; `None` if there is none, or if it has ended.
    pub fn ownership_of(&self, id: EntryId) -> Option<Ownership> {
        self.handle
            .shared
            .index
            .lock()
            .get(id)
            .filter(|entry| entry.is_open())
            .map(IndexEntry::ownership)
    }

    /// The record of an entry; `None` if there is none with this ID.
    pub fn record_of(&self, id: EntryId) -> Option<MessageRecord> {
        self.handle.shared.index.lock().get(id).map(IndexEntry::record)
    }

    /// Whether a new message is being stored and copied. Its client has no reply yet.
    pub fn is_storing(&self, id: EntryId) -> bool {
        self.handle.shared.is_storing(id)
    }

    /// Whether this host has to deliver a message, or is storing it.
    pub fn owns(&self, id: EntryId) -> bool {
        // In this order, because an entry is in the index before its storing ends.
        self.is_storing(id) || self.hold_of(id).is_some_and(Hold::is_ours)
    }

    /// The messages and copies that are wanted, oldest first. `is_wanted` must not use the spool.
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

    /// Merge the record of another host into that of an entry. `states` may be empty, and adds the
    /// replies and the times of the next attempts.
    ///
    /// The ownership changes at once. After [`Spool::flush`], the outcomes are visible too, and all of
    /// it is durable. A copy stays unchanged while the disk fails: its outcomes would pile up in memory.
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
        let end = |recipient: u32| {
            // A tombstone has no outcomes. They are in the trace of the host that has ended the message.
            let outcome =
                (*merged.outcomes().get(recipient as usize).unwrap_or(&Some(Outcome::Removed)))?;
            let (dsn, reply) = (Enhanced(2, 0, 0), String::new());
            Some(StatusUpdate::Final { recipient, outcome, dsn, reply, at_us: 0 })
        };
        // Outcomes go first, because a parked record claims to have them all.
        self.record(
            id,
            updates_for(states).into_iter().chain(old.open().filter_map(end)).collect(),
        );
        self.merge_ownership(&mut index, id, |old| merged.ownership().unwrap_or(old));
        Ok(())
    }

    /// Merge the version that this host derives from the present one, and return the result; `None`
    /// if there is no such entry, or no change. Durable after [`Spool::flush`].
    pub fn revise(
        &self,
        id: EntryId,
        next: impl FnOnce(Ownership) -> Ownership,
    ) -> Option<Ownership> {
        self.merge_ownership(&mut self.handle.shared.index.lock(), id, next)
    }

    /// Hold or release a message for an operator. Durable after [`Spool::flush`].
    pub fn set_held(&self, id: EntryId, is_held: bool) {
        let mut index = self.handle.shared.index.lock();
        if let Some(ownership) = self.merge_ownership(&mut index, id, |old| old.with_held(is_held))
        {
            index.changes.add(id, ownership, false);
        }
    }

    /// The update is queued under the lock, so that the last one in the log includes all others.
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

    /// Remove an entry that other hosts have. Durable after [`Spool::flush`].
    pub fn remove_copy(&self, id: EntryId) {
        let change = EntryChange::Removal(RemovalReason::Transferred);
        self.handle.shared.queue.push(Request::Change { id, change });
    }

    /// The hosts of whose messages this one has copies. Cheap.
    pub fn owners(&self) -> Vec<HostId> {
        let index = self.handle.shared.index.lock();
        index.totals.copies.iter().filter(|(_, count)| **count > 0).map(|(host, _)| *host).collect()
    }

    /// The digest of the records that name both this host and another one. Cheap.
    pub fn digest(&self, host: HostId) -> Digest {
        self.handle.shared.index.lock().totals.digests.get(&host).cloned().unwrap_or_default()
    }

    /// The end of the log on stable storage, as a segment and an offset. Recovery finds less only if
    /// the disk has lost data. Both are 0 until the first sync of this process.
    pub fn position(&self) -> (u32, u32) {
        let end = self.handle.shared.index.lock().synced;
        (end.segment, end.offset)
    }

    /// Number of messages being received from clients or other hosts.
    pub fn incoming(&self) -> usize {
        self.handle.shared.queue.drafts()
    }
}
