//! The index in memory: the position of each entry and the state of its recipients.
//!
//! Envelopes stay on disk. An entry with one recipient needs at most 110 bytes, including the map.
//! Only [`super::writer`] changes the index, so it follows the order of the log.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::EntryId;
use super::ends::Ends;
use super::format::Location;
use super::hold::{Hold, Small};
use super::item::UpdateItem;
use super::record::{EntryChange, Part, RemovalReason};
use super::segments::{ENTRY_BYTES, Segments, UPDATE_BYTES};
use super::state::{Outcome, Stats, StatusUpdate};
use super::totals::Totals;

const SECOND_US: u64 = 1_000_000;

/// The state of one recipient.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Slot {
    /// The record of its latest update; none if the entry's own record has the current state.
    pub(super) update: Location,
    /// In seconds since 1970, which is sufficient until 2106.
    due_s: u32,
    attempts: u16,
    pub(super) outcome: Option<Outcome>,
    pub(super) warned: bool,
}

impl Slot {
    pub(super) fn due_us(self) -> u64 {
        u64::from(self.due_s) * SECOND_US
    }

    pub(super) fn attempts(self) -> u32 {
        u32::from(self.attempts)
    }

    /// The first outcome stands. The only later change is the release of kept mail.
    fn accepts(self, update: UpdateItem) -> bool {
        let is_release = matches!(update, UpdateItem::Final { outcome: Outcome::Suppressed, .. });
        self.outcome.is_none() || (self.is_kept() && is_release)
    }

    pub(super) fn is_kept(self) -> bool {
        self.outcome == Some(Outcome::Kept)
    }

    fn apply(&mut self, update: UpdateItem) {
        match update {
            UpdateItem::Final { outcome, .. } => {
                (self.outcome, self.due_s, self.attempts) = (Some(outcome), 0, 0);
                self.warned = false;
            }
            UpdateItem::Deferred { attempts, due_us, warned, .. } => {
                self.warned = warned;
                self.due_s = u32::try_from(due_us / SECOND_US).unwrap_or(u32::MAX);
                self.attempts = u16::try_from(attempts).unwrap_or(u16::MAX);
            }
            UpdateItem::Hold(_) => {}
        }
    }
}

/// The recipients of an entry. Nearly always there is one.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Slots {
    One(Slot),
    Many(Box<[Slot]>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IndexEntry {
    /// The position of its `Message` or `Commit` record.
    pub(super) home: Location,
    /// Size of its text. Larger messages are not accepted.
    bytes: u32,
    hold: Small,
    large: bool,
    slots: Slots,
}

impl IndexEntry {
    /// An entry whose record is at `home`.
    pub(super) fn new(home: Location, bytes: u64, recipients: usize) -> Self {
        let slots = match recipients {
            1 => Slots::One(Slot::default()),
            count => Slots::Many(vec![Slot::default(); count].into()),
        };
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        Self { home, bytes, hold: Small::default(), large: false, slots }
    }

    pub(super) fn bytes(&self) -> u64 {
        u64::from(self.bytes)
    }

    /// Why the entry is not delivered at the moment.
    pub(super) fn hold(&self) -> Hold {
        self.hold.into()
    }

    pub(super) fn slots(&self) -> &[Slot] {
        match &self.slots {
            Slots::One(slot) => std::slice::from_ref(slot),
            Slots::Many(slots) => slots,
        }
    }

    fn slots_mut(&mut self) -> &mut [Slot] {
        match &mut self.slots {
            Slots::One(slot) => std::slice::from_mut(slot),
            Slots::Many(slots) => slots,
        }
    }

    /// Size of the text in the entry's own record.
    pub(super) fn inline_bytes(&self) -> u64 {
        if self.large { 0 } else { self.bytes() }
    }

    fn slot_mut(&mut self, recipient: u32) -> Option<&mut Slot> {
        self.slots_mut().get_mut(usize::try_from(recipient).ok()?)
    }

    /// Apply the state in the entry's own record.
    pub(super) fn fold(&mut self, hold: Hold, updates: &[UpdateItem]) {
        self.hold = hold.into();
        for update in updates {
            if let Some(slot) = recipient(*update).and_then(|index| self.slot_mut(index)) {
                slot.apply(*update);
            }
        }
    }

    /// What it adds to [`Totals`].
    fn sums(&self) -> (Hold, u64, u64) {
        (self.hold(), self.pending(), self.bytes())
    }

    /// Whether a recipient has no outcome yet. Other entries exist only as kept mail.
    pub(super) fn is_open(&self) -> bool {
        self.slots().iter().any(|slot| slot.outcome.is_none())
    }

    fn is_queued(&self) -> bool {
        self.is_open() && !self.hold().is_copy()
    }

    fn has_kept(&self) -> bool {
        self.slots().iter().any(|slot| slot.is_kept())
    }

    pub(super) fn pending(&self) -> u64 {
        self.slots().iter().filter(|slot| slot.outcome.is_none()).count() as u64
    }
}

fn recipient(update: UpdateItem) -> Option<u32> {
    match update {
        UpdateItem::Final { recipient, .. } | UpdateItem::Deferred { recipient, .. } => {
            Some(recipient)
        }
        UpdateItem::Hold(_) => None,
    }
}

/// The effect of an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Applied {
    /// The segment of the entry's record.
    pub(super) home: u32,
    /// The update ended the entry, which is no longer in the index.
    pub(super) ends: bool,
}

