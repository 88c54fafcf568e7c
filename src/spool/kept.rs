//! Kept mail: messages that stay in the spool after a recipient has failed, or in the quarantine.
//!
//! A kept message is an ordinary one that is not scheduled. Its record stays open, so it has a copy,
//! and is transferred and taken over.
//!
//! Mail from before cluster version 19 is the exception: its record ends with the last outcome, and
//! only its owner keeps it. Its tombstone would end each new copy, so after the upgrade it is stored
//! once more, under [`EntryId::renewed`].

use std::collections::{BTreeMap, BTreeSet};

use mxfleet_base::smtp::Enhanced;
use mxfleet_base::system::clock::wall_us;

use super::{
    Draft, EntryId, Full, Message, MessageRecord, Ownership, ReadError, RecipientOutcome, Spool,
    SpoolError, StatusUpdate, message,
};

const RELEASED_REPLY: &str = "no longer kept under this ID; the trace has its history";

/// Maps each requeued message to the queue ID and recipient indexes of its kept original.
pub(super) type Requeued = BTreeMap<EntryId, (String, Vec<u32>)>;

impl Spool {
    /// Reads an entry like [`Spool::load`], but also finds a message that is only kept.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError::Corrupt`] if the entry is damaged, and [`ReadError::Io`] if a read
    /// fails, which may be temporary.
    pub fn load_any(&self, id: EntryId) -> Result<Option<Message>, ReadError> {
        message::load(&self.handle.shared, id)
    }

    /// Returns the ID under which the spool has the message that people know as `id`.
    pub fn resolve(&self, id: EntryId) -> EntryId {
        if self.standing(id.renewed()).is_some() { id.renewed() } else { id }
    }

    /// Begins the message that replaces a kept one whose record has ended.
    ///
    /// # Errors
    ///
    /// Fails like [`Spool::begin`].
    pub fn begin_renewal(&self, message: &Message) -> Result<Draft, Full> {
        self.begin_copy(message.id.renewed(), message.bytes)
    }

    /// Returns this host's entries whose kept recipients may have changed since the last call. The
    /// first call returns all that have kept recipients.
    pub fn take_kept_changes(&self) -> BTreeSet<EntryId> {
        std::mem::take(&mut self.handle.shared.index.lock().kept_changes)
    }

    /// Returns whether [`Spool::take_kept_changes`] has something to return.
    pub fn has_kept_changes(&self) -> bool {
        !self.handle.shared.index.lock().kept_changes.is_empty()
    }

    /// Waits until the spool shows each message that has failed or was rejected before this call.
    ///
    /// # Errors
    ///
    /// Fails like [`Spool::flush`].
    pub async fn flush_kept(&self) -> Result<(), SpoolError> {
        let arriving = &self.handle.shared.quarantining;
        let mut awaited = arriving.lock().clone();
        loop {
            self.flush().await?;
            awaited.retain(|id| arriving.lock().contains(id));
            if awaited.is_empty() {
                return Ok(());
            }
        }
    }

    /// Completes a requeue that a crash or the loss of a host may have interrupted. The kept
    /// `original` could otherwise be queued a second time.
    pub fn release_original(&self, original: &str, recipients: &[u32]) {
        if let Ok(original) = original.parse() {
            recipients.iter().for_each(|index| self.release_kept(self.resolve(original), *index));
        }
    }

    /// Returns the records with which other hosts complete the requeue that has created `id` before
    /// the spool was opened. This host cannot, if it has lost the original meanwhile.
    pub fn releases_for(&self, id: EntryId) -> Vec<(EntryId, MessageRecord)> {
        let Some((original, recipients)) = self.handle.requeued.get(&id) else { return Vec::new() };
        let lost = original.parse().ok().filter(|id| self.standing(self.resolve(*id)).is_none());
        let (Some(original), Some(&last)) = (lost, recipients.iter().max()) else {
            return Vec::new();
        };
        // In a merge, each other record has a higher version, and supplies the other recipients.
        let outcomes =
            (0..=last).map(|at| recipients.contains(&at).then_some(RecipientOutcome::Suppressed));
        let record = MessageRecord::Open(Ownership::default(), outcomes.collect());
        vec![(original, record.clone()), (original.renewed(), record)]
    }

    /// Stops keeping a message for a recipient, and ignores a recipient in any other state. The
    /// change is durable after [`Spool::flush`].
    pub fn release_kept(&self, id: EntryId, recipient: u32) {
        let index = self.handle.shared.index.lock();
        let slot = index.get(id).and_then(|entry| entry.slots().get(recipient as usize).copied());
        drop(index);
        if slot.is_some_and(|slot| slot.is_kept()) {
            let (outcome, dsn, reply) =
                (RecipientOutcome::Suppressed, Enhanced(5, 0, 0), RELEASED_REPLY.to_owned());
            self.record(
                id,
                vec![StatusUpdate::Final { recipient, outcome, dsn, reply, at_us: wall_us() }],
            );
        }
    }
}
