//! Parses the next hops of Postfix's SMTP client; see smtp(8). This module does no I/O.

use std::net::IpAddr;

use mxfleet_base::smtp::address::domain_to_ascii;

use super::config::{Config, Service, is_yes};

pub(super) const SMTP_PORT: u16 = 25;
/// The names of ports that a next hop may have instead of a number.
const PORTS: [(&str, u16); 4] =
    [("smtp", SMTP_PORT), ("smtps", 465), ("submissions", 465), ("submission", 587)];

/// One next hop of Postfix's SMTP client.
pub(super) struct NextHop<'a> {
    /// The next hop as it is written, which is its key in `smtp_tls_policy_maps`.
    pub(super) text: &'a str,
    pub(super) host: String,
    pub(super) port: u16,
    /// Whether the MX records of `host` are used.
    pub(super) is_domain: bool,
}

/// Parses a next hop of the form `domain:port` or `[host]:port`, whose port may be absent.
pub(super) fn parse<'a>(
    config: &Config,
    service: Option<&Service>,
    text: &'a str,
) -> Option<NextHop<'a>> {
    let get = |name| config.get_for_service(service, name);
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let port = port.strip_prefix(':').unwrap_or(get("smtp_tcp_port"));
    let named = PORTS.into_iter().find(|(name, _)| *name == port).map(|(_, number)| number);
    let port = named.or(port.parse().ok())?;
    let host = host.to_lowercase();
    let host = host.trim_start_matches("ipv6:").trim_end_matches('.');
    if host.parse::<IpAddr>().is_ok() {
        return Some(NextHop { text, host: host.to_owned(), port, is_domain: false });
    }
    let uses_dns = match get("smtp_dns_support_level") {
        "" => !is_yes(get("disable_dns_lookups")),
        level => level != "disabled",
    };
    let host = domain_to_ascii(host).ok()?.into();
    Some(NextHop { text, host, port, is_domain: uses_dns && !text.starts_with('[') })
}
