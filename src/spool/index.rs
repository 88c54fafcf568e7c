//! The index in memory: the position of each entry and the state of its recipients.
//!
//! Envelopes stay on disk. An entry with one recipient needs at most 180 bytes, including the map.
//! Only [`super::writer`] changes the index, so it follows the order of the log. The exception is
//! [`Index::merge`], for which order does not matter.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use mxfleet_base::share::Party;
use mxfleet_state::HostId;

use super::changes::Changes;
use super::entry::{IndexEntry, recipient};
use super::format::Location;
use super::item::UpdateItem;
use super::record::{ChunkLocation, EntryChange, RemovalReason};
use super::segments::Segments;
use super::state::{Stats, StatusUpdate};
use super::totals::Totals;
use super::{EntryId, Ownership};

/// The effect that an update has had on an entry of the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Applied {
    /// The number of the segment that holds the entry's own record.
    pub(super) home: u32,
    /// Whether the update ended the entry, which is then no longer in the index.
    pub(super) ends: bool,
}

/// The in-memory index of all entries and segments of the spool.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// The ID of this host.
    pub(super) node: HostId,
    /// The end of the log on stable storage.
    pub(super) synced: Location,
    entries: BTreeMap<EntryId, IndexEntry>,
    /// The locations of the chunks of each large message.
    parts: HashMap<EntryId, Box<[ChunkLocation]>>,
    /// The location of the latest ownership update, for entries whose ownership has changed since
    /// their own record was written.
    ownership_updates: HashMap<EntryId, Location>,
    pub(super) segments: Segments,
    pub(super) totals: Totals,
    /// The oldest entry that this host has to deliver.
    oldest: Option<EntryId>,
    pub(super) changes: Changes,
    /// This host's entries whose kept recipients may have changed since the last
    /// [`super::Spool::take_kept_changes`].
    pub(super) kept_changes: BTreeSet<EntryId>,
}

impl Index {
    pub(super) fn new(node: HostId) -> Self {
        Self { node, ..Self::default() }
    }

    pub(super) fn get(&self, id: EntryId) -> Option<&IndexEntry> {
        self.entries.get(&id)
    }

    pub(super) fn parts(&self, id: EntryId) -> &[ChunkLocation] {
        self.parts.get(&id).map_or(&[], |parts| parts)
    }

    pub(super) fn ownership_update(&self, id: EntryId) -> Option<Location> {
        self.ownership_updates.get(&id).copied()
    }

    pub(super) fn ids(&self) -> Vec<EntryId> {
        self.entries.iter().filter(|(_, entry)| entry.is_waiting()).map(|(id, _)| *id).collect()
    }

