//! The events of less than a second, by message. Most messages are delivered in that time, so they
//! are written only once.

use std::collections::HashMap;
use std::sync::Arc;

use super::record::{Notification, Outcome};
use super::rejections::RejectionRow;
use crate::base::smtp::{Enhanced, Envelope, FailureKind};
use crate::spool::EntryId;

/// A message was accepted, here or by another host.
pub(super) struct Accepted {
    pub(super) id: EntryId,
    pub(super) envelope: Arc<Envelope>,
    pub(super) bytes: u64,
    /// The last results of the other host.
    pub(super) earlier: Vec<AttemptResult>,
}

/// An attempt has a result.
pub(super) struct Attempted {
    pub(super) id: EntryId,
    pub(super) envelope: Arc<Envelope>,
    pub(super) result: AttemptResult,
}

/// The result of an attempt for one recipient.
pub(super) struct AttemptResult {
    /// The position of the recipient in the envelope.
    pub(super) recipient: u32,
    pub(super) at_us: u64,
    pub(super) outcome: Outcome,
    pub(super) dsn: Enhanced,
    pub(super) failure: Option<FailureKind>,
    pub(super) server: Option<String>,
    pub(super) reply: String,
}

/// The sender of a message was notified about a recipient, or not.
pub(super) struct Notified {
    pub(super) id: EntryId,
    /// The recipient's address.
    pub(super) to: String,
    pub(super) dsn: Enhanced,
    pub(super) notification: Notification,
}

/// What is new about a message.
pub(super) struct Change {
    pub(super) envelope: Arc<Envelope>,
    /// The size, if it was accepted now.
    pub(super) accepted: Option<u64>,
    /// The last results of the host that had it before.
    pub(super) earlier: Vec<AttemptResult>,
    pub(super) results: Vec<AttemptResult>,
}

/// Changes that are written together.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) changes: HashMap<EntryId, Change>,
    pub(super) notified: Vec<Notified>,
}

impl Batch {
    pub(super) fn accepted(&mut self, accepted: Accepted) {
        let Accepted { id, envelope, bytes, earlier } = accepted;
        let change = self.change(id, envelope);
        (change.accepted, change.earlier) = (Some(bytes), earlier);
    }

    pub(super) fn attempted(&mut self, attempted: Attempted) {
        let Attempted { id, envelope, result } = attempted;
        self.change(id, envelope).results.push(result);
    }

    fn change(&mut self, id: EntryId, envelope: Arc<Envelope>) -> &mut Change {
        let new = || Change { envelope, accepted: None, earlier: Vec::new(), results: Vec::new() };
        self.changes.entry(id).or_insert_with(new)
    }
}

/// What is new about one day.
#[derive(Default)]
pub(super) struct DayRecords {
    /// In order of their IDs, so that neighbors are written together.
    pub(super) changes: Vec<(EntryId, Change)>,
    pub(super) notified: Vec<Notified>,
    pub(super) rejections: Vec<RejectionRow>,
}
