//! The network address at which other nodes reach a host.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use crate::text::is_host_name;

/// The address of a node: an IP address or a DNS name, with a UDP port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeAddress {
    /// The node has a fixed IP address and port.
    Ip(SocketAddr),
    /// The node has a lowercase DNS name, which is resolved for each new connection, and a port.
    Name(String, u16),
}

/// The error for a text that is not a valid [`NodeAddress`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "is not an address that other nodes can reach, such as 192.0.2.1:4190 or mx1.example.net:4190"
)]
pub struct NodeAddressError;

impl From<SocketAddr> for NodeAddress {
    fn from(address: SocketAddr) -> Self {
        Self::Ip(address)
    }
}

impl FromStr for NodeAddress {
    type Err = NodeAddressError;

    fn from_str(text: &str) -> Result<Self, NodeAddressError> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            let is_reachable = address.port() != 0 && !address.ip().is_unspecified();
            return is_reachable.then_some(Self::Ip(address)).ok_or(NodeAddressError);
        }
        let (name, port) = text.rsplit_once(':').ok_or(NodeAddressError)?;
        let name = name.strip_suffix('.').unwrap_or(name);
        match port.parse() {
            Ok(port @ 1..) if is_host_name(name) => Ok(Self::Name(name.to_ascii_lowercase(), port)),
            Ok(_) | Err(_) => Err(NodeAddressError),
        }
    }
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_name_or_an_ip_address_with_a_port() {
        for (text, read) in [
            ("192.0.2.1:4190", "192.0.2.1:4190"),
            ("[2001:db8::1]:4190", "[2001:db8::1]:4190"),
            ("MX1.example.net.:4190", "mx1.example.net:4190"),
            ("mx1:1", "mx1:1"),
        ] {
            assert_eq!(text.parse::<NodeAddress>().unwrap().to_string(), read);
        }
        for text in ["", "mx1", "mx1:0", ":1", "0.0.0.0:1", "[::]:1", "::1:1", "1.2.3:1", "a b:1"] {
            assert_eq!(text.parse::<NodeAddress>(), Err(NodeAddressError), "{text}");
        }
    }
}