/// All entries and segments.
#[derive(Debug, Default)]
pub(super) struct Index {
    entries: BTreeMap<EntryId, IndexEntry>,
    /// The chunks of large messages.
    parts: HashMap<EntryId, Box<[Part]>>,
    /// The latest change of the hold, for entries with one since their record was written.
    holds: HashMap<EntryId, Location>,
    pub(super) segments: Segments,
    totals: Totals,
    /// The oldest entry that this host has to deliver.
    oldest: Option<EntryId>,
    pub(super) ends: Ends,
    /// See [`super::Spool::take_kept_changes`].
    pub(super) kept_changes: BTreeSet<EntryId>,
}

impl Index {
    pub(super) fn get(&self, id: EntryId) -> Option<&IndexEntry> {
        self.entries.get(&id)
    }

    pub(super) fn parts(&self, id: EntryId) -> &[Part] {
        self.parts.get(&id).map_or(&[], |parts| parts)
    }

    pub(super) fn hold_of(&self, id: EntryId) -> Option<Location> {
        self.holds.get(&id).copied()
    }

    pub(super) fn ids(&self) -> Vec<EntryId> {
        self.entries.iter().filter(|(_, entry)| entry.is_open()).map(|(id, _)| *id).collect()
    }

    /// Entries with such a hold.
    pub(super) fn with_hold(&self, is_wanted: impl Fn(Hold) -> bool) -> Vec<(EntryId, Hold)> {
        let wanted =
            self.entries.iter().filter(|(_, entry)| entry.is_open() && is_wanted(entry.hold()));
        wanted.map(|(id, entry)| (*id, entry.hold())).collect()
    }

