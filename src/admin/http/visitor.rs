//! Determines the IP address of a visitor, who may be behind proxies.

use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;
use ipnet::IpNet;

/// The header to which each proxy adds the address of its client.
const FORWARDED_FOR: &str = "x-forwarded-for";

/// The IP address that a visitor's rate limits apply to. Behind our own proxies, it is the last
/// address in `X-Forwarded-For` that is not a trusted proxy's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Visitor(pub IpAddr);

/// The IP address at the other end of the TCP connection, which may be a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer(pub IpAddr);

impl Visitor {
    /// Returns the original visitor, following `X-Forwarded-For` back through the trusted
    /// `proxies`.
    pub(crate) fn through_proxies(self, proxies: &[IpNet], headers: &HeaderMap) -> Self {
        let is_proxy = |ip: &IpAddr| proxies.iter().any(|network| network.contains(ip));
        let forwarded: Vec<&str> = headers
            .get_all(FORWARDED_FOR)
            .iter()
            .flat_map(|value| value.to_str().unwrap_or_default().split(','))
            .collect();
        let mut visitor = self.0;
        for hop in forwarded.into_iter().rev() {
            if !is_proxy(&visitor) {
                break;
            }
            let Some(ip) = parse_forwarded_ip(hop.trim()) else { break };
            visitor = ip;
        }
        Self(visitor)
    }
}

/// Parses an entry of `X-Forwarded-For`, to which some proxies add a port.
fn parse_forwarded_ip(text: &str) -> Option<IpAddr> {
    let with_port = || text.parse::<SocketAddr>().ok().map(|address| address.ip());
    let ip = text.trim_matches(['[', ']']).parse().ok().or_else(with_port)?;
    Some(IpAddr::to_canonical(&ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_own_proxies_are_trusted() {
        let proxies = ["10.0.0.0/8", "::1/128"].map(|network| network.parse().unwrap());
        for (peer, forwarded, visitor) in [
            ("10.0.0.1", &["198.51.100.7"][..], "198.51.100.7"),
            ("10.0.0.1", &["203.0.113.1, 198.51.100.7"], "198.51.100.7"),
            ("10.0.0.1", &["203.0.113.1", "198.51.100.7, 10.0.0.2"], "198.51.100.7"),
            ("::1", &["[2001:db8::7]:4711"], "2001:db8::7"),
            ("::1", &["198.51.100.7:4711"], "198.51.100.7"),
            ("10.0.0.1", &["::ffff:198.51.100.7"], "198.51.100.7"),
            ("192.0.2.1", &["198.51.100.7"], "192.0.2.1"),
            ("10.0.0.1", &["198.51.100.7, unknown"], "10.0.0.1"),
            ("10.0.0.1", &["10.0.0.3"], "10.0.0.3"),
            ("10.0.0.1", &[], "10.0.0.1"),
        ] {
            let mut headers = HeaderMap::new();
            for value in forwarded {
                headers.append(FORWARDED_FOR, value.parse().unwrap());
            }
            let found = Visitor(peer.parse().unwrap()).through_proxies(&proxies, &headers);
            assert_eq!(found.0.to_string(), visitor, "{peer} {forwarded:?}");
        }
    }
}
