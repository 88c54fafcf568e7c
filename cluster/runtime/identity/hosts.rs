//! The hosts of the fleet with their public keys, as one host sends them to another.

use mxfleet_state::hosts::{Hash, Host, PeerMembership};
use mxfleet_state::{HostId, State};
use serde::{Deserialize, Serialize};

/// The hosts of the fleet at one log index.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct HostList {
    pub(crate) applied_index: u64,
    /// The highest host ID that had been assigned at `applied_index`.
    pub(crate) last_id: HostId,
    pub(crate) hosts: Vec<KnownHost>,
}

/// A host in a [`HostList`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownHost {
    pub(crate) id: HostId,
    /// The address at which the host listens for other nodes.
    pub(crate) address: String,
    /// The SHA-256 hash of the host's public key.
    pub(crate) key: Hash,
}

impl HostList {
    pub(crate) fn of(state: &State) -> Self {
        let known =
            |host: &Host| KnownHost { id: host.id, address: host.address.clone(), key: host.key };
        Self {
            applied_index: state.applied_index(),
            last_id: state.hosts().last_id(),
            hosts: state.hosts().iter().map(known).collect(),
        }
    }

    /// Returns whether the node with this ID and key is a member, was removed, has the wrong key,
    /// or is unknown.
    pub(crate) fn peer_membership(&self, node: HostId, key: &Hash) -> PeerMembership {
        match self.hosts.iter().find(|host| host.id == node) {
            Some(host) if host.key == *key => PeerMembership::Member,
            Some(_) => PeerMembership::OtherKey,
            None if node <= self.last_id => PeerMembership::Removed,
            None => PeerMembership::Unknown,
        }
    }
}
