//! Recognizes the names and addresses of this host and the fleet, so that mail never loops.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Instant;

use mxfleet_base::config::InetProtocols;
use mxfleet_base::smtp::GREETING;
use mxfleet_base::system::public_address::AllowedAddresses;
use mxfleet_base::system::source_address::effective_source;
use mxfleet_state::State;
use mxfleet_state::hosts::HostState;
use mxfleet_state::names::NameStatus;

use super::loop_addresses::LoopAddresses;

/// The names and addresses of this node.
#[derive(Debug, Clone, Default)]
pub struct HostIdentity {
    /// The names of this host, in lower case.
    pub names: HashSet<String>,
    /// The addresses of this host's interfaces.
    pub addresses: HashSet<IpAddr>,
    /// The addresses on which this node accepts mail. An unspecified address means all interfaces.
    pub listeners: Vec<SocketAddr>,
    /// Whether loopback addresses may be customers' servers, as in tests and on development
    /// machines.
    pub allow_loopback: bool,
    /// The addresses to which the names of servers in DNS may resolve.
    pub allowed: AllowedAddresses,
    /// The IP versions over which this host delivers mail.
    pub protocols: InetProtocols,
    /// Other addresses that have turned out to lead to the fleet.
    pub aliases: LoopAddresses,
}

/// The port on which a host accepts mail.
const SMTP_PORT: u16 = 25;

impl HostIdentity {
    /// Returns whether `host` is one of this host's names, ignoring case.
    pub fn is_named(&self, host: &str) -> bool {
        self.names.contains(&host.to_ascii_lowercase())
    }

    /// Returns whether a connection to `address` ends at this node.
    ///
    /// Port 25 of an own address counts even if the node listens elsewhere, because packet filters
    /// and containers forward it. Other ports may belong to other programs.
    pub fn is_reached_by(&self, address: SocketAddr) -> bool {
        let ip = address.ip().to_canonical();
        let loopback = ip.is_loopback() || ip.is_unspecified();
        if loopback && !self.allow_loopback {
            return true;
        }
        let own = loopback || self.addresses.contains(&ip);
        let listens = |listener: &SocketAddr| {
            let at = listener.ip().to_canonical();
            listener.port() == address.port()
                && (at == ip || (own && (at.is_unspecified() || ip.is_unspecified())))
        };
        (address.port() == SMTP_PORT && self.addresses.contains(&ip))
            || self.listeners.iter().any(listens)
    }

    /// Returns whether `ip` is a unicast address that a mail server can have.
    pub fn may_be_a_server(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        if ip.is_loopback() {
            return self.allow_loopback;
        }
        match ip {
            // 0.0.0.0/8 is "this network" (RFC 1122 section 3.2.1.3).
            IpAddr::V4(v4) => {
                v4.octets()[0] != 0
                    && !v4.is_multicast()
                    && !v4.is_link_local()
                    && v4 != Ipv4Addr::BROADCAST
            }
            // A link-local address needs an interface, which DNS does not provide.
            IpAddr::V6(v6) => {
                !v6.is_unspecified() && !v6.is_multicast() && !v6.is_unicast_link_local()
            }
        }
    }
}

/// The names and addresses of the whole fleet, as seen from this host. The fleet behaves like one
/// relay, so mail to any of its hosts is a loop.
#[derive(Debug, Clone, Copy)]
pub struct FleetIdentity<'a> {
    pub own: &'a HostIdentity,
    /// The replicated state, which has the MX names and the hosts of the fleet.
    pub fleet: &'a State,
}

impl FleetIdentity<'_> {
    /// Returns whether `host` is the hostname of a host of the fleet, or one of its MX names.
    pub fn is_named(&self, host: &str) -> bool {
        let name = self.fleet.names().get(&host.to_ascii_lowercase());
        self.is_hostname(host) || name.is_some_and(|name| name.status() != NameStatus::Removed)
    }

    fn is_hostname(&self, name: &str) -> bool {
        let hosts = self.fleet.hosts().iter();
        let mut hosts = hosts.filter(|host| !matches!(host.state, HostState::Retired { .. }));
        let is_known = hosts.any(|host| host.outbound.hostname.eq_ignore_ascii_case(name));
        self.own.is_named(name) || (is_known && !name.is_empty())
    }

    /// Returns whether the text of a `220` from this port comes from a host of the fleet. As in
    /// Postfix, the hostname is enough only on port 25: other programs on a host use its name, too.
    pub(crate) fn is_own_greeting(&self, text: &str, port: u16) -> bool {
        let (name, rest) = text.split_once(' ').unwrap_or((text, ""));
        (port == SMTP_PORT || rest == GREETING) && self.is_hostname(name)
    }

    /// Returns whether a connection to `address` ends at a host of the fleet.
    pub fn is_reached_by(&self, address: SocketAddr) -> bool {
        let ip = address.ip().to_canonical();
        let carries = || self.fleet.hosts().iter().any(|host| host.addresses.contains(&ip));
        self.own.is_reached_by(address)
            || (address.port() == SMTP_PORT && carries())
            || self.own.aliases.contains(address, Instant::now())
    }

    /// Returns whether mail may be sent to `address`: it is valid and does not lead to the fleet.
    pub(crate) fn may_send_to(&self, address: SocketAddr) -> bool {
        self.own.may_be_a_server(address.ip()) && !self.is_reached_by(address)
    }
}

