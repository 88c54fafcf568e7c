//! Kept mail: entries that stay where they are after a recipient has failed without a bounce.
//!
//! [`Outcome::Kept`] is a final outcome, so keeping takes no record of its own. When no recipient
//! is open, the message has ended, and only the functions in this file still find it.

use std::collections::{BTreeMap, BTreeSet};

use mxfleet_base::smtp::Enhanced;
use mxfleet_base::system::clock::wall_us;

use super::{EntryId, Message, Outcome, ReadError, Spool, StatusUpdate, message};

const RELEASED: &str = "no longer kept under this ID; the trace has its history";

/// The messages that were queued again, each with `requeued_from` of its envelope.
pub(super) type Requeued = BTreeMap<EntryId, (String, Vec<u32>)>;

impl Spool {
    /// Like [`Spool::load`], but a message that has ended and is kept is found too.
    pub fn load_any(&self, id: EntryId) -> Result<Option<Message>, ReadError> {
        message::load(&self.handle.shared, id)
    }

    /// The entries whose kept recipients may have changed since the last call. The first call
    /// returns all entries with such recipients.
    pub fn take_kept_changes(&self) -> BTreeSet<EntryId> {
        std::mem::take(&mut self.handle.shared.index.lock().kept_changes)
    }

    /// Whether [`Spool::take_kept_changes`] has something to return.
    pub fn has_kept_changes(&self) -> bool {
        !self.handle.shared.index.lock().kept_changes.is_empty()
    }

    /// Complete what a crash has interrupted after a kept message was stored under its new ID.
    /// Otherwise it could be queued a second time. A new message that was abandoned does not count.
    pub(super) fn release_originals(&self, requeued: Requeued) {
        for (id, (original, recipients)) in requeued {
            if let (Some(_), Ok(original)) = (self.hold_of(id), original.parse()) {
                recipients.into_iter().for_each(|index| self.release_kept(original, index));
            }
        }
    }

    /// Stop keeping a message for a recipient. A recipient in any other state is left as it is.
    /// Durable after [`Spool::flush`].
    pub fn release_kept(&self, id: EntryId, recipient: u32) {
        let index = self.handle.shared.index.lock();
        let slot = index.get(id).and_then(|entry| entry.slots().get(recipient as usize).copied());
        drop(index);
        if slot.is_some_and(|slot| slot.is_kept()) {
            let (outcome, dsn, reply) =
                (Outcome::Suppressed, Enhanced(5, 0, 0), RELEASED.to_owned());
            self.record(
                id,
                vec![StatusUpdate::Final { recipient, outcome, dsn, reply, at_us: wall_us() }],
            );
        }
    }
}
