//! Routes: the servers that a domain's mail goes to.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::text::is_host_name;

/// The most servers in a route, and the most pinned names in a TLS policy.
pub(super) const SERVERS_MAX: usize = 20;

/// Where a domain's mail goes.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Route {
    /// Mail goes to these fixed servers. The text form is `host:port,host:port` in order of
    /// preference, with `=` instead of `,` between servers that share the load.
    Servers(Vec<Server>),
    /// Mail goes to the domain's MX hosts that have a better preference than the fleet's.
    Mx,
    /// Mail goes to the MX hosts of another name, or to its address if it has no MX records. The
    /// text form is `mx:NAME` or `mx:NAME:PORT`.
    MxOf {
        /// The domain whose MX records are looked up, in lowercase A-labels.
        name: String,
        /// The TCP port of the servers; `None` means the usual port of MX hosts.
        port: Option<u16>,
    },
    /// Mail goes to the same local parts in this other domain. Users set this with the option
    /// `alias_of`, so parsing a route never yields it.
    Alias(String),
}

/// One server of a fixed route.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Server {
    /// Lower values are tried first; servers with the same value share the load.
    pub preference: u16,
    /// A host name, or an IP address without brackets.
    pub host: String,
    /// The server's TCP port, from 1 to 65535.
    pub port: u16,
}

/// The TLS that a domain's servers must support.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum TlsPolicy {
    /// Delivery uses STARTTLS with any certificate if the server offers it, and plaintext otherwise
    /// (RFC 7435).
    #[default]
    Opportunistic,
    /// Delivery requires STARTTLS with a certificate that is valid for the server's name.
    Require,
    /// Delivery requires STARTTLS with a certificate that is valid for one of these names.
    Pinned(Vec<String>),
    /// Delivery requires STARTTLS, but accepts any certificate.
    Encrypt,
}

/// Why a route or TLS policy is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    /// The route, or one of its servers, is empty.
    #[error("a route is `mx`, mx:NAME[:PORT], or one or more of host:port, separated by commas")]
    Empty,
    /// A host is neither a name nor an IP address.
    #[error("{0:?} is neither a host name nor an IP address")]
    Host(String),
    /// The text after `mx:` is not a domain name.
    #[error("{0:?} is not a domain name, which mx:NAME[:PORT] needs")]
    Name(String),
    /// A port is not a number from 1 to 65535.
    #[error("{0:?} is not a port (1 to 65535)")]
    Port(String),
    /// The route has too many servers.
    #[error("a route has at most {SERVERS_MAX} servers")]
    TooMany,
    /// The text is not a valid TLS policy.
    #[error("a TLS policy is opportunistic, encrypt, require, or pinned:NAME[,NAME]")]
    Tls,
}

impl FromStr for Route {
    type Err = RouteError;

