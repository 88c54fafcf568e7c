//! A lock for each message. A transfer may take minutes, and a second one must not begin meanwhile.

use std::collections::HashSet;
use std::sync::Arc;

use mxfleet_spool::EntryId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A set of asynchronous locks, one for each queue ID.
#[derive(Default)]
pub(crate) struct MessageLocks {
    ids: Mutex<HashSet<EntryId>>,
    unlocked: Notify,
}

/// The lock on one message, which is released when the guard is dropped.
pub(crate) struct MessageGuard(Arc<MessageLocks>, EntryId);

impl MessageLocks {
    pub(crate) async fn lock(self: &Arc<Self>, id: EntryId) -> MessageGuard {
        loop {
            let unlocked = self.unlocked.notified();
            if self.ids.lock().insert(id) {
                return MessageGuard(Arc::clone(self), id);
            }
            unlocked.await;
        }
    }

    pub(crate) fn is_locked(&self, id: EntryId) -> bool {
        self.ids.lock().contains(&id)
    }
}

impl Drop for MessageGuard {
    fn drop(&mut self) {
        self.0.ids.lock().remove(&self.1);
        self.0.unlocked.notify_waiters();
    }
}
