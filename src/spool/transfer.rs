//! Copies of other hosts' messages, and entries that change their owner.
//!
//! A copy keeps its ID, its envelope and the state of each recipient. It stays on hold until this
//! host becomes its owner.

use std::sync::atomic::Ordering;

use mxfleet_cluster::HostId;

use super::index::IndexEntry;
use super::queue::Request;
use super::record::{EntryChange, RemovalReason};
use super::state::{RecipientState, StatusUpdate, updates_for};
use super::{Draft, EntryId, Full, Hold, Spool, SpoolError};

impl Spool {
    /// Begin a copy with `bytes` of text from another host.
    pub fn begin_copy(&self, id: EntryId, bytes: u64) -> Result<Draft, Full> {
        let shared = &self.handle.shared;
        if !shared.is_writable() {
            return Err(Full);
        }
        shared.space.check(bytes)?;
        // Another host has it, so it is not lost any more.
        shared.damaged.lock().remove(&id);
        Ok(Draft::new(shared, id, None))
    }

    /// Write and sync a small text that belongs to no message.
    pub async fn test_disk(&self) -> Result<(), SpoolError> {
        let mut draft = self.begin_copy(self.handle.shared.next_id(), 0)?;
        draft.send_chunk(b"test".to_vec()).await?;
        draft.chunk_written().await?;
        self.flush().await
    }

    /// Why an entry is not delivered at the moment; `None` if there is none with this ID.
    pub fn hold_of(&self, id: EntryId) -> Option<Hold> {
        self.handle
            .shared
            .index
            .lock()
            .get(id)
            .filter(|entry| entry.is_open())
            .map(IndexEntry::hold)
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

    /// The number of an entry's recipients without an outcome; 0 if there is no such entry.
    pub fn open_recipients(&self, id: EntryId) -> u64 {
        self.handle.shared.index.lock().get(id).map_or(0, IndexEntry::pending)
    }

    /// Change the hold of an entry. Durable after [`Spool::flush`].
    pub fn set_hold(&self, id: EntryId, hold: Hold) {
        self.record(id, vec![StatusUpdate::Hold(hold)]);
    }

    /// Remove an entry whose message has ended on another host. Durable after [`Spool::flush`].
    pub fn remove_copy(&self, id: EntryId) {
        let change = EntryChange::Removal(RemovalReason::Transferred);
        self.handle.shared.queue.push(Request::Change { id, change });
    }

    /// The entries with such a hold, oldest first.
    pub fn with_hold(&self, is_wanted: impl Fn(Hold) -> bool) -> Vec<(EntryId, Hold)> {
        self.handle.shared.index.lock().with_hold(is_wanted)
    }

    /// Record the present state of a copy, if it still is one. `owner`: the host that it must
    /// belong to; `None` for any. Durable after [`Spool::flush`].
    pub fn update_copy(
        &self,
        id: EntryId,
        owner: Option<HostId>,
        states: &[RecipientState],
        hold: Hold,
    ) {
        for update in updates_for(states).into_iter().chain([StatusUpdate::Hold(hold)]) {
            let change = EntryChange::Update(update);
            self.handle.shared.queue.push(Request::ChangeCopy { id, owner, change });
        }
    }

    /// Remove the copy of a message of this host, if it still is one.
    pub fn release_copy(&self, id: EntryId, owner: HostId) {
        let change = EntryChange::Removal(RemovalReason::Transferred);
        let owner = Some(owner);
        self.handle.shared.queue.push(Request::ChangeCopy { id, owner, change });
    }

    /// Whether changes of copies were skipped since the last call, because the disk was full or
    /// failing. Their owners must repeat them.
    pub fn take_skipped(&self) -> bool {
        self.handle.shared.has_skipped.swap(false, Ordering::Relaxed)
    }

    /// Whether an entry was damaged on the disk, so that it left the queue without a result.
    pub fn is_damaged(&self, id: EntryId) -> bool {
        self.handle.shared.damaged.lock().contains(&id)
    }

    /// Number of messages being received from clients or other hosts.
    pub fn incoming(&self) -> usize {
        self.handle.shared.queue.drafts()
    }
}
