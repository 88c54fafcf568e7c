//! Puts poison messages on hold. A message is poison if a node has died three times while
//! processing it.

use std::sync::Arc;

use mxfleet_base::smtp::Enhanced;
use mxfleet_base::telemetry::delivery_log::Status;
use mxfleet_spool::EntryId;

use super::crashes::{CRASH_WEIGHT, CrashCounts, POISON_THRESHOLD};
use super::{Engine, QueueManager};

/// The status code for "other or undefined mail system status" (RFC 3463 section 3.4).
const POISON_STATUS: Enhanced = Enhanced(4, 3, 0);
const REASON: &str = "held as a poison message: a node ended three times while processing it";

impl QueueManager {
    pub fn crashes(&self) -> &CrashCounts {
        &self.engine.crashes
    }

    /// Returns the IDs of the poison messages in this host's queue, oldest first.
    pub fn poison_ids(&self) -> Vec<EntryId> {
        let suspects = self.crashes().suspects().into_iter().map(|(id, _)| id);
        let mut ids: Vec<_> =
            suspects.filter(|id| self.engine.is_poison(*id) && self.has_message(*id)).collect();
        ids.sort_unstable();
        ids
    }

    /// Sends the crash counts of suspect messages to the holders of their copies, before such a
    /// message can crash this node again.
    pub(super) async fn report_suspects(&self) {
        let mut suspects = self.crashes().suspects();
        suspects.retain(|(id, _)| self.has_message(*id));
        for (id, _) in suspects.iter().filter(|(_, count)| {
            (POISON_THRESHOLD - CRASH_WEIGHT..POISON_THRESHOLD).contains(count)
        }) {
            tracing::warn!(%id, "the node has ended repeatedly while processing a message");
        }
        if !suspects.is_empty() {
            self.engine.holders.report_crashes(suspects).await;
        }
    }

    /// Deletes the crash counts of messages that this host no longer has, not even as a copy.
    pub(super) fn forget_suspects(&self) {
        for (id, _) in self.crashes().suspects() {
            if !self.spool().is_waiting(id) {
                self.crashes().forget(id);
            }
        }
    }
}

impl Engine {
    pub(super) fn is_poison(&self, id: EntryId) -> bool {
        self.crashes.count(id) >= POISON_THRESHOLD
    }

    /// Puts a message that is about to be scheduled on hold if it is poison. Returns whether it is
    /// poison.
    pub(super) fn hold_if_poison(self: &Arc<Self>, id: EntryId) -> bool {
        if !self.is_poison(id) {
            return false;
        }
        tracing::error!(%id, "{REASON}; follow the runbook PoisonMessage");
        self.host.spool.set_held(id, true);
        let engine = Arc::clone(self);
        let record = async move {
            // The message is read only after the hold is durable, since even reading it may crash
            // the node.
            if engine.host.spool.flush().await.is_ok()
                && let Ok(Some(message)) = engine.read(id).await
            {
                for recipient in message.pending().destinations.iter().flat_map(|to| &to.recipients)
                {
                    engine.log_status(
                        &message,
                        *recipient,
                        (Status::Deferred, POISON_STATUS),
                        REASON,
                        None,
                    );
                }
            }
        };
        self.tasks.spawn_on(record, &self.runtime);
        true
    }
}
