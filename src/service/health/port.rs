//! Whether clients can reach this host's SMTP port.
//!
//! A connection from any client proves that the port is reachable. While no client connects, other
//! hosts probe the port.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use mxfleet_base::smtp::{Cause, Failure, Stage};
use mxfleet_delivery::client::{Client, Hop};
use mxfleet_state::TlsPolicy;
use mxfleet_state::domains::{Extension, SmtpOptions};
use mxfleet_state::hosts::Host;
use tokio::time::timeout;

/// The time limit for a probe to connect and receive the greeting.
pub(super) const TIMEOUT: Duration = Duration::from_secs(4);
/// The number of probes that must fail in a row before the port counts as closed. A single probe
/// may hit a short network outage.
const FAILURES_MIN: u32 = 2;
/// The port at which senders expect every host, because MX records cannot name a port.
const SMTP_PORT: u16 = 25;

/// The local addresses at which this host can receive SMTP connections.
#[derive(Debug, Clone)]
pub struct ListenAddresses {
    /// The addresses of the SMTP listeners, from the option `smtp.listen`.
    pub listeners: Vec<SocketAddr>,
    /// The IP addresses of this host's network interfaces.
    pub interfaces: HashSet<IpAddr>,
}

impl ListenAddresses {
    /// Returns the addresses at which senders expect this host: those that its MX names point to,
    /// or else its own addresses on port 25. The list may be empty, as in a pilot or behind a load
    /// balancer. The senders of a trial know the ports of its listeners.
    pub(crate) fn expected_addresses(&self, host: &Host) -> Vec<SocketAddr> {
        if host.is_on_loopback() {
            return self.listeners.clone();
        }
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

    /// Returns the expected addresses that are local and so determine the host's health. A load
    /// balancer's address is excluded: it stops forwarding to a host that is not ready, which would
    /// then never recover.
    pub(super) fn health_check_addresses(&self, host: &Host) -> Vec<SocketAddr> {
        if host.is_on_loopback() {
            return Vec::new();
        }
        let mut addresses = self.expected_addresses(host);
        let is_bound = |ip| self.listeners.iter().any(|listener| listener.ip() == ip);
        addresses
            .retain(|address| self.interfaces.contains(&address.ip()) || is_bound(address.ip()));
        addresses
    }
}

/// Opens an SMTP session at `address`, and ends it. With `tls`, the session uses STARTTLS under that
/// policy.
pub(crate) async fn probe(
    client: &Client,
    name: &str,
    address: SocketAddr,
    tls: Option<TlsPolicy>,
    within: Duration,
) -> Result<(), Failure> {
    let mut smtp = SmtpOptions::default();
    if tls.is_none() {
        smtp.without = smtp.without.with(Extension::StartTls);
    }
    let (name, tls) = (name.to_owned(), tls.unwrap_or_default());
    let hop =
        Hop { name, address, server: address, tls, smtp, alias_of: None, is_smarthost: false };
    let session = async {
        client.connect(&hop).await?.quit().await;
        Ok(())
    };
    timeout(within, session).await.unwrap_or_else(|_| {
        let text = format!("no answer within {} seconds", within.as_secs());
        Err(Failure::broken(Stage::Banner, Cause::Timeout, text))
    })
}

/// Succeeds if a server at `address` sends any greeting, even a busy reply. The error describes the
/// failure.
pub(super) async fn reach(client: &Client, address: SocketAddr) -> Result<(), String> {
    match probe(client, &address.ip().to_string(), address, None, TIMEOUT).await {
        Err(failure) if failure.stage <= Stage::Banner && failure.reply.is_none() => {
            Err(format!("{address}: {}", failure.text))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Decides from probe results and client connections whether the SMTP port is reachable.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    /// The number of consecutive probes that have failed.
    failures: u32,
    /// Whether clients connected between the failed probes, so that only other hosts cannot reach
    /// the port.
    has_clients: bool,
}

impl Reachability {
    /// Returns whether the port should be probed. `has_clients` is whether any client has connected
    /// since the last round.
    pub(super) fn needs_probe(&self, has_clients: bool) -> bool {
        !has_clients || self.failures > 0
    }

    /// Records the result of a probe, and returns whether the port now counts as closed.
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
