//! Recognizes public Internet addresses by the IANA special-purpose registries.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// The IP addresses that this host may connect to when they come from a third party's DNS records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllowedAddresses {
    /// The networks that are allowed in addition to the public Internet.
    pub networks: Vec<IpNet>,
    /// Whether loopback and documentation addresses are allowed too, for the servers of tests.
    pub is_test: bool,
}

impl AllowedAddresses {
    /// Returns whether this host may connect to `ip`.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let ip = match ip.to_canonical() {
            // With DNS64, hosts without IPv4 reach most servers at `64:ff9b::/96` (RFC 6052), so
            // the embedded IPv4 address is checked.
            IpAddr::V6(v6) => match v6.octets() {
                [0, 0x64, 0xff, 0x9b, 0, 0, 0, 0, 0, 0, 0, 0, a, b, c, d] => [a, b, c, d].into(),
                _ => v6.into(),
            },
            v4 @ IpAddr::V4(_) => v4,
        };
        is_public(ip)
            || self.networks.iter().any(|network| network.contains(&ip))
            || (self.is_test && (ip.is_loopback() || is_for_documentation(ip)))
    }
}

/// Returns whether `ip` is reserved for documentation (RFC 5737 and RFC 3849).
fn is_for_documentation(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => v4.is_documentation(),
        IpAddr::V6(v6) => matches!(v6.segments(), [0x2001, 0xdb8, ..]),
    }
}

/// Returns whether `ip` is a unicast address on the public Internet. 6to4, Teredo and NAT64
/// addresses do not count, because the IPv4 address that they embed could be private.
pub fn is_public(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(v4) => is_public_v4(v4),
        IpAddr::V6(v6) => is_public_v6(v6),
    }
}

fn is_public_v4(v4: Ipv4Addr) -> bool {
    let [a, b, c, _] = v4.octets();
    let special = match (a, b, c) {
        // These ranges are "this network", loopback, multicast and the reserved rest.
        (0 | 127 | 224.., ..) => true,
        // These ranges are for carrier-grade NAT (RFC 6598), benchmarks (RFC 2544), IETF protocol
        // assignments and 6to4 relays.
        (100, 64..=127, _) | (198, 18..=19, _) | (192, 0, 0) | (192, 88, 99) => true,
        _ => v4.is_private() || v4.is_link_local() || v4.is_documentation(),
    };
    !special
}

fn is_public_v6(v6: Ipv6Addr) -> bool {
    let [first, second, ..] = v6.segments();
    // Only 2000::/3 is assigned to hosts.
    let global = (0x2000..0x4000).contains(&first);
    let special = match (first, second) {
        // 2001::/23 is for protocols such as Teredo; 2001:db8::/32 and 3fff::/20 are for
        // documentation.
        (0x2001, 0..=0x1ff | 0xdb8) | (0x3fff, 0..=0xfff) => true,
        // 2002::/16 is for 6to4.
        (0x2002, _) => true,
        _ => false,
    };
    global && !special
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_addresses_are_not_public() {
        for ip in [
            "0.0.0.0",
            "10.1.2.3",
            "100.64.0.1",
            "100.127.255.255",
            "127.0.0.1",
            "169.254.169.254",
            "172.16.0.1",
            "172.31.255.255",
            "192.0.0.8",
            "192.0.2.1",
            "192.168.1.1",
            "192.88.99.1",
            "198.18.0.1",
            "198.19.255.255",
            "198.51.100.1",
            "203.0.113.9",
            "224.0.0.1",
            "240.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::ffff:127.0.0.1",
            "::ffff:10.0.0.1",
            "64:ff9b::a00:1",
            "100::1",
            "2001::1",
            "2001:db8::1",
            "2002:a00:1::1",
            "3fff::1",
            "fc00::1",
            "fd00::1",
            "fe80::1",
            "ff02::1",
            "::127.0.0.1",
        ] {
            assert!(!is_public(ip.parse().unwrap()), "{ip}");
        }
    }

    #[test]
    fn only_the_configuration_allows_other_networks() {
        let usual = AllowedAddresses::default();
        let listed =
            AllowedAddresses { networks: vec!["10.1.0.0/16".parse().unwrap()], is_test: false };
        let test = AllowedAddresses { networks: Vec::new(), is_test: true };
        for (addresses, expected) in [
            ("1.1.1.1 ::ffff:1.1.1.1 64:ff9b::101:101", [true; 3]),
            ("10.1.2.3 ::ffff:10.1.2.3 64:ff9b::a01:203", [false, true, false]),
            ("127.0.0.2 ::1 192.0.2.1 2001:db8::1", [false, false, true]),
            ("10.2.0.1 100.64.0.1 169.254.169.254 fd00::1 2002:a01:203::1", [false; 3]),
            ("64:ff9b::a9fe:a9fe 64:ff9b:1::101:101 ::10.1.2.3", [false; 3]),
        ] {
            for ip in addresses.split(' ').map(|ip| ip.parse().unwrap()) {
                assert_eq!([&usual, &listed, &test].map(|one| one.contains(ip)), expected, "{ip}");
            }
        }
    }

    #[test]
    fn other_addresses_are_public() {
        for ip in [
            "1.1.1.1",
            "100.63.255.255",
            "100.128.0.1",
            "172.32.0.1",
            "192.0.1.1",
            "198.20.0.1",
            "223.255.255.1",
            "2001:4860::1",
            "2a00:1450::1",
            "2606:4700::1",
            "::ffff:1.1.1.1",
        ] {
            assert!(is_public(ip.parse().unwrap()), "{ip}");
        }
    }
}
