//! The recipients of this host's kept mail, in memory.

use std::collections::{BTreeMap, BTreeSet};

use mxfleet_base::smtp::Destination;
use mxfleet_spool::{EntryId, Message, MessageRecord};
use mxfleet_state::State;
use mxfleet_util::UnixTime;

use super::{KeptFilter, KeptRecipient};

/// An index of the recipients of kept mail, derived entirely from the spool.
#[derive(Default)]
pub(crate) struct KeptIndex {
    messages: BTreeMap<EntryId, Vec<KeptRecipient>>,
    /// The bytes that count toward the budget.
    pub(crate) used: u64,
    /// The messages that are delivered again when the outage of their destination is over.
    pub(crate) awaiting: BTreeMap<Destination, BTreeSet<EntryId>>,
    /// The messages from before cluster version 19, which get a copy only once they are renewed.
    pub(crate) unrenewed: BTreeSet<EntryId>,
}

impl KeptIndex {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns all rows, in order of queue ID.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &KeptRecipient> {
        self.messages.values().flatten()
    }

    /// Returns the rows that match `filter`. Those of one message follow each other.
    pub(crate) fn select(&self, filter: &KeptFilter, state: &State) -> Vec<&KeptRecipient> {
        if filter.ids.is_empty() {
            return self.rows().filter(|row| filter.matches(row, state)).collect();
        }
        let named = BTreeSet::from_iter(filter.ids.iter().flat_map(|id| [*id, id.renewed()]));
        self.rows_of(named.iter()).filter(|row| filter.matches(row, state)).collect()
    }

    /// Returns the rows of the messages `ids`.
    pub(crate) fn rows_of<'a>(
        &self,
        ids: impl Iterator<Item = &'a EntryId>,
    ) -> impl Iterator<Item = &KeptRecipient> {
        ids.filter_map(|id| self.messages.get(id)).flatten()
    }

    /// Adds the kept recipients of a message that is not in the index.
    pub(crate) fn insert(&mut self, message: &Message, now: UnixTime) {
        let (id, rows) = (message.id, KeptRecipient::from_message(message, now));
        if rows.is_empty() {
            return;
        }
        for row in &rows {
            self.used += row.bytes;
            if row.awaits_recovery() {
                self.awaiting.entry(row.to.destination()).or_default().insert(id);
            }
        }
        self.unrenewed.extend((message.record() == MessageRecord::Ended).then_some(id));
        self.messages.insert(id, rows);
    }

    pub(crate) fn remove(&mut self, id: EntryId) {
        self.unrenewed.remove(&id);
        for row in self.messages.remove(&id).unwrap_or_default() {
            self.used -= row.bytes;
            let to = row.to.destination();
            if self.awaiting.get_mut(&to).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                self.awaiting.remove(&to);
            }
        }
    }
}
