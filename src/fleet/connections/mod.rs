//! Limits the connections of the whole fleet to a customer's server.
//!
//! Each host may use a part of the limit, which the replicated state contains. A host with a
//! backlog reports that it needs more, and others give up what they do not use. Without a quorum,
//! each host keeps its last share.

mod share;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{CONNECTION_REPORTS_MAX, Cluster, Command, HostId, tick};
use mxfleet_delivery::schedule;
use mxfleet_delivery::worker::{ConnectionShares, QueueManager};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use share::HostShares;

/// The actor that the audit log shows for changes of the connection shares.
const ACTOR: &str = "fleet";
/// How often the connections that this host needs are compared with its shares.
const INTERVAL: Duration = Duration::from_millis(250);
/// How often the need for connections is checked while the equal shares are enough for all hosts.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// This host's shares of the connections that the fleet may have to each server.
pub struct FleetConnections {
    cluster: Cluster,
    shares: Mutex<HostShares>,
    /// Notified when mail waits for a server to which this host is allowed no connection.
    starved: Notify,
}

impl FleetConnections {
    /// Creates the connection shares of the host that `cluster` runs on.
    pub fn new(cluster: Cluster) -> Self {
        Self { cluster, shares: Mutex::default(), starved: Notify::new() }
    }

    /// Adapts the connection shares to the queue until `stop` is canceled.
    pub async fn run(&self, queue: &QueueManager, stop: CancellationToken) {
        let Some(host) = self.cluster.node_id() else { return };
        let mut tables = self.cluster.watch();
        let mut was_current = true;
        loop {
            let is_idle = self.shares.lock().is_empty();
            tokio::select! {
                () = stop.cancelled() => return,
                () = tick(if is_idle { IDLE_INTERVAL } else { INTERVAL }) => {}
                () = self.starved.notified(), if is_idle => {}
                Ok(()) = tables.changed() => {}
            }
            let is_current = self.cluster.is_current();
            if is_current != std::mem::replace(&mut was_current, is_current) {
                queue.apply_limits();
            }
            if is_current {
                self.adapt(host, queue).await;
                let pause = queue.with_schedule(schedule::scan_pause);
                if !pause.is_zero() {
                    stop.run_until_cancelled(tokio::time::sleep(pause)).await;
                }
            }
        }
    }

    async fn adapt(&self, host: HostId, queue: &QueueManager) {
        let step = || {
            let loads =
                queue.with_schedule(|schedule| schedule::server_loads(schedule, Instant::now()));
            self.shares.lock().step(&self.cluster.view(), host, &loads, Instant::now())
        };
        let mut step_result = step();
        if step_result.is_lowered {
            queue.apply_limits();
            let next = step();
            step_result.reports.extend(next.reports);
        }
        for reports in step_result.reports.chunks(CONNECTION_REPORTS_MAX) {
            let command = Command::Connections { host, reports: reports.to_vec() };
            if let Err(error) = self.cluster.change(ACTOR, wall_time(), command).await {
                tracing::debug!(%error, "cannot report the connections that this host needs yet");
            }
        }
    }
}

impl ConnectionShares for FleetConnections {
    fn share(&self, server: SocketAddr, limit: u32) -> u32 {
        let Some(host) = self.cluster.node_id() else { return limit };
        let share = self.cluster.view().connections().share(server, host, limit);
        let allowed = self.shares.lock().allowed(server, &share, self.cluster.is_current());
        if allowed == 0 {
            self.starved.notify_one();
        }
        allowed
    }
}