    /// Returns the first ID after `after`.
    pub(super) fn next_id(&self, after: Option<EntryId>) -> Option<EntryId> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.entries.range((start, Bound::Unbounded)).next().map(|(id, _)| *id)
    }

    /// Returns the ownership of each message and copy that has not ended, oldest first.
    pub(super) fn ownerships(&self) -> impl Iterator<Item = (EntryId, Ownership)> {
        let open = self.entries.iter().filter(|(_, entry)| entry.is_open());
        open.map(|(id, entry)| (*id, entry.ownership()))
    }

    /// Merges `ownership` into the ownership of entry `id`, if the entry exists.
    pub(super) fn merge(&mut self, id: EntryId, ownership: Ownership) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        self.totals.count(self.node, id, entry, -1);
        let was_kept = entry.is_kept_by(self.node);
        entry.merge(ownership);
        self.kept_changes.extend((was_kept != entry.is_kept_by(self.node)).then_some(id));
        self.totals.count(self.node, id, entry, 1);
        match entry.is_queued(self.node) {
            true => self.oldest = Some(self.oldest.map_or(id, |oldest| oldest.min(id))),
            false => self.advance_oldest(id),
        }
    }

    /// Charges the entry `id` to `cause` as well as to its own party, if the entry exists.
    pub(super) fn set_cause(&mut self, id: EntryId, cause: Party) {
        let Some(entry) = self.entries.get(&id) else { return };
        self.totals.count(self.node, id, entry, -1);
        self.totals.causes.insert(id, cause);
        self.totals.count(self.node, id, entry, 1);
    }

    /// Returns the IDs of the entries in `segment` that wait for a delivery.
    pub(super) fn ids_in(&self, segment: u32) -> Vec<EntryId> {
        let inside = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.home.segment == segment && entry.is_waiting());
        inside.map(|(id, _)| *id).collect()
    }

    /// Adds an entry, replacing any older entry with the same ID.
    pub(super) fn insert(&mut self, id: EntryId, mut entry: IndexEntry, parts: &[ChunkLocation]) {
        let new = entry.home.segment;
        if let Some(old) = self.remove(id) {
            self.segments.note_replaced(old.home.segment, new);
        }
        entry.large = !parts.is_empty();
        self.totals.count(self.node, id, &entry, 1);
        self.kept_changes.extend(entry.is_kept_by(self.node).then_some(id));
        if entry.is_queued(self.node) {
            self.oldest = Some(self.oldest.map_or(id, |oldest| oldest.min(id)));
        }
        self.keep_record(&entry, parts);
        if entry.large {
            self.parts.insert(id, parts.into());
        }
        self.entries.insert(id, entry);
    }

    /// Applies an update whose record is at `at`. Returns `None` if the update has no effect,
    /// because the entry or recipient has ended or never existed.
    pub(super) fn apply(
        &mut self,
        id: EntryId,
        update: UpdateItem,
        at: Location,
    ) -> Option<Applied> {
        if let UpdateItem::Ownership(ownership) = update {
            self.merge(id, ownership);
        }
        let entry = self.entries.get_mut(&id)?;
        let (home, ownership) = (entry.home.segment, entry.ownership());
        let (was_open, had_kept) = (entry.is_open(), entry.has_kept());
        let before = match recipient(update) {
            Some(recipient) => {
                entry.slot_mut(recipient).filter(|slot| slot.accepts(update, ownership))?;
                self.totals.count(self.node, id, entry, -1);
                let slot = entry.slot_mut(recipient)?;
                slot.apply(update);
                let before = std::mem::replace(&mut slot.update, at);
                self.totals.count(self.node, id, entry, 1);
                before
            }
            None => self.ownership_updates.insert(id, at).unwrap_or_default(),
        };
        self.segments.release(before);
        self.segments.add_live(at);
        let (is_open, has_kept) = (entry.is_open(), entry.has_kept());
        if matches!(update, UpdateItem::Final { .. }) {
            let is_ours = entry.hold(self.node).is_ours();
            self.kept_changes.extend((is_ours && (had_kept || has_kept)).then_some(id));
            if was_open {
                self.changes.add(id, ownership, !is_open);
            }
        }
        if !entry.is_waiting() {
            self.advance_oldest(id);
        }
        let ends = !is_open && !has_kept;
        if ends {
            self.finish(id, at);
        }
        Some(Applied { home, ends })
    }

    /// Applies a new change whose record is at `at`. Returns `None` if the change has no effect.
    ///
    /// An entry whose record has ended (`kept.rs`) has no copy, and no transfer changes it. Recovery
    /// cannot apply these rules, because compaction changes the order of updates and outcomes.
    pub(super) fn change(
        &mut self,
        id: EntryId,
        change: &EntryChange,
        at: Location,
    ) -> Option<Applied> {
        match change {
            EntryChange::Update(StatusUpdate::Ownership(_))
            | EntryChange::Removal(RemovalReason::Transferred)
                if !self.get(id)?.is_open() =>
            {
                return None;
            }
            // Another host may name a kept outcome first, and send its reply and time later. The
            // reverse order must not erase them.
            EntryChange::Update(StatusUpdate::Final { recipient, outcome, at_us: 0, .. })
                if outcome.is_kept()
                    && self.get(id)?.slots().get(*recipient as usize)?.is_kept() =>
            {
                return None;
            }
            EntryChange::Update(update) => {
                let applied = self.apply(id, UpdateItem::from(update), at)?;
                if self
                    .get(id)
                    .is_none_or(|entry| entry.is_open() || entry.ownership().owner() == self.node)
                {
                    return Some(applied);
                }
            }
            EntryChange::Removal(_) => {}
        }
        self.finish(id, at).map(|home| Applied { home, ends: true })
    }

    /// Removes an entry that the record `at` has ended. Returns the segment that held the
    /// entry.
    pub(super) fn finish(&mut self, id: EntryId, at: Location) -> Option<u32> {
        let home = self.remove(id)?.home.segment;
        self.segments.note_ending(at, home);
        Some(home)
    }

    /// Points an entry to `home`, where the compaction of segment `from` has copied it in the state
    /// of `snapshot`. Later updates still apply. Returns `false` if the entry has ended or moved
    /// meanwhile.
    pub(super) fn relocate(
        &mut self,
        id: EntryId,
        snapshot: &IndexEntry,
        (from, home): (u32, Location),
        parts: &[ChunkLocation],
    ) -> bool {
        let Some(entry) = self.entries.get(&id).filter(|entry| entry.home == snapshot.home) else {
            return false;
        };
        let (old, mut moved) = (entry.clone(), entry.clone());
        moved.home = home;
        let old_parts = self.parts.remove(&id).unwrap_or_default();
        self.release_record(&old, &old_parts);
        // The old record cannot come back once `from` is gone: either it is there, or it refers to
        // chunks there. So the other segments of a large message need not be rewritten.
        self.segments.note_replaced(from, home.segment);
        if parts.iter().all(|part| part.segment != old.home.segment) {
            self.segments.mark_dead_text(old.home.segment);
        }
        self.totals.count(self.node, id, &old, -1);
        self.totals.count(self.node, id, &moved, 1);
        for (slot, then) in moved.slots_mut().iter_mut().zip(snapshot.slots()) {
            if slot.update == then.update {
                self.segments.release(slot.update);
                slot.update = Location::NONE;
            }
        }
        self.keep_record(&moved, parts);
        if moved.large {
            self.parts.insert(id, parts.into());
        }
        self.entries.insert(id, moved);
        true
    }

    /// Releases the ownership update at `then`, which compaction has folded into the entry's own
    /// record, unless a newer update exists.
    pub(super) fn ownership_folded(&mut self, id: EntryId, then: Option<Location>) {
        if then.is_some() && self.ownership_updates.get(&id).copied() == then {
            self.ownership_updates.remove(&id);
            self.segments.release(then.unwrap_or_default());
        }
    }

    /// Records that an update was copied from `from` to `to`. Returns `false` if the update has
    /// been superseded.
    pub(super) fn move_update(
        &mut self,
        id: EntryId,
        update: UpdateItem,
        from: Location,
        to: Location,
    ) -> bool {
        let place = match recipient(update) {
            Some(recipient) => self
                .entries
                .get_mut(&id)
                .and_then(|entry| entry.slot_mut(recipient))
                .map(|slot| &mut slot.update),
            None => self.ownership_updates.get_mut(&id),
        };
        let Some(place) = place.filter(|place| **place == from) else { return false };
        *place = to;
        self.segments.release(from);
        self.segments.add_live(to);
        true
    }

    /// Returns whether the update at `at` is still the latest for its recipient, or for the entry's
    /// ownership.
    pub(super) fn is_latest_update(&self, id: EntryId, update: UpdateItem, at: Location) -> bool {
        match recipient(update).map(usize::try_from) {
            Some(Ok(index)) => {
                let slot = self.entries.get(&id).and_then(|entry| entry.slots().get(index));
                slot.is_some_and(|slot| slot.update == at)
            }
            Some(Err(_)) => false,
            None => self.ownership_update(id) == Some(at),
        }
    }

    /// Returns the spool's statistics, with the count of corrupt records left at 0.
    pub(super) fn stats(&self) -> Stats {
        Stats {
            messages: self.totals.messages,
            copies: self.totals.copies,
            kept: self.totals.kept,
            quarantined: self.totals.quarantined,
            kept_copies: self.totals.kept_copies,
            recipients: self.totals.recipients,
            held: self.totals.held,
            bytes: self.totals.bytes,
            oldest: self.oldest.map(EntryId::time),
            segments: self.segments.len() as u64,
            segment_bytes: self.segments.iter().map(|(_, s)| u64::from(s.end)).sum(),
            corrupt: 0,
        }
    }

    fn advance_oldest(&mut self, id: EntryId) {
        if self.oldest == Some(id) {
            // Entries mostly end in order, so the search for the next oldest is short.
            let mut later = self.entries.range(id..);
            self.oldest = later.find(|(_, entry)| entry.is_queued(self.node)).map(|(id, _)| *id);
        }
    }

    fn remove(&mut self, id: EntryId) -> Option<IndexEntry> {
        let entry = self.entries.remove(&id)?;
        self.totals.count(self.node, id, &entry, -1);
        self.totals.causes.remove(&id);
        self.kept_changes.extend(entry.is_kept_by(self.node).then_some(id));
        self.advance_oldest(id);
        let parts = if entry.large { self.parts.remove(&id) } else { None }.unwrap_or_default();
        self.release_record(&entry, &parts);
        records(&entry, &parts).for_each(|record| self.segments.mark_dead_text(record.segment));
        for slot in entry.slots() {
            self.segments.release(slot.update);
        }
        if let Some(update) = self.ownership_updates.remove(&id) {
            self.segments.release(update);
        }
        Some(entry)
    }

    fn keep_record(&mut self, entry: &IndexEntry, parts: &[ChunkLocation]) {
        records(entry, parts).for_each(|record| self.segments.add_live(record));
    }

    fn release_record(&mut self, entry: &IndexEntry, parts: &[ChunkLocation]) {
        records(entry, parts).for_each(|record| self.segments.release(record));
    }
}

/// Returns the records with the envelope and the text of an entry.
fn records(entry: &IndexEntry, parts: &[ChunkLocation]) -> impl Iterator<Item = Location> {
    parts.iter().map(|part| part.record()).chain([entry.home])
}

#[cfg(test)]
mod tests;
