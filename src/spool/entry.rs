//! One entry of the index: its position, its record, and the state of its recipients. Pure.

use mxfleet_cluster::HostId;

use super::format::Location;
use super::item::UpdateItem;
use super::state::Outcome;
use super::{Hold, MessageRecord, Ownership};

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
    pub(super) fn accepts(self, update: UpdateItem) -> bool {
        let is_release = matches!(update, UpdateItem::Final { outcome: Outcome::Suppressed, .. });
        self.outcome.is_none() || (self.is_kept() && is_release)
    }

    pub(super) fn is_kept(self) -> bool {
        self.outcome == Some(Outcome::Kept)
    }

    pub(super) fn apply(&mut self, update: UpdateItem) {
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
            UpdateItem::Ownership(_) => {}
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
    ownership: Ownership,
    pub(super) large: bool,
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
        Self { home, bytes, ownership: Ownership::default(), large: false, slots }
    }

    pub(super) fn bytes(&self) -> u64 {
        u64::from(self.bytes)
    }

    /// Why the host `node` does not deliver the entry. Kept mail belongs to the host with its disk.
    pub(super) fn hold(&self, node: HostId) -> Hold {
        self.ownership.hold_on(if self.is_open() { node } else { self.ownership.owner() })
    }

    pub(super) fn ownership(&self) -> Ownership {
        self.ownership
    }

    pub(super) fn merge(&mut self, ownership: Ownership) {
        self.ownership = self.ownership.merge(ownership);
    }

    pub(super) fn record(&self) -> MessageRecord {
        MessageRecord::new(self.ownership, self.slots().iter().map(|slot| slot.outcome).collect())
    }

    pub(super) fn slots(&self) -> &[Slot] {
        match &self.slots {
            Slots::One(slot) => std::slice::from_ref(slot),
            Slots::Many(slots) => slots,
        }
    }

    pub(super) fn slots_mut(&mut self) -> &mut [Slot] {
        match &mut self.slots {
            Slots::One(slot) => std::slice::from_mut(slot),
            Slots::Many(slots) => slots,
        }
    }

    /// Size of the text in the entry's own record.
    pub(super) fn inline_bytes(&self) -> u64 {
        if self.large { 0 } else { self.bytes() }
    }

    pub(super) fn slot_mut(&mut self, recipient: u32) -> Option<&mut Slot> {
        self.slots_mut().get_mut(usize::try_from(recipient).ok()?)
    }

    /// Apply the state in the entry's own record.
    pub(super) fn fold(&mut self, ownership: Ownership, updates: &[UpdateItem]) {
        self.ownership = ownership;
        for update in updates {
            if let Some(slot) = recipient(*update).and_then(|index| self.slot_mut(index)) {
                slot.apply(*update);
            }
        }
    }

    /// Whether a recipient has no outcome yet. Other entries exist only as kept mail.
    pub(super) fn is_open(&self) -> bool {
        self.slots().iter().any(|slot| slot.outcome.is_none())
    }

    pub(super) fn is_queued(&self, node: HostId) -> bool {
        self.is_open() && self.ownership.owner() == node
    }

    pub(super) fn has_kept(&self) -> bool {
        self.slots().iter().any(|slot| slot.is_kept())
    }

    pub(super) fn pending(&self) -> u64 {
        self.slots().iter().filter(|slot| slot.outcome.is_none()).count() as u64
    }
}

pub(super) fn recipient(update: UpdateItem) -> Option<u32> {
    match update {
        UpdateItem::Final { recipient, .. } | UpdateItem::Deferred { recipient, .. } => {
            Some(recipient)
        }
        UpdateItem::Ownership(_) => None,
    }
}