    /// The entries whose record is in a segment.
    pub(super) fn ids_in(&self, segment: u32) -> Vec<EntryId> {
        let inside = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.home.segment == segment && entry.is_open());
        inside.map(|(id, _)| *id).collect()
    }

    /// Add an entry. It replaces an older copy with the same ID.
    pub(super) fn insert(&mut self, id: EntryId, mut entry: IndexEntry, parts: &[Part]) {
        let new = entry.home.segment;
        if let Some(old) = self.remove(id) {
            self.segments.replaced(old.home.segment, new);
        }
        self.totals.add(entry.sums());
        self.kept_changes.extend(entry.has_kept().then_some(id));
        if entry.is_queued() {
            self.oldest = Some(self.oldest.map_or(id, |oldest| oldest.min(id)));
        }
        entry.large = !parts.is_empty();
        self.keep_record(&entry, parts);
        if entry.large {
            self.parts.insert(id, parts.into());
        }
        self.entries.insert(id, entry);
    }

    /// Apply an update whose record is at `at`. `None` if it has no effect: the entry or recipient
    /// has ended or never existed.
    pub(super) fn apply(
        &mut self,
        id: EntryId,
        update: UpdateItem,
        at: Location,
    ) -> Option<Applied> {
        let entry = self.entries.get_mut(&id)?;
        let (home, sums) = (entry.home.segment, entry.sums());
        let (was_open, had_kept) = (entry.is_open(), entry.has_kept());
        let before = match recipient(update) {
            Some(recipient) => {
                let slot = entry.slot_mut(recipient).filter(|slot| slot.accepts(update))?;
                slot.apply(update);
                std::mem::replace(&mut slot.update, at)
            }
            None => {
                let UpdateItem::Hold(hold) = update else { return None };
                entry.hold = hold.into();
                if entry.is_queued() {
                    self.oldest = Some(self.oldest.map_or(id, |oldest| oldest.min(id)));
                }
                self.holds.insert(id, at).unwrap_or_default()
            }
        };
        self.totals.subtract(sums);
        self.totals.add(entry.sums());
        self.segments.release(before.segment, UPDATE_BYTES);
        self.segments.keep(at.segment, UPDATE_BYTES);
        let (is_open, has_kept) = (entry.is_open(), entry.has_kept());
        self.kept_changes.extend((had_kept || has_kept).then_some(id));
        if was_open && !is_open {
            self.ends.add(id);
            self.leave_queue(id);
        }
        let ends = !is_open && !has_kept;
        if ends {
            self.finish(id, at.segment);
        }
        Some(Applied { home, ends })
    }

    /// Apply a new change whose record is at `at`. `None` if it has no effect.
    ///
    /// Kept mail is no business of other hosts: it has no copy, and no transfer changes it. Recovery
    /// cannot apply these rules, because compaction changes the order of holds and outcomes.
    pub(super) fn change(
        &mut self,
        id: EntryId,
        change: &EntryChange,
        at: Location,
    ) -> Option<Applied> {
        match change {
            EntryChange::Update(StatusUpdate::Hold(_))
            | EntryChange::Removal(RemovalReason::Transferred)
                if !self.get(id)?.is_open() =>
            {
                return None;
            }
            EntryChange::Update(update) => {
                let applied = self.apply(id, UpdateItem::from(update), at)?;
                if self.get(id).is_none_or(|entry| entry.is_open() || entry.hold().is_ours()) {
                    return Some(applied);
                }
            }
            EntryChange::Removal(_) => {}
        }
        self.finish(id, at.segment).map(|home| Applied { home, ends: true })
    }

    /// End an entry because of a record in segment `at`. Returns the segment of the entry.
    pub(super) fn finish(&mut self, id: EntryId, at: u32) -> Option<u32> {
        let home = self.remove(id)?.home.segment;
        self.segments.ended(at, home);
        Some(home)
    }

    /// An entry was copied to `home` in the state of `snapshot`. Later updates still apply.
    pub(super) fn rehome(
        &mut self,
        id: EntryId,
        snapshot: &IndexEntry,
        home: Location,
        parts: &[Part],
    ) -> bool {
        let Some(entry) = self.entries.get(&id).filter(|entry| entry.home == snapshot.home) else {
            return false;
        };
        let (old, mut moved) = (entry.clone(), entry.clone());
        moved.home = home;
        let old_parts = self.parts.remove(&id).unwrap_or_default();
        self.release_record(&old, &old_parts);
        self.segments.replaced(old.home.segment, home.segment);
        for (slot, then) in moved.slots_mut().iter_mut().zip(snapshot.slots()) {
            if slot.update == then.update {
                self.segments.release(slot.update.segment, UPDATE_BYTES);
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

    /// The latest hold of an entry is now part of its own record.
    pub(super) fn hold_folded(&mut self, id: EntryId, then: Option<Location>) {
        if then.is_some() && self.holds.get(&id).copied() == then {
            self.holds.remove(&id);
            self.segments.release(then.unwrap_or_default().segment, UPDATE_BYTES);
        }
    }

    /// The record of an update was copied from `from` to `to`.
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
            None => self.holds.get_mut(&id),
        };
        let Some(place) = place.filter(|place| **place == from) else { return false };
        *place = to;
        self.segments.release(from.segment, UPDATE_BYTES);
        self.segments.keep(to.segment, UPDATE_BYTES);
        true
    }

    /// Whether the record of an update at `at` is the latest one of its recipient.
    pub(super) fn needs_update(&self, id: EntryId, update: UpdateItem, at: Location) -> bool {
        match recipient(update).map(usize::try_from) {
            Some(Ok(index)) => {
                let slot = self.entries.get(&id).and_then(|entry| entry.slots().get(index));
                slot.is_some_and(|slot| slot.update == at)
            }
            Some(Err(_)) => false,
            None => self.hold_of(id) == Some(at),
        }
    }

    /// The statistics, except for the quarantine.
    pub(super) fn stats(&self) -> Stats {
        Stats {
            messages: self.entries.len() as u64 - self.totals.copies - self.totals.kept,
            kept: self.totals.kept,
            copies: self.totals.copies,
            recipients: self.totals.recipients,
            held: self.totals.held,
            bytes: self.totals.bytes,
            oldest: self.oldest.map(EntryId::time),
            segments: self.segments.len() as u64,
            segment_bytes: self.segments.iter().map(|(_, s)| u64::from(s.end)).sum(),
            quarantined: 0,
        }
    }

    fn leave_queue(&mut self, id: EntryId) {
        if self.oldest == Some(id) {
            // Entries mostly end in order, so this is close.
            let mut later = self.entries.range(id..);
            self.oldest = later.find(|(_, entry)| entry.is_queued()).map(|(id, _)| *id);
        }
    }

    fn remove(&mut self, id: EntryId) -> Option<IndexEntry> {
        let entry = self.entries.remove(&id)?;
        self.totals.subtract(entry.sums());
        self.kept_changes.extend(entry.has_kept().then_some(id));
        self.leave_queue(id);
        let parts = if entry.large { self.parts.remove(&id) } else { None };
        self.release_record(&entry, &parts.unwrap_or_default());
        for slot in entry.slots() {
            self.segments.release(slot.update.segment, UPDATE_BYTES);
        }
        if let Some(hold) = self.holds.remove(&id) {
            self.segments.release(hold.segment, UPDATE_BYTES);
        }
        Some(entry)
    }

    fn keep_record(&mut self, entry: &IndexEntry, parts: &[Part]) {
        self.segments.keep(entry.home.segment, record_bytes(entry));
        for part in parts {
            self.segments.keep(part.segment, u64::from(part.size));
        }
    }

    fn release_record(&mut self, entry: &IndexEntry, parts: &[Part]) {
        self.segments.release(entry.home.segment, record_bytes(entry));
        self.segments.text_died(entry.home.segment);
        for part in parts {
            self.segments.release(part.segment, u64::from(part.size));
            self.segments.text_died(part.segment);
        }
    }
}

/// Live bytes of the entry's own record. Chunks are counted in their segments.
fn record_bytes(entry: &IndexEntry) -> u64 {
    ENTRY_BYTES + entry.inline_bytes()
}

#[cfg(test)]
mod tests;
