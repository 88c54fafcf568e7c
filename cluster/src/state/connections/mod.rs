//! Divides the fleet's connections to each customer's server among the hosts.
//!
//! The limit of connections to a server applies to the whole fleet. Usually each host has an equal
//! share, and there is no row. A host with a backlog reports that it needs more. Then there is a
//! row, hosts that need less give up connections, and the host receives them. When no host needs
//! more than its equal share, the row is deleted.
//!
//! **Invariant:** together, hosts hold no more connections than the limit. A host holds less only
//! after it has reported so itself, because it must close the connections first. The exception is a
//! host that has not reported for [`LEASE`]: usually it is down, and others need its
//! connections.

mod commands;
mod split;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(super) use commands::report;
pub use commands::{CONNECTION_REPORTS_MAX, ConnectionReport};
use split::{equal_share, targets};

use super::State;
use crate::clocks::UnixTime;
use crate::state::HostId;

/// The maximum number of servers whose connections can be shared unequally at once.
const SERVERS_MAX: usize = 10_000;
/// The time without a report after which a host loses its share of a server's connections. Hosts
/// repeat their reports while the server has a row.
const LEASE: Duration = Duration::from_mins(3);

/// One host's share of the connections to one server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostShare {
    pub host: HostId,
    /// The fleet-wide connection limit for the server that this host last reported.
    pub limit: u32,
    /// The number of connections that the host may have open.
    pub held: u32,
    /// The number of connections that the host needs for its backlog, or 0 without a backlog.
    pub wanted: u32,
    /// The log index of the last change of `held`.
    pub since: u64,
    /// When the host last reported or received its share, or the epoch if the server has no row.
    pub seen_at: UnixTime,
}

impl HostShare {
    fn new(host: HostId, limit: u32) -> Self {
        Self { host, limit, held: 0, wanted: 0, since: 0, seen_at: UnixTime::EPOCH }
    }
}

/// A host's current and target share of the connections to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionShare {
    /// The share that the replicated state grants the host now.
    pub current: HostShare,
    /// The number of connections that the host should have. If it holds more, it closes some and
    /// reports that.
    pub target: u32,
    /// The number of connections that the host has while no host needs more than the others.
    pub equal: u32,
    /// Whether another host has a backlog for the same server.
    pub others_wait: bool,
}

/// The servers whose connections are not shared equally.
#[derive(Debug, Clone, Default)]
pub(super) struct Connections {
    rows: Arc<BTreeMap<SocketAddr, Vec<HostShare>>>,
}

impl Connections {
    pub(super) fn rows(&self) -> impl Iterator<Item = (SocketAddr, Vec<HostShare>)> {
        self.rows.iter().map(|(server, shares)| (*server, shares.clone()))
    }

    pub(super) fn restore(&mut self, rows: Vec<(SocketAddr, Vec<HostShare>)>) {
        Arc::make_mut(&mut self.rows).extend(rows);
    }
}

/// A read-only view of how the hosts share the connections to customers' servers.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionsView<'a> {
    pub(super) state: &'a State,
}

impl ConnectionsView<'_> {
    /// Returns the servers whose connections are not shared equally.
    pub fn servers(&self) -> impl Iterator<Item = SocketAddr> {
        self.state.connections.rows.keys().copied()
    }

    /// Returns the share of `host` in the connections to `server`. `limit` is the limit for the
    /// whole fleet, unless hosts with a backlog have reported another.
    pub fn share(&self, server: SocketAddr, host: HostId, limit: u32) -> ConnectionShare {
        let equal = equal_share(server, limit, host, in_service(self.state));
        let Some(shares) = self.state.connections.rows.get(&server) else {
            let current = HostShare { held: equal, ..HostShare::new(host, limit) };
            return ConnectionShare { current, target: equal, equal, others_wait: false };
        };
        let found = shares.iter().zip(self.targets(server, shares)).find(|(s, _)| s.host == host);
        let (current, target) =
            found.map_or((HostShare::new(host, limit), 0), |(share, target)| (*share, target));
        let others_wait = shares.iter().any(|share| share.host != host && share.wanted > 0);
        ConnectionShare { current, target, equal, others_wait }
    }

    fn targets(&self, server: SocketAddr, shares: &[HostShare]) -> Vec<u32> {
        let in_service: Vec<HostId> = in_service(self.state).collect();
        targets(server, limit_of(shares), shares, &in_service, self.state.clock)
    }
}

fn in_service(state: &State) -> impl Iterator<Item = HostId> {
    state.hosts.iter().filter(|host| host.is_in_service()).map(|host| host.id)
}

/// Returns the shares that the hosts in service have while none needs more than the others.
fn equal_shares(state: &State, server: SocketAddr, limit: u32) -> Vec<HostShare> {
    let share = |host| {
        let held = equal_share(server, limit, host, in_service(state));
        HostShare { held, seen_at: state.clock, ..HostShare::new(host, limit) }
    };
    in_service(state).map(share).collect()
}

/// Returns the lowest limit that a host with a backlog has reported. Idle hosts may have an
/// outdated limit, so they count only if no host has a backlog.
fn limit_of(shares: &[HostShare]) -> u32 {
    let needing = shares.iter().filter(|share| share.wanted > 0).map(|share| share.limit).min();
    needing.or_else(|| shares.iter().map(|share| share.limit).min()).unwrap_or(0)
}
