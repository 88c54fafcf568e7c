//! The hosts of the fleet.
//!
//! The hosts table decides which hosts belong to the fleet; Raft's membership follows it (see
//! `membership/mod.rs`).
//!
//! **Invariant:** host IDs are never reused. An ID up to `last_id` that is not in the table
//! belonged to a removed host. A peer counts as a host only if it proves that it has the key
//! recorded here.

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

pub use cluster::{ClusterCommand, Resealed};
pub use commands::HostCommand;
pub(super) use commands::{due, require_other_in_service};
pub use joining::TOKEN_LIFE_MAX;
use joining::Token;
use mxfleet_util::UnixTime;
pub use node_address::{NodeAddress, NodeAddressError};
pub use outbound::{Announcement, Outbound};
use serde::{Deserialize, Serialize};
pub use state::{Drain, HostState, MovedName};
pub use version::version_of;

use crate::table::{Table, save_whole};
use crate::{CommandError, CommandResult, HostId, State};

const AUTHORITY_BYTES_MAX: usize = 4096;
/// The number of host IDs that a recovered or restored fleet skips: hosts that joined after the
/// backup was made may have used them.
const IDS_SKIPPED: HostId = 100;

/// The SHA-256 hash of a secret or a key.
pub type Hash = [u8; 32];

/// A member of the fleet, with its identity, addresses and service state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The ID that the host got when it joined. IDs are never reused.
    pub id: HostId,
    /// The name that operators use, for example `mx1`.
    pub name: String,
    /// The `address:port` at which other nodes reach the host.
    pub address: String,
    /// The version of mxfleet that the host runs.
    pub version: String,
    /// When the host joined the fleet.
    pub joined_at: UnixTime,
    /// Whether an operator prefers the host as a Raft voter.
    pub preferred: bool,
    /// The newest cluster version that the host understands.
    pub protocol_version: u16,
    /// The addresses at which SMTP clients reach the host. DNS publishes them for its MX names.
    pub addresses: Vec<IpAddr>,
    /// The failure zone of the host: a building, rack or power supply whose hosts may fail
    /// together.
    pub zone: Option<String>,
    /// The EHLO name and source addresses of the host's outbound connections.
    pub outbound: Outbound,
    /// Whether the host is in service, being drained or retired.
    pub state: HostState,
    /// Whether the host runs but cannot accept mail, according to its last report to the leader.
    pub is_failing: bool,
    /// The SHA-256 hash of the host's public key. The key never changes: a host that joins again
    /// gets another ID.
    pub key: Hash,
}

/// The details that a host supplies when it joins the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewHost {
    /// The host name for which the join token was issued.
    pub name: String,
    /// The `address:port` at which other nodes reach the host.
    pub address: String,
    /// The version of mxfleet that the host runs.
    pub version: String,
    /// The SHA-256 hash of the host's public key.
    pub key: [u8; 32],
    /// The newest cluster version that the host understands.
    pub protocol_version: u16,
}

/// Whether a peer that proved an ID and a key is a host of the fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerMembership {
    /// The peer's ID and key match a host of the fleet.
    Member,
    /// The host with the peer's ID was removed.
    Removed,
    /// The host with the peer's ID has another key, so the peer is an impostor.
    OtherKey,
    /// No host has had the peer's ID yet, as far as this node knows.
    Unknown,
}

/// Whether a host is in the fleet, and if not, how it left.
///
/// `RemovedEmpty` and `RemovedLost` are final, so decisions based on them stay valid. `Member` can
/// change, and so can `Unknown`, which a lagging node may see.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Presence {
    /// The host is in the fleet, in service or not, and may have mail at any time.
    Member,
    /// The host was removed after its queue was transferred to other hosts.
    RemovedEmpty,
    /// The host was removed, and mail may have been lost with it.
    RemovedLost,
    /// This node does not know the host ID yet.
    Unknown,
}

impl Host {
    /// Returns whether the host is neither being drained nor retired.
    pub fn is_in_service(&self) -> bool {
        self.state == HostState::InService
    }

    /// Returns whether the host is retired, so that it may be switched off.
    pub fn is_retired(&self) -> bool {
        matches!(self.state, HostState::Retired { .. })
    }
}

/// The table of the fleet's hosts, with the join tokens for new hosts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Hosts {
    rows: Arc<BTreeMap<HostId, Host>>,
    tokens: Arc<BTreeMap<Hash, Token>>,
    last_id: HostId,
    /// IDs of hosts that were removed with an empty queue.
    removed_empty: Arc<BTreeSet<HostId>>,
    /// The certificate of the fleet's CA (DER); `None` until the original CA is replaced.
    authority: Option<Arc<Vec<u8>>>,
    /// The cluster version; `None` until the fleet has its first host.
    pub(crate) version: Option<u16>,
    /// When each present or former delivery address was published to customers. The time is the
    /// epoch if customers needed no advance notice.
    published: Arc<BTreeMap<IpAddr, UnixTime>>,
    /// When the delivery addresses last changed.
    delivery_changed_at: UnixTime,
    announcement: Option<Announcement>,
    /// Whether the fleet was restored from a backup, and has not been activated yet.
    is_standby: bool,
}

