//! Finds the addresses that this host delivers mail from, and reports them to the fleet, which
//! publishes them for customers.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::public_address::is_public;
use mxfleet_base::system::source_address::{effective_source, source_for};
use mxfleet_cluster::Cluster;
use mxfleet_delivery::OwnHost;
use mxfleet_state::Command;
use mxfleet_state::hosts::HostCommand;
use mxfleet_util::workers::idle;
use tokio::time::sleep;
use tokio::time::timeout;

/// How often this host checks its addresses.
const CHECK_EVERY: Duration = Duration::from_mins(1);
/// The pause before a failed report is repeated. It is short, because other hosts remove header
/// fields that forge this host's name only once they know the name.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// Distant addresses (of a root name server). The kernel chooses the source address of a connection
/// to them; nothing is sent.
const ROUTE_PROBE_ADDRESSES: [&str; 2] = ["198.41.0.4:25", "[2001:503:ba3e::2:30]:25"];
/// The actor that the audit log shows for reports of outgoing addresses.
const ACTOR: &str = "node";

/// Reports this host's outgoing addresses.
pub struct OutboundReporter {
    pub host: OwnHost,
    /// Whether customers' servers may be on this machine, as they are in tests.
    pub allow_loopback: bool,
}

impl OutboundReporter {
    /// Reports each change of the outgoing addresses. Never returns.
    pub async fn run(self) {
        loop {
            let configured = self.configured_addresses();
            let pause = if self.report().await { CHECK_EVERY } else { RETRY_AFTER };
            let changed = async {
                while self.configured_addresses() == configured {
                    sleep(RETRY_AFTER).await;
                }
            };
            let _ = idle(timeout(pause, changed)).await; // either ends the pause
        }
    }

    /// Returns the outgoing addresses that an operator has set. They replace those that the kernel
    /// would choose.
    fn configured_addresses(&self) -> Vec<IpAddr> {
        let state = self.host.cluster.view();
        let host = state.hosts().get(self.host.id);
        host.map(|host| host.outbound.configured().to_vec()).unwrap_or_default()
    }

    /// Reports the hostname and the outgoing addresses if they have changed. Returns `false` if the
    /// fleet could not be reached.
    async fn report(&self) -> bool {
        let state = self.host.cluster.view();
        let Some(host) = state.hosts().get(self.host.id) else {
            return false;
        };
        let mut addresses =
            if host.is_on_loopback() { Vec::new() } else { source_addresses(&self.host.cluster) };
        if addresses.is_empty() && self.allow_loopback {
            addresses.push(Ipv4Addr::LOCALHOST.into());
        }
        // Without a network, the addresses that were last reported are still the best guess.
        let is_set = !host.outbound.configured().is_empty();
        if addresses.is_empty() && !is_set && !host.outbound.hostname.is_empty() {
            return true;
        }
        if host.outbound.is_reported(&self.host.hostname, &addresses) {
            return true;
        }
        let (id, hostname) = (host.id, self.host.hostname.clone());
        let command = Command::Host(HostCommand::ReportOutbound { id, hostname, addresses });
        let answer = self.host.cluster.change(ACTOR, wall_time(), command).await;
        match &answer {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::debug!(%error, "the fleet refused the outgoing addresses"),
            Err(error) => tracing::debug!(%error, "cannot report the outgoing addresses yet"),
        }
        answer.is_ok()
    }
}

/// Returns the public addresses that connections to distant servers come from. Behind NAT there are
/// none.
fn source_addresses(cluster: &Cluster) -> Vec<IpAddr> {
    let source = |to: &str| {
        let to = to.parse().ok()?;
        effective_source(source_for(cluster, to), to).filter(|ip| is_public(*ip))
    };
    ROUTE_PROBE_ADDRESSES.into_iter().filter_map(source).collect()
}