/// Returns whether this host has a network route to `address`, without sending a packet. A host
/// without IPv6 has no route to IPv6 addresses.
pub(super) fn has_route(address: SocketAddr) -> bool {
    effective_source(None, address).is_some()
}

/// Returns the addresses of this host's interfaces, from `/proc/net`.
pub fn interface_addresses() -> HashSet<IpAddr> {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    local_v4(&read("/proc/net/fib_trie")).chain(local_v6(&read("/proc/net/if_inet6"))).collect()
}

/// Parses the local IPv4 addresses in `/proc/net/fib_trie`, where a leaf `|-- 192.0.2.2` is
/// followed by lines like `/32 host LOCAL`.
fn local_v4(trie: &str) -> impl Iterator<Item = IpAddr> {
    let mut leaf = None;
    trie.lines().filter_map(move |line| {
        let line = line.trim();
        match line.strip_prefix("|-- ") {
            Some(address) => {
                leaf = address.parse::<IpAddr>().ok();
                None
            }
            None if line.starts_with("/32") && line.ends_with("host LOCAL") => leaf,
            None => None,
        }
    })
}

/// Parses the IPv6 addresses in `/proc/net/if_inet6`, where each line begins with 32 hexadecimal
/// digits.
fn local_v6(list: &str) -> impl Iterator<Item = IpAddr> {
    list.lines().filter_map(|line| {
        let digits = line.split_whitespace().next().filter(|digits| digits.len() == 32)?;
        u128::from_str_radix(digits, 16).ok().map(|bits| IpAddr::V6(bits.into()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(allow_loopback: bool) -> HostIdentity {
        HostIdentity {
            names: HashSet::from(["mx1.relay.example".to_owned()]),
            addresses: ["192.0.2.2", "2001:db8::2"].map(|a| a.parse().unwrap()).into(),
            listeners: vec!["0.0.0.0:2525".parse().unwrap(), "127.0.0.5:26".parse().unwrap()],
            allow_loopback,
            ..HostIdentity::default()
        }
    }

    #[test]
    fn addresses_of_this_node_are_recognized() {
        for (address, strict, loopback_allowed) in [
            ("192.0.2.2:25", true, true),
            ("192.0.2.2:2525", true, true),
            ("192.0.2.2:10025", false, false),
            ("[2001:db8::2]:25", true, true),
            ("[::ffff:192.0.2.2]:25", true, true),
            ("192.0.2.3:25", false, false),
            ("192.0.2.3:2525", false, false),
            ("127.0.0.1:25", true, false),
            ("127.0.0.1:2525", true, true),
            ("127.0.0.5:26", true, true),
            ("127.0.0.6:26", true, false),
            ("[::1]:2525", true, true),
            ("0.0.0.0:2525", true, true),
            ("0.0.0.0:26", true, true),
            ("[::]:25", true, false),
        ] {
            let address: SocketAddr = address.parse().unwrap();
            assert_eq!(own(false).is_reached_by(address), strict, "{address}");
            assert_eq!(own(true).is_reached_by(address), loopback_allowed, "{address}");
        }
    }

    #[test]
    fn invalid_addresses_get_no_mail() {
        for ip in ["0.0.0.0", "0.1.2.3", "224.0.0.1", "255.255.255.255", "::", "ff02::1", "fe80::1"]
        {
            assert!(!own(true).may_be_a_server(ip.parse().unwrap()), "{ip}");
        }
        for ip in ["127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1"] {
            assert!(!own(false).may_be_a_server(ip.parse().unwrap()), "{ip}");
            assert!(own(true).may_be_a_server(ip.parse().unwrap()), "{ip}");
        }
        for ip in ["198.51.100.7", "10.0.0.1", "2001:db8::7", "fd00::1"] {
            assert!(own(false).may_be_a_server(ip.parse().unwrap()), "{ip}");
        }
    }

    #[test]
    fn own_names_are_recognized_in_any_case() {
        assert!(own(false).is_named("MX1.Relay.Example"));
        assert!(!own(false).is_named("mx2.relay.example"));
    }

    #[test]
    fn only_the_exact_hostname_in_a_greeting_is_ours() {
        let us = FleetIdentity { own: &own(false), fleet: &State::default() };
        for (text, on_25, on_others) in [
            ("mx1.relay.example ESMTP mxfleet", true, true),
            ("MX1.relay.example ESMTP Postfix", true, false),
            ("mx1.relay.example.org ESMTP mxfleet", false, false),
            ("mx9.relay.example ESMTP mxfleet", false, false),
            ("mail.acme.test ESMTP behind mx1.relay.example", false, false),
            ("", false, false),
        ] {
            assert_eq!([25, 10025].map(|port| us.is_own_greeting(text, port)), [on_25, on_others]);
        }
    }

    #[test]
    fn the_lists_of_the_kernel_are_parsed() {
        let trie = "Main:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 127.0.0.0\n        /8 host LOCAL\n     \
                    |-- 192.0.2.2\n        /32 host LOCAL\n     |-- 192.0.2.255\n        /32 link \
                    BROADCAST\n";
        assert_eq!(local_v4(trie).collect::<Vec<_>>(), ["192.0.2.2".parse::<IpAddr>().unwrap()]);
        let list = "fd000000000000000000000000000002 04 40 00 82     eth0\nnonsense\n";
        assert_eq!(local_v6(list).collect::<Vec<_>>(), ["fd00::2".parse::<IpAddr>().unwrap()]);
        assert!(interface_addresses().iter().any(IpAddr::is_loopback), "this machine has one");
    }
}
