//! Parses `/etc/resolv.conf` and `/etc/hosts`.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};

/// The standard DNS port.
const PORT: u16 = 53;

/// Parses the name servers in the text of `/etc/resolv.conf`. If there are none, the local host is
/// used, as resolv.conf(5) specifies.
pub(super) fn name_servers(text: &str) -> Vec<SocketAddr> {
    let mut servers = Vec::new();
    for line in lines(text) {
        let mut words = line.split_whitespace();
        if words.next() == Some("nameserver") {
            servers.extend(words.next().and_then(name_server));
        }
    }
    if servers.is_empty() { vec![(Ipv4Addr::LOCALHOST, PORT).into()] } else { servers }
}

/// Parses the address of a name server, which may include an interface, as in `fe80::1%eth0`.
fn name_server(text: &str) -> Option<SocketAddr> {
    let Some((address, interface)) = text.split_once('%') else {
        return text.parse().ok().map(|ip: IpAddr| SocketAddr::new(ip, PORT));
    };
    let index = std::fs::read_to_string(format!("/sys/class/net/{interface}/ifindex")).ok();
    let index = interface.parse().ok().or_else(|| index?.trim().parse().ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, index).into())
}

/// The addresses in `/etc/hosts`, by lowercase host name.
pub(super) type Hosts = HashMap<String, Vec<IpAddr>>;

/// Parses the text of `/etc/hosts`.
pub(super) fn parse_hosts(text: &str) -> Hosts {
    let mut hosts = Hosts::new();
    for line in lines(text) {
        let mut words = line.split_whitespace();
        let Some(address) = words.next().and_then(|word| word.parse().ok()) else { continue };
        for name in words {
            hosts.entry(name.trim_end_matches('.').to_lowercase()).or_default().push(address);
        }
    }
    hosts
}

/// Returns the lines of a file, without comments and without a byte order mark.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    let text = text.trim_start_matches('\u{feff}');
    text.lines().map(|line| line.split(['#', ';']).next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_servers_are_read_from_resolv_conf() {
        let here = ["127.0.0.1:53"].as_slice();
        for (text, expected) in [
            ("", here),
            ("search acme.test\n", here),
            ("nameserver\nnameserver mail.acme.test\n#nameserver 192.0.2.1\n", here),
            (
                "\u{feff}nameserver\t192.0.2.1 ; first\r\n  nameserver 2001:db8::1\r\noptions x",
                &["192.0.2.1:53", "[2001:db8::1]:53"],
            ),
            ("nameserver fe80::1%7", &["[fe80::1%7]:53"]),
        ] {
            let found = name_servers(text);
            assert_eq!(found.iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn names_are_read_from_the_hosts_file() {
        let hosts = parse_hosts(
            "127.0.0.1 localhost\n192.0.2.1\tMail.Acme.test mail # 2\nx y\n::1 localhost",
        );
        assert_eq!(hosts.len(), 3);
        assert_eq!(hosts["mail.acme.test"], hosts["mail"]);
        assert_eq!(hosts["localhost"].len(), 2);
    }
}
