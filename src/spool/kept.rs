//! Kept mail: entries that stay in the spool after a recipient has failed, or in the quarantine.
//!
//! [`Outcome::Kept`] is a final outcome, so keeping a message needs no extra record. Once every
//! recipient has an outcome, the message has ended, and only the functions in this file still find
//! it.

use std::collections::{BTreeMap, BTreeSet};

use mxfleet_base::smtp::Enhanced;
use mxfleet_base::system::clock::wall_us;

use super::{EntryId, Message, Outcome, ReadError, Spool, StatusUpdate, message};

const RELEASED_REPLY: &str = "no longer kept under this ID; the trace has its history";

/// Maps each requeued message to the queue ID and recipient indexes of its kept original.
pub(super) type Requeued = BTreeMap<EntryId, (String, Vec<u32>)>;

impl Spool {
    /// Reads an entry like [`Spool::load`], but also finds a message that has ended and is kept.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError::Corrupt`] if the entry is damaged, and [`ReadError::Io`] if a read
    /// fails, which may be temporary.
    pub fn load_any(&self, id: EntryId) -> Result<Option<Message>, ReadError> {
        message::load(&self.handle.shared, id)
    }

    /// Returns the entries whose kept recipients may have changed since the last call. The first
    /// call returns all entries with kept recipients.
    pub fn take_kept_changes(&self) -> BTreeSet<EntryId> {
        std::mem::take(&mut self.handle.shared.index.lock().kept_changes)
    }

    /// Returns whether [`Spool::take_kept_changes`] has something to return.
    pub fn has_kept_changes(&self) -> bool {
        !self.handle.shared.index.lock().kept_changes.is_empty()
    }

    /// Releases the kept originals of requeued messages, in case a crash interrupted the requeue.
    /// An original could otherwise be queued a second time. The original stays if the new message
    /// was abandoned.
    pub(super) fn release_originals(&self, requeued: Requeued) {
        for (id, (original, recipients)) in requeued {
            if let (Some(_), Ok(original)) = (self.hold_of(id), original.parse()) {
                recipients.into_iter().for_each(|index| self.release_kept(original, index));
            }
        }
    }

    /// Stops keeping a message for a recipient, and ignores a recipient in any other state. The
    /// change is durable after [`Spool::flush`].
    pub fn release_kept(&self, id: EntryId, recipient: u32) {
        let index = self.handle.shared.index.lock();
        let slot = index.get(id).and_then(|entry| entry.slots().get(recipient as usize).copied());
        drop(index);
        if slot.is_some_and(|slot| slot.is_kept()) {
            let (outcome, dsn, reply) =
                (Outcome::Suppressed, Enhanced(5, 0, 0), RELEASED_REPLY.to_owned());
            self.record(
                id,
                vec![StatusUpdate::Final { recipient, outcome, dsn, reply, at_us: wall_us() }],
            );
        }
    }
}
