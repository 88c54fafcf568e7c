//! Passes the address of the original client on to servers that trust us, so that their SPF checks,
//! blocklists and rate limits apply to that client. This module formats XCLIENT (a Postfix
//! extension) and the PROXY protocol of HAProxy, and does no I/O.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use mxfleet_base::smtp::{Cause, Enhanced, Failure, Origin, Stage};
use mxfleet_state::domains::SmtpOptions;

/// Maximum length of a command with its line end (RFC 5321 section 4.5.3.1.4).
const COMMAND_BYTES_MAX: usize = 512;
/// The value of an XCLIENT attribute that the client does not have, or that is not stored.
const UNAVAILABLE: &str = "[UNAVAILABLE]";

/// The constant beginning of a header of the PROXY protocol, version 2.
const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
const COMMAND_LOCAL: u8 = 0x20;
const COMMAND_PROXY: u8 = 0x21;
const TCP4: u8 = 0x11;
const TCP6: u8 = 0x21;

/// Returns the PROXY header that precedes the SMTP dialog. Without a `client`, the header marks the
/// connection as this host's own.
pub(crate) fn proxy_header(client: Option<IpAddr>, server: SocketAddr) -> Vec<u8> {
    let mut header = SIGNATURE.to_vec();
    let Some(client) = client.map(|ip| ip.to_canonical()) else {
        header.extend([COMMAND_LOCAL, 0, 0, 0]);
        return header;
    };
    // Both addresses must have the same family.
    let server_ip = match (client, server.ip().to_canonical()) {
        (IpAddr::V4(_), IpAddr::V6(_)) => Ipv4Addr::UNSPECIFIED.into(),
        (IpAddr::V6(_), IpAddr::V4(_)) => Ipv6Addr::UNSPECIFIED.into(),
        (_, ip) => ip,
    };
    let (family, length) = if client.is_ipv4() { (TCP4, 12) } else { (TCP6, 36) };
    header.extend([COMMAND_PROXY, family, 0, length]);
    for ip in [client, server_ip] {
        match ip {
            IpAddr::V4(ip) => header.extend(ip.octets()),
            IpAddr::V6(ip) => header.extend(ip.octets()),
        }
    }
    header.extend([0, 0]); // the client's port is not stored
    header.extend(server.port().to_be_bytes());
    header
}

/// The identity of an original client, as XCLIENT or the PROXY protocol passes it to a server. Only
/// messages with equal identities share a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ForwardedClient {
    pub(crate) ip: IpAddr,
    /// The hostname of the client when its message arrived.
    pub(crate) name: Option<String>,
    /// The name that the client sent in EHLO, if it can be repeated without encoding.
    helo: Option<String>,
}

/// The result of the lookup of a client's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClientName {
    /// The client has this name, which resolves back to its address.
    Confirmed(String),
    Missing,
    /// The lookup failed, so the server should not reject the client permanently for it.
    Unknown,
}

impl ForwardedClient {
    /// Returns the identity of the client in `origin`; `None` if the server wants none, or if this
    /// relay generated the message.
    pub(crate) fn of(origin: &Origin, options: SmtpOptions) -> Option<Self> {
        let ip = origin.ip?.to_canonical();
        if !options.xclient {
            return options.proxy_protocol.then_some(Self { ip, name: None, helo: None });
        }
        let helo = is_xtext_safe(&origin.helo).then(|| origin.helo.clone());
        Some(Self { ip, name: origin.name.clone(), helo })
    }

    /// Returns the name to send in EHLO after XCLIENT. Postfix lets that name replace the attribute
    /// HELO.
    pub(crate) fn helo(&self) -> String {
        self.helo.clone().unwrap_or_else(|| match self.ip {
            IpAddr::V4(ip) => format!("[{ip}]"),
            IpAddr::V6(ip) => format!("[IPv6:{ip}]"),
        })
    }

    /// Returns the XCLIENT command (Postfix's `XCLIENT_README`). For an attribute that is left out,
    /// the server keeps the value of our host, so the command has all supported attributes that
    /// fit.
    pub(crate) fn xclient(&self, name: &ClientName, attributes: &str) -> String {
        let name = match name {
            ClientName::Confirmed(name) if is_host_name(name) => name,
            ClientName::Confirmed(_) | ClientName::Missing => UNAVAILABLE,
            ClientName::Unknown => "[TEMPUNAVAIL]",
        };
        let mut command = match self.ip {
            IpAddr::V4(ip) => format!("XCLIENT ADDR={ip}"),
            IpAddr::V6(ip) => format!("XCLIENT ADDR=IPV6:{ip}"),
        };
        for (attribute, value) in [
            ("NAME", name),
            ("PORT", UNAVAILABLE),
            ("PROTO", "ESMTP"),
            ("REVERSE_NAME", name),
            ("HELO", self.helo.as_deref().unwrap_or(UNAVAILABLE)),
        ] {
            let longer = format!("{command} {attribute}={value}");
            if supports(attributes, attribute) && longer.len() + 2 <= COMMAND_BYTES_MAX {
                command = longer;
            }
        }
        command + "\r\n"
    }
}

