//! Groups client addresses into the networks that per-client limits apply to.
//!
//! A client often has more than one address: a home connection has an IPv6 /56, a server often a
//! /48, a small company an IPv4 /24. So each limit applies at several prefix lengths, with a
//! multiple for larger networks.

use std::net::IpAddr;

use ipnet::IpNet;

/// The IPv4 prefix lengths at which limits apply, longest first, each with its multiple of the
/// limit for one client.
const IPV4_LIMIT_MULTIPLES: &[(u8, usize)] = &[(32, 1), (24, 2), (16, 16)];
const IPV6_LIMIT_MULTIPLES: &[(u8, usize)] = &[(64, 1), (56, 2), (48, 4), (32, 16)];

/// Returns the networks that contain a client, smallest first, each with its multiple of the
/// per-client limit. IPv4-mapped addresses count as IPv4.
pub(crate) fn client_networks(ip: IpAddr) -> impl Iterator<Item = (IpNet, usize)> {
    let ip = ip.to_canonical();
    let levels = if ip.is_ipv4() { IPV4_LIMIT_MULTIPLES } else { IPV6_LIMIT_MULTIPLES };
    levels.iter().map(move |(prefix, multiple)| (network(ip, *prefix), *multiple))
}

/// Returns the IPv4 /24 or IPv6 /48 of `ip`, which usually belongs to one customer of an Internet
/// provider.
pub fn site_network(ip: IpAddr) -> IpNet {
    let ip = ip.to_canonical();
    network(ip, if ip.is_ipv4() { 24 } else { 48 })
}

/// Returns the IPv4 /16 or IPv6 /32 of `ip`, which usually belongs to one Internet provider.
pub fn provider_network(ip: IpAddr) -> IpNet {
    let ip = ip.to_canonical();
    network(ip, if ip.is_ipv4() { 16 } else { 32 })
}

fn network(ip: IpAddr, prefix: u8) -> IpNet {
    IpNet::new(ip, prefix).map_or_else(|_| IpNet::from(ip), |network| network.trunc())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_counts_at_every_prefix_length() {
        for (ip, networks) in [
            ("192.0.2.200", &["192.0.2.200/32", "192.0.2.0/24", "192.0.0.0/16"][..]),
            ("::ffff:192.0.2.7", &["192.0.2.7/32", "192.0.2.0/24", "192.0.0.0/16"]),
            (
                "2001:db8:7:1234::1",
                &[
                    "2001:db8:7:1234::/64",
                    "2001:db8:7:1200::/56",
                    "2001:db8:7::/48",
                    "2001:db8::/32",
                ],
            ),
        ] {
            let ip = ip.parse().unwrap();
            let found: Vec<String> = client_networks(ip).map(|(net, _)| net.to_string()).collect();
            assert_eq!(found, networks);
            assert!(found.contains(&site_network(ip).to_string()));
        }
    }
}
