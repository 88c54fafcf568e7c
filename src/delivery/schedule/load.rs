//! Computes how many connections to each server this host needs, for reporting to the other hosts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::server::Server;
use super::time::ScheduleTime;
use super::{Id, Jobs, Schedule};

/// The number of scanned destinations that adds one `SCAN_PAUSE`. Scanning them takes about 2 ms.
const DESTINATIONS_PER_PAUSE: u32 = 500;
const SCAN_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause between scans. Changed routes and limits take effect within this time.
const SCAN_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Returns how long to wait after a scan of all destinations or servers, so that scans use a fixed
/// fraction of a CPU. A queue of usual size needs no pause.
pub fn scan_pause<I: Id>(schedule: &Schedule<I>) -> Duration {
    let count = u32::try_from(schedule.jobs.numbers.len()).unwrap_or(u32::MAX);
    SCAN_PAUSE_MAX.min(SCAN_PAUSE * (count / DESTINATIONS_PER_PAUSE))
}

/// The connections to a server that this host needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerLoad {
    /// An address that identifies the server.
    pub address: SocketAddr,
    /// The maximum number of connections from the whole fleet to the server.
    pub limit: u32,
    /// The part of the fleet's connection limit that this host may use.
    pub share: u32,
    /// The number of connections that this host has to the server now.
    pub connections: u32,
    /// The number of connections that this host's mail could keep busy, capped at `limit`.
    pub needed: u32,
    /// Whether mail waits only because this host's connection share is too small.
    pub is_short: bool,
}

/// Returns the load of each customer's server that has queued mail or open connections.
pub fn server_loads<I: Id>(schedule: &Schedule<I>, now: Instant) -> Vec<ServerLoad> {
    let now = schedule.epoch.floor(now);
    let all = schedule.servers.rows.iter().filter_map(|row| load(&schedule.jobs, row, now));
    let mut by_address = BTreeMap::<SocketAddr, ServerLoad>::new();
    for load in all {
        // One address has two rows if only some of its destinations use the PROXY protocol.
        by_address.entry(load.address).and_modify(|first| first.add(load)).or_insert(load);
    }
    by_address.into_values().collect()
}

impl ServerLoad {
    fn add(&mut self, other: Self) {
        self.connections += other.connections;
        self.needed = (self.needed + other.needed).min(self.limit);
        self.is_short |= other.is_short;
    }
}

fn load<I: Id>(jobs: &Jobs<I>, server: &Server, now: ScheduleTime) -> Option<ServerLoad> {
    let address = server.key.filter(|key| !key.is_generated)?.address;
    let (concurrency, limit) = (&server.concurrency, server.concurrency.limit());
    let busy = concurrency.connections as usize - server.idle.len();
    let mut needed = busy;
    for number in &server.waiting {
        if needed >= limit as usize {
            break;
        }
        let Some(destination) = jobs.destinations.get(*number) else { continue };
        if destination.needs_connection(&jobs.slab, now) {
            needed += if destination.is_suspended() { 1 } else { destination.due().max(1) };
        }
    }
    // A failing server gets only a probe, and other hosts may be able to reach it.
    let most = concurrency.failing().map_or(limit, |failing| u32::from(now >= failing.probe_at));
    Some(ServerLoad {
        address,
        limit,
        share: concurrency.share(),
        connections: concurrency.connections,
        needed: u32::try_from(needed).unwrap_or(most).min(most),
        is_short: needed > busy && concurrency.needs_larger_share(),
    })
}
