//! Collects the changes that deliveries and operators make to messages, so that other hosts can be
//! notified.
//!
//! **Invariant:** the end of a message is noted under the lock that removes its entry. So a caller
//! that finds an entry missing and then takes the changes sees the end, if the message has ended.

use std::sync::Arc;

use tokio::sync::Notify;

use super::{EntryId, Ownership, Spool};

/// The maximum number of changes that wait to be taken (40 MiB). The limit is reached only if
/// nobody takes them.
const WAITING_MAX: usize = 1 << 20;

/// A notice that a recipient of a message has an outcome, or that an operator has held or released
/// the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordChange {
    /// The queue ID of the changed message.
    pub id: EntryId,
    /// The message's owner and holder at the time of the change. The value is meaningless for an
    /// end that recovery has found.
    pub ownership: Ownership,
    /// Whether the message has ended: each recipient has an outcome, or the client received no 250.
    /// An entry that leaves the spool because it is damaged or surplus has not ended.
    pub has_ended: bool,
}

/// The message changes that `Spool::take_changes` has not returned yet.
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
    /// Returns the message changes since the last call. The first call also returns the messages
    /// that ended in the last two segments, because a crash may have kept those ends from being
    /// passed on.
    pub fn take_changes(&self) -> Vec<RecordChange> {
        self.handle.shared.index.lock().changes.take()
    }

    /// Waits until [`Spool::take_changes`] probably has something to return. Only one task may
    /// wait.
    pub async fn changed(&self) {
        let first = Arc::clone(&self.handle.shared.index.lock().changes.first);
        first.notified().await;
    }
}
