//! The versioned ownership of a message: which host delivers it, and which host has its copy.

use mxfleet_state::HostId;
use mxfleet_util::{Added, Since};
use serde::{Deserialize, Serialize};

use super::codec::Input;

/// The owner, holder and hold of a message: the versioned part of a
/// [`MessageRecord`](super::MessageRecord).
///
/// **Invariant:** each `with_*` method that makes a change returns a value that wins a merge with
/// the old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Ownership {
    /// The major version, which increases when the message gets another owner.
    epoch: u32,
    owner: HostId,
    /// The minor version, which increases with each change that the owner makes.
    sequence: u32,
    /// The host with the copy, or `owner` if there is no copy. An `Option` would cost memory, since
    /// the index has millions of these values.
    holder: HostId,
    parked: bool,
    /// The number of holds and releases by operators, which is odd while the message is on hold.
    /// The count is merged separately, so that a takeover by a host that has missed a hold or
    /// release does not undo it.
    orders: u16,
    /// Whether the message keeps its copy while it is kept. That never changes, and is empty only
    /// for mail from before cluster version 19 (`kept.rs`).
    #[serde(skip_serializing_if = "Added::is_omitted")]
    copies_kept: Added<19, bool>,
}

/// The bits of the stored flags of an ownership.
const PARKED: u8 = 1;
const COPIES_KEPT: u8 = 2;

impl Ownership {
    /// Creates the first version of a message's ownership, which is neither parked nor held.
    pub fn new(owner: HostId, holder: Option<HostId>) -> Self {
        Self { owner, holder: holder.unwrap_or(owner), ..Self::default() }
    }

    /// Merges two ownerships: the higher version wins. The remaining fields break ties, which occur
    /// only if a disk has lost a version.
    pub(super) fn merge(self, other: Self) -> Self {
        let version = |it: &Self| (it.epoch, it.owner, it.sequence, !it.parked, it.holder);
        Self {
            orders: self.orders.max(other.orders),
            copies_kept: self.copies_kept.max(other.copies_kept),
            ..std::cmp::max_by_key(self, other, version)
        }
    }

    /// Returns the host that delivers the message.
    pub fn owner(self) -> HostId {
        self.owner
    }

    /// Returns the host that has the copy, and takes the message over if the owner is lost.
    pub fn holder(self) -> Option<HostId> {
        (self.holder != self.owner).then_some(self.holder)
    }

    /// Returns the owner, followed by the holder if there is one.
    pub fn hosts(self) -> impl Iterator<Item = HostId> {
        std::iter::once(self.owner).chain(self.holder())
    }

    /// Returns the holder if `host` is the owner, the owner if `host` is the holder, and otherwise
    /// `None`.
    pub fn partner_of(self, host: HostId) -> Option<HostId> {
        if host == self.owner { self.holder() } else { (host == self.holder).then_some(self.owner) }
    }

    /// Returns whether the owner promises that no delivery is in progress or will begin, and that
    /// each earlier delivery has its result in the record or is marked as a possible duplicate.
    pub fn is_parked(self) -> bool {
        self.parked
    }

    /// Returns whether an operator has put the message on hold.
    pub fn is_held(self) -> bool {
        self.orders % 2 == 1
    }

    /// Returns whether the message has had another owner.
    pub fn has_moved(self) -> bool {
        self.epoch > 0
    }

    /// Returns whether the message keeps its copy while it is kept.
    pub fn copies_kept(self) -> bool {
        self.copies_kept.get().is_some()
    }

    /// Returns the first version of a message that keeps its copy while it is kept.
    #[must_use]
    pub fn with_copies_kept(self, version: Since<19>) -> Self {
        Self { copies_kept: version.with(true).into(), ..self }
    }

    /// Returns the next version, in which the owner makes or withdraws the promise of
    /// [`Ownership::is_parked`].
    #[must_use]
    pub fn with_parked(self, parked: bool) -> Self {
        Self { sequence: self.sequence.saturating_add(1), parked, ..self }
    }

    /// Returns the next version, in which `holder` has the copy.
    #[must_use]
    pub fn with_holder(self, holder: Option<HostId>) -> Self {
        Self { holder: holder.unwrap_or(self.owner), ..self.with_parked(self.parked) }
    }

    /// Returns the version after a transfer to `owner`, or its takeover. The former owner becomes
    /// the holder, and the message is parked.
    #[must_use]
    pub fn with_owner(self, owner: HostId) -> Self {
        let (epoch, holder) = (self.epoch.saturating_add(1), self.owner);
        Self { epoch, owner, sequence: 0, holder, parked: true, ..self }
    }

    /// Returns the version after an operator holds or releases the message. After 32,767 holds, a
    /// message stays released.
    #[must_use]
    pub fn with_held(self, is_held: bool) -> Self {
        let changes = is_held != self.is_held() && self.orders < u16::MAX - 1;
        Self { orders: self.orders + u16::from(changes), ..self }
    }

    /// Returns whether the entry on `host` is deliverable, held by an operator, or only a copy.
    pub fn hold_for(self, host: HostId) -> Hold {
        match (self.owner == host, self.is_held()) {
            (true, false) => Hold::No,
            (true, true) => Hold::Operator,
            (false, held) => Hold::Copy { held },
        }
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.extend([self.epoch, self.sequence].map(u32::to_le_bytes).as_flattened());
        out.extend([self.owner, self.holder, self.orders].map(u16::to_le_bytes).as_flattened());
        out.push(PARKED * u8::from(self.parked) + COPIES_KEPT * u8::from(self.copies_kept()));
    }

    pub(super) fn decode(input: &mut Input<'_>) -> Option<Self> {
        let (epoch, sequence) = (input.u32()?, input.u32()?);
        let (owner, holder, orders) = (input.u16()?, input.u16()?, input.u16()?);
        let flags = input.u8()?;
        let (parked, copies_kept) = (flags & PARKED != 0, Added::default());
        let read = Self { epoch, owner, sequence, holder, parked, orders, copies_kept };
        Some(if flags & COPIES_KEPT == 0 {
            read
        } else {
            read.with_copies_kept(Since::decoded(()))
        })
    }
}

/// What keeps a host from delivering an entry, if anything. The value follows from the entry's
/// [`Ownership`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Hold {
    /// Nothing keeps this host from delivering the entry.
    No,
    /// An operator has put the entry on hold.
    Operator,
    /// The entry is a copy. Another host delivers the message, unless that host is lost.
    Copy {
        /// Whether an operator has put the message on hold.
        held: bool,
    },
}

impl Hold {
    /// Returns whether an operator has put the entry on hold.
    pub fn is_held(self) -> bool {
        matches!(self, Self::Operator | Self::Copy { held: true })
    }

    /// Returns whether the entry is a copy of another host's message.
    pub fn is_copy(self) -> bool {
        matches!(self, Self::Copy { .. })
    }

    /// Returns whether this host is responsible for delivering the entry.
    pub fn is_ours(self) -> bool {
        !self.is_copy()
    }
}
