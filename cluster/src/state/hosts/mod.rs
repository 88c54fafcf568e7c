//! The hosts of the fleet.
//!
//! This table decides who belongs to the fleet; Raft's membership follows it (see
//! `membership/mod.rs`).
//!
//! **Invariant:** IDs are never reused. An ID up to the last one that is not in the table belonged
//! to a removed host. A peer is a host only if it proves the key that is recorded here.

mod addresses;
mod cluster;
mod commands;
mod drain;
mod joining;
mod node_address;
mod outbound;
mod state;
mod version;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use cluster::{ClusterCommand, Resealed};
pub use commands::HostCommand;
pub(super) use commands::due;
pub(crate) use joining::TOKEN_LIFE_MAX;
use joining::Token;
pub use node_address::{NodeAddress, NodeAddressError};
pub use outbound::{Announcement, Outbound};
pub use state::{Drain, HostState, MovedName};

use super::{CommandError, HostId, Outcome, State};
use crate::clocks::UnixTime;

const AUTHORITY_BYTES_MAX: usize = 4096;
/// IDs that a recovered or restored fleet skips: hosts that joined after the backup was made may
/// have used them.
const IDS_SKIPPED: HostId = 100;

/// SHA-256 of a secret or a key.
pub(crate) type Hash = [u8; 32];

/// A machine of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// Assigned when it joined, never reused.
    pub id: HostId,
    /// The name that operators use, for example `mx1`.
    pub name: String,
    /// Where other nodes reach it: `address:port`.
    pub address: String,
    /// The version of its program.
    pub version: String,
    /// When it joined.
    pub joined_at: UnixTime,
    /// Whether an operator prefers it as a voter.
    pub preferred: bool,
    /// The newest cluster version that it understands.
    pub protocol_version: u16,
    /// Where clients reach it: the addresses in DNS of the names that point to it.
    pub addresses: Vec<IpAddr>,
    /// What it shares with other hosts and can lose with them: a building, a rack, a power supply.
    pub zone: Option<String>,
    /// The connections that it opens.
    pub outbound: Outbound,
    /// Whether it is in service.
    pub state: HostState,
    /// Whether it runs but cannot accept mail, as it has last reported to the leader.
    pub is_failing: bool,
    /// SHA-256 of its public key. It never changes: a host that joins again gets another ID.
    pub(crate) key: Hash,
}

/// A host that joins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewHost {
    /// The name that its token was issued for.
    pub name: String,
    /// Where other nodes reach it: `address:port`.
    pub address: String,
    /// The version of its program.
    pub version: String,
    /// SHA-256 of its public key.
    pub key: [u8; 32],
    /// The newest cluster version that it understands.
    pub protocol_version: u16,
}

/// Whether a peer that proved an ID and a key is a host of the fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It is.
    Member,
    /// The host was removed.
    Removed,
    /// The host has another key: the peer is an impostor.
    OtherKey,
    /// No host has had this ID yet, as far as this node knows.
    Unknown,
}

/// Whether a host is in the fleet, and if not, how it left.
///
/// Apart from `Unknown`, which a node that lags behind may see, and `Member`, this never changes
/// again: decisions based on it stay valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Presence {
    /// It is in the fleet, in service or not. It may have mail at any time.
    Member,
    /// It was removed after its queue was transferred to others.
    RemovedEmpty,
    /// It was removed, and mail may have been lost with it.
    RemovedLost,
    /// This node does not know the ID yet.
    Unknown,
}

impl Host {
    /// Whether it accepts mail and is not being drained.
    pub fn is_in_service(&self) -> bool {
        self.state == HostState::InService
    }

    /// Whether it may be switched off.
    pub fn is_retired(&self) -> bool {
        matches!(self.state, HostState::Retired { .. })
    }
}

/// The hosts, and tokens for new ones.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Hosts {
    rows: Arc<BTreeMap<HostId, Host>>,
    tokens: Arc<BTreeMap<Hash, Token>>,
    last_id: HostId,
    /// IDs of hosts that were removed with an empty queue.
    removed_empty: Arc<BTreeSet<HostId>>,
    /// The certificate of the fleet's CA (DER), once the first one was replaced.
    authority: Option<Arc<Vec<u8>>>,
    /// The cluster version, once there is a host.
    version: Option<u16>,
    /// Since when customers can see each address that mail is or was delivered from. The epoch if
    /// they needed no notice.
    published: Arc<BTreeMap<IpAddr, UnixTime>>,
    /// When the delivery addresses last changed.
    delivery_changed_at: UnixTime,
    announcement: Option<Announcement>,
    /// The fleet was restored from a backup, and has not been put into service.
    is_standby: bool,
}

impl Hosts {
    /// All hosts, in order of ID.
    pub fn iter(&self) -> impl Iterator<Item = &Host> {
        self.rows.values()
    }

    /// Whether the fleet was restored from a backup, and has not been put into service. The fleet
    /// that made the backup may still run, so this one must not act on the outside world.
    pub fn is_standby(&self) -> bool {
        self.is_standby
    }

    /// The host with this ID.
    pub fn get(&self, id: HostId) -> Option<&Host> {
        self.rows.get(&id)
    }

    /// The host of this name.
    pub fn named(&self, name: &str) -> Option<&Host> {
        self.iter().find(|host| host.name == name)
    }

