//! Transfer of entries between hosts.
//!
//! A copy keeps its ID, its envelope and the state of each recipient. It arrives on hold, because
//! the sending host may still deliver the message until it has recorded the transfer. Then it
//! releases the copy. So at any time exactly one host delivers the message, whichever of them
//! crashes.

use std::sync::PoisonError;

use super::index::Entry;
use super::queue::Request;
use super::record::{EntryChange, RemovalReason};
use super::state::{RecipientState, StatusUpdate, updates_for};
use super::{Draft, EntryId, Full, Hold, Spool, SpoolError};
use crate::system::clock::wall_us;

impl Spool {
    /// Begin a copy with `bytes` of text from another host.
    pub fn begin_copy(&self, id: EntryId, bytes: u64) -> Result<Draft, Full> {
        let shared = &self.handle.shared;
        if !shared.is_writable() {
            return Err(Full);
        }
        shared.space.check(bytes)?;
        // Another host has it, so it is not lost any more.
        shared.damaged.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
        Ok(Draft::new(shared, id, None))
    }

    /// Write and sync a small text that belongs to no message.
    pub async fn test_disk(&self) -> Result<(), SpoolError> {
        let mut draft = self.begin_copy(self.handle.shared.ids.next(wall_us()), 0)?;
        draft.send_chunk(b"test".to_vec()).await?;
        draft.chunk_written().await?;
        self.flush().await
    }

    /// Why an entry is not delivered at the moment; `None` if there is none with this ID.
    pub fn hold_of(&self, id: EntryId) -> Option<Hold> {
        self.handle.shared.index().get(id).map(Entry::hold)
    }

    /// Whether a message is in the queue, or is being stored.
    pub fn has(&self, id: EntryId) -> bool {
        self.handle.shared.has(id)
    }

    /// Change the hold of an entry. Durable after [`Spool::flush`].
    pub fn set_hold(&self, id: EntryId, hold: Hold) {
        self.record(id, vec![StatusUpdate::Hold(hold)]);
    }

    /// Remove an entry that another host has. Durable after [`Spool::flush`].
    pub fn remove_copy(&self, id: EntryId) {
        let change = EntryChange::Removal(RemovalReason::Transferred);
        self.handle.shared.queue.push(Request::Change { id, change });
    }

    /// Entries being transferred to or from another host.
    pub fn in_transfer(&self) -> Vec<(EntryId, Hold)> {
        self.handle.shared.index().with_hold(|hold| !hold.is_ours() && !hold.is_copy())
    }

    /// Copies of other hosts' messages.
    pub fn copies(&self) -> Vec<(EntryId, Hold)> {
        self.handle.shared.index().with_hold(Hold::is_copy)
    }

    /// Record the present state of a copy, if it still is one. `owner`: the host that it must
    /// belong to; `None` for any. Durable after [`Spool::flush`].
    pub fn update_copy(
        &self,
        id: EntryId,
        owner: Option<u16>,
        states: &[RecipientState],
        hold: Hold,
    ) {
        for update in updates_for(states).into_iter().chain([StatusUpdate::Hold(hold)]) {
            let change = EntryChange::Update(update);
            self.handle.shared.queue.push(Request::ChangeCopy { id, owner, change });
        }
    }

    /// Remove the copy of a message of this host, if it still is one.
    pub fn release_copy(&self, id: EntryId, owner: u16) {
        let change = EntryChange::Removal(RemovalReason::Transferred);
        let owner = Some(owner);
        self.handle.shared.queue.push(Request::ChangeCopy { id, owner, change });
    }

    /// Whether an entry was damaged on the disk, so that it left the queue without a result.
    pub fn is_damaged(&self, id: EntryId) -> bool {
        self.handle.shared.damaged.lock().unwrap_or_else(PoisonError::into_inner).contains(&id)
    }

    /// Number of messages being received from clients or other hosts.
    pub fn incoming(&self) -> usize {
        self.handle.shared.queue.drafts()
    }
}
