//! The messages that have ended: each recipient has an outcome, or the client received no 250.
//!
//! An entry also leaves the spool when it is damaged, or when another host has it. That is no end.
//!
//! **Invariant:** an end is noted under the lock that removes the entry. So a caller that misses an
//! entry and then takes the ends finds it among them, if it has ended.

use std::sync::Arc;

use tokio::sync::Notify;

use super::{EntryId, Spool};

/// Ends that wait to be taken, 16 MiB. More occur only if nobody takes them.
const WAITING_MAX: usize = 1 << 20;

/// The ends that nobody has taken yet.
#[derive(Debug, Default)]
pub(super) struct Ends {
    ids: Vec<EntryId>,
    first: Arc<Notify>,
}

impl Ends {
    pub(super) fn add(&mut self, id: EntryId) {
        if self.ids.is_empty() {
            self.first.notify_one();
        }
        if self.ids.len() < WAITING_MAX {
            self.ids.push(id);
        }
    }

    pub(super) fn take(&mut self) -> Vec<EntryId> {
        std::mem::take(&mut self.ids)
    }
}

impl Spool {
    /// The messages that have ended since the last call. The first call also returns those whose
    /// end is in the last two segments, because a crash may have interrupted their caller.
    pub fn take_ended(&self) -> Vec<EntryId> {
        self.handle.shared.index.lock().ends.take()
    }

    /// Wait until [`Spool::take_ended`] probably has something to return. For one caller.
    pub async fn ended(&self) {
        let first = Arc::clone(&self.handle.shared.index.lock().ends.first);
        first.notified().await;
    }
}