    /// Whether a host with this ID is in the fleet, and if not, how it left.
    pub fn presence(&self, id: HostId) -> Presence {
        if self.rows.contains_key(&id) {
            Presence::Member
        } else if id > self.last_id {
            Presence::Unknown
        } else if self.removed_empty.contains(&id) {
            Presence::RemovedEmpty
        } else {
            Presence::RemovedLost
        }
    }

    pub(super) fn require(&self, name: &str) -> Result<&Host, CommandError> {
        self.named(name).ok_or_else(|| CommandError::not_found(format!("there is no host {name}")))
    }

    /// A host that MX names can point to.
    pub(super) fn require_target(&self, name: &str) -> Result<&Host, CommandError> {
        let host = self.require(name)?;
        match host.state {
            HostState::InService if host.addresses.is_empty() => {
                Err(CommandError::conflict(format!(
                    "host {name} has no address for mail; set one with `mxfleet host set {name} \
                     --address ADDRESS`"
                )))
            }
            HostState::InService => Ok(host),
            HostState::Draining(_) => {
                Err(CommandError::conflict(format!("host {name} is being drained")))
            }
            HostState::Retired { .. } => {
                Err(CommandError::conflict(format!("host {name} is retired")))
            }
        }
    }

    /// The name of a host, for messages.
    pub(super) fn name_of(&self, id: HostId) -> String {
        self.get(id).map_or_else(|| format!("host {id}"), |host| host.name.clone())
    }

    pub(crate) fn was_removed(&self, id: HostId) -> bool {
        id <= self.last_id && !self.rows.contains_key(&id)
    }

    pub(crate) fn last_id(&self) -> HostId {
        self.last_id
    }

    pub(crate) fn standing(&self, id: HostId, key: &Hash) -> Standing {
        match self.get(id) {
            Some(host) if host.key == *key => Standing::Member,
            Some(_) => Standing::OtherKey,
            None if self.was_removed(id) => Standing::Removed,
            None => Standing::Unknown,
        }
    }

    /// The certificate of the fleet's CA (DER); `None` while it is the first one.
    pub(crate) fn authority(&self) -> Option<&[u8]> {
        self.authority.as_ref().map(|certificate| certificate.as_slice())
    }

    /// Replace the CA. Tokens contain the old one, so they become invalid.
    fn replace_authority(&mut self, certificate: &[u8]) -> Outcome {
        if certificate.len() > AUTHORITY_BYTES_MAX {
            return Err(CommandError::invalid("the CA certificate is longer than 4096 bytes"));
        }
        self.authority = Some(Arc::new(certificate.to_vec()));
        self.tokens = Arc::default();
        Ok(1)
    }

    fn edit(&mut self, id: HostId, change: impl FnOnce(&mut Host)) -> Outcome {
        let host = Arc::make_mut(&mut self.rows).get_mut(&id);
        change(host.ok_or_else(|| CommandError::not_found(format!("no host has the ID {id}")))?);
        Ok(1)
    }

    fn remove(&mut self, name: &str) -> Outcome {
        let host = self.require(name)?;
        let (id, state) = (host.id, &host.state);
        if self.rows.len() == 1 {
            return Err(CommandError::conflict(format!("{name} is the only host of the fleet")));
        }
        if matches!(state, HostState::Retired { empty: true, .. }) {
            Arc::make_mut(&mut self.removed_empty).insert(id);
        }
        Arc::make_mut(&mut self.rows).remove(&id);
        Ok(1)
    }

    /// Remove all hosts but one: the others are lost for good.
    fn keep_only(&mut self, id: HostId) {
        Arc::make_mut(&mut self.rows).retain(|row, _| *row == id);
        self.tokens = Arc::default();
        let skipped = self.last_id.saturating_add(IDS_SKIPPED).min(HostId::MAX - IDS_SKIPPED);
        self.last_id = self.last_id.max(skipped);
    }
}

impl State {
    /// Whether the host accepts mail: it is in service, or names that leave it may still lead to
    /// it.
    pub fn accepts_mail(&self, host: HostId, now: UnixTime) -> bool {
        self.hosts.get(host).is_some_and(|row| match row.state {
            _ if self.hosts.is_standby => false,
            HostState::InService => true,
            HostState::Draining(_) => self.names().leading_to(host, now).next().is_some(),
            HostState::Retired { .. } => false,
        })
    }

    /// Whether mail that is sent to a host is not accepted there, against the operators' intent: it
    /// is lost, or failing.
    pub fn is_out(&self, host: HostId) -> bool {
        self.losses.epoch(host).is_some() || self.hosts.get(host).is_some_and(|row| row.is_failing)
    }

    /// Recover a fleet of which only host `id` is left; outside of the log.
    pub(crate) fn keep_only(&mut self, id: HostId) {
        self.remember_hosts(|host| host != id);
        self.hosts.keep_only(id);
    }

    /// Restore a fleet of which no host is left, with a new one; outside of the log.
    pub(crate) fn restore_with(&mut self, host: &NewHost) -> Result<HostId, CommandError> {
        self.keep_only(0);
        self.hosts.is_standby = true;
        self.incidents.forget_notifications();
        self.hosts.add_first(host, self.clock)
    }
}
