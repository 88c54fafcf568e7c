//! Whether clients can reach this host's SMTP port.
//!
//! A connection from any client shows that they can. While none arrives, other hosts connect.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use mxfleet_cluster::Host;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Time for a connection and its greeting.
pub(super) const TIMEOUT: Duration = Duration::from_secs(4);
/// Probes in a row that must fail. One may have met a short outage of the network.
const FAILURES_MIN: u32 = 2;
/// MX records cannot name another port.
const SMTP_PORT: u16 = 25;

/// Where this host listens.
#[derive(Debug, Clone)]
pub struct Listening {
    /// The option `smtp.listen`.
    pub listeners: Vec<SocketAddr>,
    /// The addresses of its interfaces.
    pub interfaces: HashSet<IpAddr>,
}

impl Listening {
    /// Where senders expect this host: at the addresses of its MX names. Without those, at its own,
    /// unless it listens only on other ports, as in a pilot or behind a load balancer.
    pub(crate) fn expected(&self, host: &Host) -> Vec<SocketAddr> {
        let own = || {
            let cluster = host.address.parse::<SocketAddr>().ok().map(|address| address.ip());
            let listeners = self.listeners.iter().filter(|address| address.port() == SMTP_PORT);
            listeners.map(SocketAddr::ip).filter_map(move |ip| match ip.is_unspecified() {
                true => cluster.filter(|cluster| cluster.is_ipv4() == ip.is_ipv4()),
                false => Some(ip),
            })
        };
        let ips = if host.addresses.is_empty() { own().collect() } else { host.addresses.clone() };
        let ips = ips.into_iter().filter(|ip| !ip.is_loopback());
        ips.map(|ip| SocketAddr::new(ip, SMTP_PORT)).collect()
    }

    /// Those of these addresses that decide about the host's health. That of a load balancer does
    /// not: it stops forwarding to a host that is not ready, which would then never recover.
    pub(super) fn watched(&self, host: &Host) -> Vec<SocketAddr> {
        let mut addresses = self.expected(host);
        let is_bound = |ip| self.listeners.iter().any(|listener| listener.ip() == ip);
        addresses
            .retain(|address| self.interfaces.contains(&address.ip()) || is_bound(address.ip()));
        addresses
    }
}

/// Whether a server replies to a connection, if only that it is busy. An error is the reason.
pub(super) async fn probe(address: SocketAddr) -> Result<(), String> {
    let dialog = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.read_u8().await?;
        // The server has replied, so it does not matter how the session ends.
        let _ = stream.write_all(b"QUIT\r\n").await;
        let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        Ok::<(), std::io::Error>(())
    };
    match timeout(TIMEOUT, dialog).await {
        Ok(result) => result.map_err(|error| format!("{address}: {error}")),
        Err(_) => Err(format!("{address}: no answer within {} seconds", TIMEOUT.as_secs())),
    }
}

/// Concludes from probes and clients. Pure.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    /// Probes in a row that have failed.
    failures: u32,
    /// Clients have arrived between those, so only the other hosts cannot reach the port.
    has_clients: bool,
}

impl Reachability {
    /// Whether a probe would show anything. `has_clients`: some have arrived since the last round.
    pub(super) fn needs_probe(&self, has_clients: bool) -> bool {
        !has_clients || self.failures > 0
    }

    /// Record a probe. Returns whether the port is closed.
    pub(super) fn record(&mut self, is_reached: bool, has_clients: bool) -> bool {
        if is_reached {
            *self = Self::default();
        } else {
            self.has_clients |= has_clients && self.failures > 0;
            self.failures = self.failures.saturating_add(1);
        }
        self.failures >= FAILURES_MIN && !self.has_clients
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_closed_if_neither_probes_nor_clients_arrive() {
        let mut port = Reachability::default();
        assert!(!port.needs_probe(true) && port.needs_probe(false));
        assert_eq!([(); 3].map(|()| port.record(false, false)), [false, true, true]);
        assert!(port.needs_probe(true), "only a probe ends the failure");
        assert!(!port.record(true, true));
    }

    #[test]
    fn probes_that_fail_while_clients_arrive_show_nothing_until_one_succeeds() {
        let mut port = Reachability::default();
        assert_eq!([false, true, false].map(|clients| port.record(false, clients)), [false; 3]);
        port.record(true, false);
        assert_eq!([(); 2].map(|()| port.record(false, false)), [false, true]);
    }
}