/// Returns the XCLIENT attributes that the server has offered, or a temporary failure if ADDR is
/// not among them. Without ADDR, the server would apply its trust in this relay to a stranger.
pub(crate) fn require_xclient(offered: Option<&str>) -> Result<&str, Failure> {
    offered.filter(|attributes| supports(attributes, "ADDR")).ok_or_else(|| {
        let text = "XCLIENT is required for this domain: the server does not offer it to this host";
        // RFC 3463 section 3.8: security features not supported.
        Failure::new(Stage::Mail, Cause::Unsupported, Enhanced(4, 7, 4), text)
    })
}

fn supports(attributes: &str, attribute: &str) -> bool {
    attributes.split(' ').any(|known| known.eq_ignore_ascii_case(attribute))
}

/// Returns whether a name needs no encoding as xtext.
fn is_xtext_safe(name: &str) -> bool {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"-._:[]".contains(&b);
    (1..=255).contains(&name.len()) && name.bytes().all(plain)
}

/// Returns whether Postfix accepts `name` as a hostname. An invalid name makes it reject the whole
/// XCLIENT command.
fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        let is_valid = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
        !label.is_empty() && label.trim_matches('-') == label && label.bytes().all(is_valid)
    };
    name.split('.').all(is_label) && !name.bytes().all(|b| b.is_ascii_digit() || b == b'.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_header_has_both_addresses_in_one_family() {
        let header = |client: &str, server: &str| {
            let client = (!client.is_empty()).then(|| client.parse().unwrap());
            hex(&proxy_header(client, server.parse().unwrap())[12..])
        };
        assert_eq!(header("", "192.0.2.1:25"), "20000000");
        assert_eq!(header("198.51.100.7", "192.0.2.1:25"), "2111000cc6336407c000020100000019");
        assert_eq!(header("198.51.100.7", "[2001:db8::1]:25"), "2111000cc63364070000000000000019");
        let six = "20010db8000000000000000000000007";
        assert_eq!(
            header("2001:db8::7", "192.0.2.1:25"),
            format!("21210024{six}{:032}00000019", 0)
        );
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn client(ip: &str, helo: &str) -> ForwardedClient {
        let origin = Origin { ip: ip.parse().ok(), helo: helo.to_owned(), ..Origin::default() };
        ForwardedClient::of(&origin, SmtpOptions { xclient: true, ..SmtpOptions::default() })
            .unwrap()
    }

    #[test]
    fn xclient_has_the_attributes_that_the_server_supports() {
        let name = ClientName::Confirmed("out.test".to_owned());
        assert_eq!(
            client("192.0.2.1", "a.test").xclient(&name, "NAME ADDR PROTO HELO PORT REVERSE_NAME"),
            "XCLIENT ADDR=192.0.2.1 NAME=out.test PORT=[UNAVAILABLE] PROTO=ESMTP \
             REVERSE_NAME=out.test HELO=a.test\r\n"
        );
        let odd = client("2001:db8::1", "a b\r\nc");
        let expected = "XCLIENT ADDR=IPV6:2001:db8::1 HELO=[UNAVAILABLE]\r\n";
        assert_eq!(odd.xclient(&name, "ADDR HELO"), expected);
        assert_eq!(odd.helo(), "[IPv6:2001:db8::1]");
    }

    #[test]
    fn a_client_without_a_valid_name_does_not_get_ours() {
        let invalid = ["a ADDR=10.0.0.1", "-a.test", "192.0.2.1", ""];
        let invalid = invalid.map(|name| (ClientName::Confirmed(name.to_owned()), UNAVAILABLE));
        let others = [(ClientName::Missing, UNAVAILABLE), (ClientName::Unknown, "[TEMPUNAVAIL]")];
        for (name, expected) in invalid.into_iter().chain(others) {
            let command = client("192.0.2.1", "a.test").xclient(&name, "ADDR NAME");
            assert_eq!(command, format!("XCLIENT ADDR=192.0.2.1 NAME={expected}\r\n"));
        }
    }

    #[test]
    fn long_names_do_not_make_the_command_too_long() {
        let long = ["a"; 127].join(".");
        let name = ClientName::Confirmed(long.clone());
        let command = client("192.0.2.1", &long).xclient(&name, "ADDR NAME REVERSE_NAME HELO");
        assert_eq!(command, format!("XCLIENT ADDR=192.0.2.1 NAME={long}\r\n"));
    }
}
