//! Why an entry is not delivered at the moment.

use mxfleet_cluster::HostId;

use super::codec::Input;

/// Why an entry is not delivered at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Hold {
    /// The entry is delivered.
    #[default]
    No,
    /// An operator holds the entry.
    Operator,
    /// The entry is a copy since its transfer to another host, which may not know that yet.
    Outgoing {
        /// The number of the other host.
        to: HostId,
        /// An operator holds the entry.
        held: bool,
    },
    /// The entry is a copy. Another host delivers the message, unless that host is lost.
    Copy {
        /// The number of the other host.
        owner: HostId,
        /// An operator holds the entry.
        held: bool,
    },
}

impl Hold {
    /// Whether an operator holds the entry.
    pub fn is_held(self) -> bool {
        match self {
            Self::No => false,
            Self::Operator => true,
            Self::Outgoing { held, .. } | Self::Copy { held, .. } => held,
        }
    }

    /// Whether the entry is a copy of another host's message.
    pub fn is_copy(self) -> bool {
        self.owner().is_some()
    }

    /// The host whose message the entry is a copy of.
    pub fn owner(self) -> Option<HostId> {
        match self {
            Self::No | Self::Operator => None,
            Self::Outgoing { to: owner, .. } | Self::Copy { owner, .. } => Some(owner),
        }
    }

    /// The hold after a transfer has ended, or after the owner of a copy was lost.
    pub fn after_transfer(self) -> Self {
        if self.is_held() { Self::Operator } else { Self::No }
    }

    /// Whether this host is responsible for the entry.
    pub fn is_ours(self) -> bool {
        matches!(self, Self::No | Self::Operator)
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        let Small([code, node @ ..]) = self.into();
        out.push(code);
        if !self.is_ours() {
            out.extend_from_slice(&node);
        }
    }

    pub(super) fn decode(input: &mut Input<'_>) -> Option<Self> {
        Some(match input.u8()? {
            0 => Self::No,
            1 => Self::Operator,
            4 => Self::Outgoing { to: input.u16()?, held: false },
            5 => Self::Outgoing { to: input.u16()?, held: true },
            6 => Self::Copy { owner: input.u16()?, held: false },
            7 => Self::Copy { owner: input.u16()?, held: true },
            _ => return None,
        })
    }
}

/// A hold in three bytes, because the index has millions of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Small([u8; 3]);

impl From<Hold> for Small {
    fn from(hold: Hold) -> Self {
        let (code, node) = match hold {
            Hold::No => (0, 0),
            Hold::Operator => (1, 0),
            Hold::Outgoing { to, held: false } => (4, to),
            Hold::Outgoing { to, held: true } => (5, to),
            Hold::Copy { owner, held: false } => (6, owner),
            Hold::Copy { owner, held: true } => (7, owner),
        };
        let [low, high] = node.to_le_bytes();
        Self([code, low, high])
    }
}

impl From<Small> for Hold {
    fn from(Small([code, low, high]): Small) -> Self {
        let node = u16::from_le_bytes([low, high]);
        match code {
            1 => Self::Operator,
            4 => Self::Outgoing { to: node, held: false },
            5 => Self::Outgoing { to: node, held: true },
            6 => Self::Copy { owner: node, held: false },
            7 => Self::Copy { owner: node, held: true },
            _ => Self::No,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_hold_can_be_decoded() {
        for hold in [
            Hold::No,
            Hold::Operator,
            Hold::Outgoing { to: 258, held: false },
            Hold::Outgoing { to: 3, held: true },
            Hold::Copy { owner: 2, held: false },
            Hold::Copy { owner: 300, held: true },
        ] {
            let mut bytes = Vec::new();
            hold.encode(&mut bytes);
            let mut input = Input(&bytes);
            assert_eq!(Hold::decode(&mut input), Some(hold));
            assert!(input.0.is_empty());
            assert_eq!(Hold::from(Small::from(hold)), hold);
        }
        assert_eq!(Hold::decode(&mut Input(&[4, 1])), None);
        assert_eq!(Hold::decode(&mut Input(&[9])), None);
    }
}
