//! Which host delivers a message, which one has its copy, and the version of these facts. Pure.

use mxfleet_cluster::HostId;
use serde::{Deserialize, Serialize};

use super::codec::Input;

/// The versioned part of a [`MessageRecord`](super::MessageRecord).
///
/// **Invariant:** each method that changes it returns a value that wins against the old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Ownership {
    /// Grows when the message gets another owner.
    epoch: u32,
    owner: HostId,
    /// Grows with each change that the owner makes.
    sequence: u32,
    /// The same as `owner` if there is no copy. The index has millions of these values.
    holder: HostId,
    parked: bool,
    /// The number of holds and releases, so it is odd while the message is on hold. It is merged by
    /// itself, so that a takeover by a host that has missed an order does not undo that order.
    orders: u16,
}

impl Ownership {
    /// The first version of a message, which is not parked.
    pub fn new(owner: HostId, holder: Option<HostId>) -> Self {
        Self { owner, holder: holder.unwrap_or(owner), ..Self::default() }
    }

    /// The higher version wins. The remaining fields break ties, which occur only if a disk has
    /// lost a version.
    pub(super) fn merge(self, other: Self) -> Self {
        let version = |it: &Self| (it.epoch, it.owner, it.sequence, !it.parked, it.holder);
        Self { orders: self.orders.max(other.orders), ..std::cmp::max_by_key(self, other, version) }
    }

    /// The host that delivers the message.
    pub fn owner(self) -> HostId {
        self.owner
    }

    /// The host that takes the message over if the owner is lost.
    pub fn holder(self) -> Option<HostId> {
        (self.holder != self.owner).then_some(self.holder)
    }

    /// The owner, and the holder if there is one.
    pub fn hosts(self) -> impl Iterator<Item = HostId> {
        std::iter::once(self.owner).chain(self.holder())
    }

    /// The holder if `host` is the owner, and the owner if it is the holder.
    pub fn partner_of(self, host: HostId) -> Option<HostId> {
        if host == self.owner { self.holder() } else { (host == self.holder).then_some(self.owner) }
    }

    /// Whether the owner promises that no delivery is in progress or will begin, and that each
    /// earlier one has its result in the record or is marked as a possible duplicate.
    pub fn is_parked(self) -> bool {
        self.parked
    }

    /// Whether an operator holds the message.
    pub fn is_held(self) -> bool {
        self.orders % 2 == 1
    }

    /// Whether the message has had another owner.
    pub fn has_moved(self) -> bool {
        self.epoch > 0
    }

    /// The owner makes or withdraws the promise of [`Ownership::is_parked`].
    #[must_use]
    pub fn with_parked(self, parked: bool) -> Self {
        Self { sequence: self.sequence.saturating_add(1), parked, ..self }
    }

    /// The owner names another holder.
    #[must_use]
    pub fn with_holder(self, holder: Option<HostId>) -> Self {
        Self { holder: holder.unwrap_or(self.owner), ..self.with_parked(self.parked) }
    }

    /// A transfer or a takeover. The former owner becomes the holder, and the message is parked.
    #[must_use]
    pub fn with_owner(self, owner: HostId) -> Self {
        let (epoch, holder) = (self.epoch.saturating_add(1), self.owner);
        Self { epoch, owner, sequence: 0, holder, parked: true, orders: self.orders }
    }

    /// An operator holds or releases the message. After 32,767 holds it stays released.
    #[must_use]
    pub fn with_held(self, is_held: bool) -> Self {
        let changes = is_held != self.is_held() && self.orders < u16::MAX - 1;
        Self { orders: self.orders + u16::from(changes), ..self }
    }

    /// What this means for the entry on `host`.
    pub fn hold_on(self, host: HostId) -> Hold {
        match (self.owner == host, self.is_held()) {
            (true, false) => Hold::No,
            (true, true) => Hold::Operator,
            (false, held) => Hold::Copy { held },
        }
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.extend([self.epoch, self.sequence].map(u32::to_le_bytes).as_flattened());
        out.extend([self.owner, self.holder, self.orders].map(u16::to_le_bytes).as_flattened());
        out.push(u8::from(self.parked));
    }

    pub(super) fn decode(input: &mut Input<'_>) -> Option<Self> {
        let (epoch, sequence) = (input.u32()?, input.u32()?);
        let (owner, holder, orders) = (input.u16()?, input.u16()?, input.u16()?);
        Some(Self { epoch, owner, sequence, holder, parked: input.u8()? != 0, orders })
    }
}

/// Why an entry is not delivered at the moment. This follows from its [`Ownership`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Hold {
    /// The entry is delivered.
    No,
    /// An operator holds the entry.
    Operator,
    /// The entry is a copy. Another host delivers the message, unless that host is lost.
    Copy {
        /// An operator holds the entry.
        held: bool,
    },
}

impl Hold {
    /// Whether an operator holds the entry.
    pub fn is_held(self) -> bool {
        matches!(self, Self::Operator | Self::Copy { held: true })
    }

    /// Whether the entry is a copy of another host's message.
    pub fn is_copy(self) -> bool {
        matches!(self, Self::Copy { .. })
    }

    /// Whether this host is responsible for the entry.
    pub fn is_ours(self) -> bool {
        !self.is_copy()
    }
}
