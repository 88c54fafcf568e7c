//! The changes of records that deliveries and operators make, which other hosts must learn.
//!
//! **Invariant:** an end is noted under the lock that removes the entry. So a caller that misses an
//! entry and then takes the changes finds it among them, if it has ended.

use std::sync::Arc;

use tokio::sync::Notify;

use super::{EntryId, Ownership, Spool};

/// Changes that wait to be taken, 40 MiB. More occur only if nobody takes them.
const WAITING_MAX: usize = 1 << 20;

/// A recipient has an outcome, or an operator has held or released a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordChange {
    /// The queue ID.
    pub id: EntryId,
    /// The hosts of the message at that time. Meaningless for an end that recovery has found.
    pub ownership: Ownership,
    /// Each recipient has an outcome, or the client received no 250. An entry that leaves the spool
    /// because it is damaged or surplus has not ended.
    pub has_ended: bool,
}

/// The changes that nobody has taken yet.
#[derive(Debug, Default)]
pub(super) struct Changes {
    waiting: Vec<RecordChange>,
    first: Arc<Notify>,
}

impl Changes {
    pub(super) fn add(&mut self, id: EntryId, ownership: Ownership, has_ended: bool) {
        if self.waiting.is_empty() {
            self.first.notify_one();
        }
        if self.waiting.len() < WAITING_MAX {
            self.waiting.push(RecordChange { id, ownership, has_ended });
        }
    }

    pub(super) fn take(&mut self) -> Vec<RecordChange> {
        std::mem::take(&mut self.waiting)
    }
}

impl Spool {
    /// The changes since the last call. The first call also returns the ends in the last two
    /// segments, because a crash may have interrupted their caller.
    pub fn take_changes(&self) -> Vec<RecordChange> {
        self.handle.shared.index.lock().changes.take()
    }

    /// Wait until [`Spool::take_changes`] probably has something to return. For one caller.
    pub async fn changed(&self) {
        let first = Arc::clone(&self.handle.shared.index.lock().changes.first);
        first.notified().await;
    }
}