    fn from_str(text: &str) -> Result<Self, RouteError> {
        if text.eq_ignore_ascii_case("mx") {
            return Ok(Self::Mx);
        }
        // `mx:25` is a server with the name `mx`.
        let is_port = |rest: &str| rest.split([',', '=']).next().is_some_and(is_number);
        if let Some((kind, rest)) = text.split_once(':')
            && kind.eq_ignore_ascii_case("mx")
            && !is_port(rest)
        {
            return parse_mx_of(rest);
        }
        let mut servers = Vec::new();
        for (rank, group) in text.split(',').enumerate() {
            for server in group.split('=') {
                let preference = u16::try_from((rank + 1) * 10).map_err(|_| RouteError::TooMany)?;
                servers.push(parse_server(server.trim(), preference)?);
            }
        }
        if servers.len() > SERVERS_MAX {
            return Err(RouteError::TooMany);
        }
        Ok(Self::Servers(servers))
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let servers = match self {
            Self::Servers(servers) => servers,
            Self::Mx => return f.write_str("mx"),
            Self::MxOf { name, port: None } => return write!(f, "mx:{name}"),
            Self::MxOf { name, port: Some(port) } => return write!(f, "mx:{name}:{port}"),
            Self::Alias(target) => return write!(f, "alias of {target}"),
        };
        for (index, server) in servers.iter().enumerate() {
            if let Some(previous) = index.checked_sub(1).and_then(|i| servers.get(i)) {
                f.write_str(if previous.preference == server.preference { "=" } else { "," })?;
            }
            write!(f, "{server}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl FromStr for TlsPolicy {
    type Err = RouteError;

    fn from_str(text: &str) -> Result<Self, RouteError> {
        match text {
            "opportunistic" => Ok(Self::Opportunistic),
            "encrypt" => Ok(Self::Encrypt),
            "require" => Ok(Self::Require),
            _ => {
                let names = text.strip_prefix("pinned:").ok_or(RouteError::Tls)?;
                let names: Vec<String> = names.split(',').map(str::to_ascii_lowercase).collect();
                if names.iter().all(|name| is_host_name(name)) {
                    Ok(Self::Pinned(names))
                } else {
                    Err(RouteError::Tls)
                }
            }
        }
    }
}

impl fmt::Display for TlsPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Opportunistic => f.write_str("opportunistic"),
            Self::Encrypt => f.write_str("encrypt"),
            Self::Require => f.write_str("require"),
            Self::Pinned(names) => write!(f, "pinned:{}", names.join(",")),
        }
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

fn parse_port(text: &str) -> Result<u16, RouteError> {
    match text.parse::<u16>() {
        Ok(port) if port != 0 && is_number(text) => Ok(port),
        _ => Err(RouteError::Port(text.to_owned())),
    }
}

/// Parses the `NAME` or `NAME:PORT` that follows `mx:` in a route.
fn parse_mx_of(text: &str) -> Result<Route, RouteError> {
    let (name, port) = text.split_once(':').map_or((text, None), |(name, port)| (name, Some(port)));
    let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    if !is_host_name(&name) {
        return Err(RouteError::Name(name));
    }
    Ok(Route::MxOf { name, port: port.map(parse_port).transpose()? })
}

impl TlsPolicy {
    /// Returns whether the policy requires a valid server certificate.
    pub fn verifies_certificate(&self) -> bool {
        match self {
            Self::Opportunistic | Self::Encrypt => false,
            Self::Require | Self::Pinned(_) => true,
        }
    }
}

fn parse_server(text: &str, preference: u16) -> Result<Server, RouteError> {
    if text.is_empty() {
        return Err(RouteError::Empty);
    }
    let (host, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, "")) => (host, "25"),
        Some((host, port)) => {
            (host, port.strip_prefix(':').ok_or_else(|| RouteError::Host(text.to_owned()))?)
        }
        None => text.rsplit_once(':').unwrap_or((text, "25")),
    };
    let port = parse_port(port)?;
    let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
    if host.parse::<IpAddr>().is_err() && !is_host_name(&host) {
        return Err(RouteError::Host(host));
    }
    Ok(Server { preference, host, port })
}

impl Route {
    /// Formats the route as a command-line option: `--route` or `--alias-of` with its value.
    pub(super) fn to_cli_option(&self) -> String {
        match self {
            Self::Alias(target) => format!("--alias-of {target}"),
            Self::Servers(_) | Self::Mx | Self::MxOf { .. } => format!("--route {self}"),
        }
    }

    /// Returns whether the route's hosts and ports are valid, and a fixed route has 1 to
    /// `SERVERS_MAX` servers.
    pub(super) fn is_valid(&self) -> bool {
        let servers = match self {
            Self::Servers(servers) => servers,
            Self::Mx => return true,
            Self::MxOf { name, port } => return is_host_name(name) && *port != Some(0),
            Self::Alias(target) => return is_host_name(target),
        };
        let is_valid =
            |s: &Server| s.port != 0 && (s.host.parse::<IpAddr>().is_ok() || is_host_name(&s.host));
        (1..=SERVERS_MAX).contains(&servers.len()) && servers.iter().all(is_valid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_is_printed_as_it_is_parsed() {
        for text in
            ["mx", "mail.acme.test:25", "a.test:25,b.test:2525", "192.0.2.1:25=[2001:db8::1]:25"]
        {
            assert_eq!(text.parse::<Route>().unwrap().to_string(), text);
        }
        for text in ["A.Test", "a.test.", "a.test.:25"] {
            assert_eq!(text.parse::<Route>().unwrap().to_string(), "a.test:25");
        }
        for text in ["mx:a.test", "mx:a.test:2525", "mx:25", "mx:25,b.test:25"] {
            let route = text.parse::<Route>().unwrap();
            assert_eq!(route.to_string(), text);
            assert_eq!(matches!(route, Route::MxOf { .. }), text.starts_with("mx:a"));
        }
        assert!("mail_1.a.test:25".parse::<Route>().is_ok());
    }

    #[test]
    fn invalid_routes_are_rejected() {
        for text in [
            "",
            "a.test:0",
            "a.test:99999",
            "a.test:",
            "a b:25",
            "a.test:25,",
            "1234:25",
            "a.test:+25",
            "-a.test:25",
            "[::1:25",
            "[::1]587",
            "mx:",
            "mx:192.0.2.1",
            "mx:a.test:0",
            "mx:a.test,b.test",
        ] {
            assert!(text.parse::<Route>().is_err(), "{text:?}");
        }
    }
}
