//! Reports of hosts about the connections that they need.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ConnectionsView, HostShare, LEASE, SERVERS_MAX, equal_shares, in_service, limit_of};
use crate::clocks::UnixTime;
use crate::state::{CommandError, HostId, Outcome, State};

/// The maximum number of servers that one command reports on.
pub const CONNECTION_REPORTS_MAX: usize = 500;

/// A host's report of how many connections to one server it needs and holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionReport {
    /// An address that identifies the server.
    pub server: SocketAddr,
    /// The maximum number of connections from the whole fleet to the server.
    pub limit: u32,
    /// The connections that the host needs for its backlog; 0 if it has none.
    pub wanted: u32,
    /// The number of connections that the host promises not to exceed from now on.
    pub held: u32,
    /// The log index of the share on which the host based `held`. If the share has changed since,
    /// `held` is ignored.
    pub since: u64,
}

/// Applies a host's reports, and redistributes the connections to each reported server.
pub(in crate::state) fn report(
    state: &mut State,
    at: u64,
    host: HostId,
    reports: &[ConnectionReport],
) -> Outcome {
    if reports.len() > CONNECTION_REPORTS_MAX {
        return Err(CommandError::invalid("a command has at most 500 reports about connections"));
    }
    if state.hosts.get(host).is_none() {
        return Err(CommandError::not_found(format!("no host has the ID {host}")));
    }
    let in_service: Vec<HostId> = in_service(state).collect();
    for report in reports {
        let row = state.connections.rows.get(&report.server).cloned();
        let is_new = row.is_none();
        if is_new && state.connections.rows.len() >= SERVERS_MAX {
            continue; // the equal shares remain
        }
        let mut shares = row.unwrap_or_else(|| equal_shares(state, report.server, report.limit));
        shares.retain(|share| state.hosts.get(share.host).is_some());
        // Hosts that came into service after the row was created start without connections.
        for id in in_service.iter().chain([&host]) {
            if shares.iter().all(|share| share.host != *id) {
                let seen_at = state.clock;
                shares.push(HostShare { seen_at, ..HostShare::new(*id, report.limit) });
            }
        }
        apply(&mut shares, host, report, at, state.clock);
        if is_new {
            shares.iter_mut().for_each(|share| share.since = at);
        }
        distribute(state, report.server, shares, at);
    }
    Ok(reports.len() as u64)
}

fn apply(
    shares: &mut [HostShare],
    host: HostId,
    report: &ConnectionReport,
    at: u64,
    now: UnixTime,
) {
    for share in shares.iter_mut() {
        if share.host != host {
            if now >= share.seen_at + LEASE && share.held + share.wanted > 0 {
                (share.held, share.wanted, share.since) = (0, 0, at);
            }
            continue;
        }
        share.seen_at = now;
        (share.limit, share.wanted) = (report.limit, report.wanted.min(report.limit));
        if share.since == report.since && report.held < share.held {
            (share.held, share.since) = (report.held, at);
        }
    }
}

/// Gives free connections to the hosts that are below their target. Stores the server's row, or
/// deletes it if the shares are equal again.
fn distribute(state: &mut State, server: SocketAddr, mut shares: Vec<HostShare>, at: u64) {
    let targets = ConnectionsView { state }.targets(server, &shares);
    let held = shares.iter().fold(0_u32, |all, share| all.saturating_add(share.held));
    let mut free = limit_of(&shares).saturating_sub(held);
    for (share, target) in shares.iter_mut().zip(&targets) {
        let more = target.saturating_sub(share.held).min(free);
        if more > 0 {
            (share.held, share.since) = (share.held + more, at);
            free -= more;
        }
    }
    let is_equal = shares
        .iter()
        .zip(&targets)
        .all(|(share, target)| share.wanted == 0 && share.held == *target);
    let rows = Arc::make_mut(&mut state.connections.rows);
    if is_equal {
        rows.remove(&server);
    } else {
        rows.insert(server, shares);
    }
}
