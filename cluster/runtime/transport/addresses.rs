//! The addresses at which other hosts were last seen, which may differ from those in the hosts
//! table.
//!
//! A change of the hosts table needs a quorum, and a quorum needs hosts that reach each other. So
//! each node remembers where its peers are, and passes that on when it greets another node.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use mxfleet_state::HostId;
use mxfleet_state::hosts::NodeAddress;

/// The addresses at which one host was last seen.
#[derive(Debug, Default)]
struct SeenAddresses {
    /// The address that the host advertised in its last greeting.
    advertised: Option<NodeAddress>,
    /// The source address of the packets of the host's last greeting.
    source: Option<SocketAddr>,
    /// The host's advertised and source addresses, as last reported by another host that was
    /// connected to it.
    reported: Vec<NodeAddress>,
}

/// The addresses at which each peer was last seen.
#[derive(Debug, Default)]
pub(super) struct PeerAddresses(BTreeMap<HostId, SeenAddresses>);

impl PeerAddresses {
    /// Records the advertised and source addresses of a greeting from the host `node`.
    pub(super) fn record_greeting(&mut self, node: HostId, advertised: &str, source: SocketAddr) {
        let source = Some(SocketAddr::new(source.ip().to_canonical(), source.port()))
            .filter(SocketAddr::is_ipv4)
            .or(Some(source));
        self.0.insert(
            node,
            SeenAddresses { advertised: advertised.parse().ok(), source, reported: vec![] },
        );
    }

    /// Records the addresses at which another host has seen `node`, as returned by its
    /// [`Self::seen_directly`].
    pub(super) fn record_reported(&mut self, node: HostId, addresses: &[String]) {
        let addresses = addresses.iter().take(2).filter_map(|address| address.parse().ok());
        self.0.entry(node).or_default().reported = addresses.collect();
    }

    /// Returns the addresses at which this node has itself seen the host `node`.
    pub(super) fn seen_directly(&self, node: HostId) -> Vec<String> {
        let Some(seen) = self.0.get(&node) else { return Vec::new() };
        let own = seen.advertised.clone().into_iter().chain(seen.source.map(NodeAddress::Ip));
        own.map(|address| address.to_string()).collect()
    }

    /// Returns the addresses to try for a host, most likely first. `listed` is its address in the
    /// hosts table.
    pub(super) fn candidates(&self, node: HostId, listed: &str) -> Vec<NodeAddress> {
        let nothing = SeenAddresses::default();
        let seen = self.0.get(&node).unwrap_or(&nothing);
        let all = [seen.advertised.clone(), listed.parse().ok(), seen.source.map(NodeAddress::Ip)];
        let mut addresses = Vec::new();
        for address in all.into_iter().flatten().chain(seen.reported.iter().cloned()) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }

    /// Returns whether the last greeting of any host came from this IP address.
    pub(super) fn has_source(&self, ip: IpAddr) -> bool {
        self.0.values().filter_map(|seen| seen.source).any(|at| at.ip() == ip.to_canonical())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(addresses: &PeerAddresses, listed: &str) -> Vec<String> {
        addresses.candidates(2, listed).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_host_is_called_where_it_is_listed_and_where_it_was_seen() {
        let mut addresses = PeerAddresses::default();
        assert_eq!(of(&addresses, "192.0.2.1:1"), ["192.0.2.1:1"]);
        addresses.record_reported(2, &["192.0.2.2:1".to_owned(), "invalid".to_owned()]);
        assert_eq!(of(&addresses, "192.0.2.1:1"), ["192.0.2.1:1", "192.0.2.2:1"]);
        assert!(addresses.seen_directly(2).is_empty(), "reports are not passed on");

        addresses.record_greeting(2, "mx2.test:1", "[::ffff:192.0.2.3]:1".parse().unwrap());
        assert_eq!(of(&addresses, "192.0.2.1:1"), ["mx2.test:1", "192.0.2.1:1", "192.0.2.3:1"]);
        assert_eq!(of(&addresses, "mx2.test:1"), ["mx2.test:1", "192.0.2.3:1"]);
        assert!(
            addresses.has_source([192, 0, 2, 3].into())
                && !addresses.has_source([192, 0, 2, 2].into())
        );
    }
}