impl Table for Hosts {
    save_whole!();
}

impl Hosts {
    /// Returns all hosts, in order of ID.
    pub fn iter(&self) -> impl Iterator<Item = &Host> {
        self.rows.values()
    }

    /// Returns whether the fleet was restored from a backup, and has not been activated yet. The
    /// fleet that made the backup may still run, so the restored fleet must not act on the outside
    /// world.
    pub fn is_standby(&self) -> bool {
        self.is_standby
    }

    /// Returns the host with this ID, unless it is unknown or was removed.
    pub fn get(&self, id: HostId) -> Option<&Host> {
        self.rows.get(&id)
    }

    /// Returns the host with this name, such as `mx1`.
    pub fn named(&self, name: &str) -> Option<&Host> {
        self.iter().find(|host| host.name == name)
    }

    /// Returns whether the host with this ID is in the fleet, and if not, how it left.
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

    /// Returns the host `name` if MX names can point to it: it must be in service and have an
    /// address.
    pub(super) fn require_mx_target(&self, name: &str) -> Result<&Host, CommandError> {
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

    /// Returns the name of a host for use in messages, or `host ID` if the ID is not in the table.
    pub(super) fn name_of(&self, id: HostId) -> String {
        self.get(id).map_or_else(|| format!("host {id}"), |host| host.name.clone())
    }

    pub fn was_removed(&self, id: HostId) -> bool {
        id <= self.last_id && !self.rows.contains_key(&id)
    }

    pub fn last_id(&self) -> HostId {
        self.last_id
    }

    pub fn peer_membership(&self, id: HostId, key: &Hash) -> PeerMembership {
        match self.get(id) {
            Some(host) if host.key == *key => PeerMembership::Member,
            Some(_) => PeerMembership::OtherKey,
            None if self.was_removed(id) => PeerMembership::Removed,
            None => PeerMembership::Unknown,
        }
    }

    /// Returns the certificate of the fleet's CA (DER), or `None` if the original CA was never
    /// replaced.
    pub fn ca_certificate(&self) -> Option<&[u8]> {
        self.authority.as_ref().map(|certificate| certificate.as_slice())
    }

    /// Replaces the fleet's CA, and deletes all join tokens, because they refer to the old CA.
    fn replace_authority(&mut self, certificate: &[u8]) -> CommandResult {
        if certificate.len() > AUTHORITY_BYTES_MAX {
            return Err(CommandError::invalid("the CA certificate is longer than 4096 bytes"));
        }
        self.authority = Some(Arc::new(certificate.to_vec()));
        self.tokens = Arc::default();
        Ok(1)
    }

    fn edit(&mut self, id: HostId, change: impl FnOnce(&mut Host)) -> CommandResult {
        let host = Arc::make_mut(&mut self.rows).get_mut(&id);
        change(host.ok_or_else(|| CommandError::not_found(format!("no host has the ID {id}")))?);
        Ok(1)
    }

    fn remove(&mut self, name: &str) -> CommandResult {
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

    /// Removes all hosts except `id`, after the others were permanently lost.
    fn keep_only(&mut self, id: HostId) {
        Arc::make_mut(&mut self.rows).retain(|row, _| *row == id);
        self.tokens = Arc::default();
        let skipped = self.last_id.saturating_add(IDS_SKIPPED).min(HostId::MAX - IDS_SKIPPED);
        self.last_id = self.last_id.max(skipped);
    }
}

impl State {
    /// Returns the hosts of the fleet.
    pub fn hosts(&self) -> &Hosts {
        &self.hosts
    }

    /// Returns whether `host` accepts mail: it is in service, or is being drained while MX names
    /// may still lead to it. No host of a standby fleet accepts mail.
    pub fn accepts_mail(&self, host: HostId, now: UnixTime) -> bool {
        self.hosts.get(host).is_some_and(|row| match row.state {
            _ if self.hosts.is_standby => false,
            HostState::InService => true,
            HostState::Draining(_) => self.names().leading_to(host, now).next().is_some(),
            HostState::Retired { .. } => false,
        })
    }

    /// Returns whether `host` is lost or failing, so that it accepts no mail although no operator
    /// intended that.
    pub fn is_lost_or_failing(&self, host: HostId) -> bool {
        self.losses.epoch(host).is_some() || self.hosts.get(host).is_some_and(|row| row.is_failing)
    }

    /// Recovers a fleet of which only host `id` is left. The change bypasses the Raft log.
    pub fn keep_only(&mut self, id: HostId) {
        self.save_tenures(|host| host != id);
        self.hosts.keep_only(id);
    }

    /// Restores a fleet in standby, with the new `host` in place of all former hosts. The change
    /// bypasses the Raft log.
    ///
    /// # Errors
    ///
    /// Fails if the name, address or version of `host` is invalid.
    pub fn restore_with(&mut self, host: &NewHost) -> Result<HostId, CommandError> {
        self.keep_only(0);
        self.hosts.is_standby = true;
        self.incidents.forget_notifications();
        self.hosts.add_first(host, self.clock)
    }
}
