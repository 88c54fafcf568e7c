//! One entry of the in-memory index: the location of a message, its ownership, and the state of its
//! recipients.

use mxfleet_base::share::Author;
use mxfleet_state::{HostId, OwnerId};

use super::format::Location;
use super::item::{Parties, UpdateItem};
use super::merge::Progress;
use super::state::{RecipientOutcome, Standing};
use super::{Hold, MessageRecord, Ownership};

const SECOND_US: u64 = 1_000_000;

/// The delivery state of one recipient, as the index keeps it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct RecipientSlot {
    /// The location of the recipient's latest update, or `Location::NONE` if the entry's own record
    /// has the current state.
    pub(super) update: Location,
    /// The time of the next attempt in Unix seconds, for which 32 bits suffice until 2106.
    due_s: u32,
    attempts: u16,
    pub(super) outcome: Option<RecipientOutcome>,
    pub(super) warned: bool,
    /// The customer whose share of the spool the recipient counts against.
    pub(super) owner: Option<OwnerId>,
}

impl RecipientSlot {
    pub(super) fn due_us(self) -> u64 {
        u64::from(self.due_s) * SECOND_US
    }

    pub(super) fn attempts(self) -> u32 {
        u32::from(self.attempts)
    }

    /// Returns whether `update` may change this recipient. The first outcome is final, unless the
    /// recipient is kept.
    pub(super) fn accepts(self, update: UpdateItem, ownership: Ownership) -> bool {
        let UpdateItem::Final { outcome, .. } = update else { return self.outcome.is_none() };
        let is_release = self.is_kept() && outcome == RecipientOutcome::Suppressed;
        is_release || Progress::of(self.outcome, ownership) != Progress::Done
    }

    pub(super) fn is_kept(self) -> bool {
        self.outcome.is_some_and(RecipientOutcome::is_kept)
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

/// The recipient states of an entry, stored inline in the usual case of a single recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Slots {
    One(RecipientSlot),
    Many(Box<[RecipientSlot]>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IndexEntry {
    /// The location of the entry's `Message` or `Commit` record.
    pub(super) home: Location,
    /// The size of the message text. The spool accepts no message whose size needs more than 32
    /// bits.
    bytes: u32,
    ownership: Ownership,
    pub(super) large: bool,
    pub(super) author: Author,
    slots: Slots,
}

impl IndexEntry {
    /// Creates an entry whose record is at `home`, with all recipients undelivered.
    pub(super) fn new(home: Location, bytes: u64, Parties { author, owners }: Parties) -> Self {
        let slot = |owner| RecipientSlot { owner, ..RecipientSlot::default() };
        let slots = match owners[..] {
            [owner] => Slots::One(slot(owner)),
            _ => Slots::Many(owners.into_iter().map(slot).collect()),
        };
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        Self { home, bytes, ownership: Ownership::default(), large: false, author, slots }
    }

    pub(super) fn bytes(&self) -> u64 {
        u64::from(self.bytes)
    }

    /// Returns what keeps the host `node` from delivering the entry, if anything. An entry whose
    /// record has ended belongs to the host that stores it.
    pub(super) fn hold(&self, node: HostId) -> Hold {
        self.ownership.hold_for(if self.is_open() { node } else { self.ownership.owner() })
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

    pub(super) fn slots(&self) -> &[RecipientSlot] {
        match &self.slots {
            Slots::One(slot) => std::slice::from_ref(slot),
            Slots::Many(slots) => slots,
        }
    }

    pub(super) fn slots_mut(&mut self) -> &mut [RecipientSlot] {
        match &mut self.slots {
            Slots::One(slot) => std::slice::from_mut(slot),
            Slots::Many(slots) => slots,
        }
    }

    /// Returns the size of the text inside the entry's own record, which is 0 for a chunked
    /// message.
    pub(super) fn inline_bytes(&self) -> u64 {
        if self.large { 0 } else { self.bytes() }
    }

    /// Returns the length of the entry's own record and of its text in other records.
    pub(super) fn stored_bytes(&self) -> u64 {
        u64::from(self.home.bytes) + self.bytes() - self.inline_bytes()
    }

    pub(super) fn slot_mut(&mut self, recipient: u32) -> Option<&mut RecipientSlot> {
        self.slots_mut().get_mut(usize::try_from(recipient).ok()?)
    }

    /// Applies the ownership and the updates that are stored in the entry's own record.
    pub(super) fn restore_state(&mut self, ownership: Ownership, updates: &[UpdateItem]) {
        self.ownership = ownership;
        for update in updates {
            if let Some(slot) = recipient(*update).and_then(|index| self.slot_mut(index)) {
                slot.apply(*update);
            }
        }
    }

    pub(super) fn progress(&self) -> impl Iterator<Item = Progress> {
        self.slots().iter().map(|slot| Progress::of(slot.outcome, self.ownership))
    }

    /// Returns whether the entry's record has not ended.
    pub(super) fn is_open(&self) -> bool {
        self.progress().any(|progress| progress != Progress::Done)
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.slots().iter().any(|slot| slot.outcome.is_none())
    }

    pub(super) fn is_queued(&self, node: HostId) -> bool {
        self.is_waiting() && self.ownership.owner() == node
    }

    pub(super) fn standing(&self) -> Standing {
        if self.is_waiting() {
            Standing::Waiting
        } else if self
            .slots()
            .iter()
            .any(|slot| slot.outcome == Some(RecipientOutcome::Quarantined))
        {
            Standing::Quarantined
        } else {
            Standing::Failed
        }
    }

    /// Returns whether the host `node` is the one that keeps the entry for some recipient.
    pub(super) fn is_kept_by(&self, node: HostId) -> bool {
        self.has_kept() && self.hold(node).is_ours()
    }

    pub(super) fn has_kept(&self) -> bool {
        self.slots().iter().any(|slot| slot.is_kept())
    }

    pub(super) fn pending_count(&self) -> u64 {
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
