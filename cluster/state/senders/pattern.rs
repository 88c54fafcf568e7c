//! The patterns of rules about senders and clients, and the canonical form in which all tables
//! store them.
//!
//! | Pattern | Matches |
//! | --- | --- |
//! | `jane@shop.test` | This sender, also with an address extension |
//! | `shop.test` | Senders in this domain; also written `*@shop.test` |
//! | `*.shop.test` | Senders in its subdomains, at any depth |
//! | `192.0.2.7`, `192.0.2.0/24` | Clients with this address, or in this network |
//! | `client:mx.shop.test`, `client:*.shop.test` | Clients with this confirmed name in DNS |

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};

use crate::text::is_host_name;

/// The maximum length of a pattern: that of a path in RFC 5321 section 4.5.3.1.3, without its angle
/// brackets.
const PATTERN_BYTES_MAX: usize = 254;
/// The longest input that is normalized to a pattern, because IDNA conversion takes quadratic time.
const TEXT_BYTES_MAX: usize = 1024;
/// The prefix that distinguishes a pattern for a client's hostname from one for a sender's domain.
pub(super) const CLIENT_PREFIX: &str = "client:";
/// The prefix of a pattern that matches all subdomains of a domain.
pub(super) const SUBDOMAIN_PREFIX: &str = "*.";

/// The error for a text that is not a valid pattern for senders or clients.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not an address, a domain, *.DOMAIN, an IP address, a network such as \
     192.0.2.0/24, or client:HOSTNAME; `*` stands only for all of a domain"
)]
pub struct PatternError(String);

/// Normalizes a pattern to the form that tables store: in lowercase, with its domain in A-labels, a
/// network without host bits, and a network of one address as that address. Commands must carry
/// this form, since the state machine cannot depend on the version of Unicode.
///
/// # Errors
///
/// Fails if `text` is not an email address, a domain, `*.DOMAIN`, an IP address, a network or
/// `client:HOSTNAME`, or if the result exceeds 254 bytes.
pub fn sender_pattern(text: &str) -> Result<String, PatternError> {
    let text = text.trim();
    // Other programs write `*@DOMAIN` or `@DOMAIN` for all senders of a domain.
    let plain = text.strip_prefix("*@").or(text.strip_prefix('@'));
    let plain = plain.filter(|domain| !domain.contains(['@', ':']) && network(domain).is_none());
    let lower = Some(plain.unwrap_or(text)).filter(|text| text.len() <= TEXT_BYTES_MAX);
    let lower = lower.map(str::to_ascii_lowercase);
    let pattern = lower.and_then(|lower| match network(&lower) {
        Some(network) => Some(network_pattern(network)),
        None => {
            let (start, domain) = split(&lower);
            let domain = idna::domain_to_ascii(domain.strip_suffix('.').unwrap_or(domain)).ok()?;
            Some(format!("{start}{domain}"))
        }
    });
    let pattern = pattern.filter(|pattern| is_pattern(pattern) && can_match(pattern));
    pattern.ok_or_else(|| PatternError(text.chars().take(PATTERN_BYTES_MAX).collect()))
}

/// Returns whether the local part of `pattern`, if it has one, can be meant literally. It is not if
/// it has a wildcard, is a link such as `mailto:jane`, or has what only separates addresses.
fn can_match(pattern: &str) -> bool {
    let local = pattern.rsplit_once('@').map_or("", |(local, _)| local);
    let is_odd = |c: char| "*?:,;<>()[]@\\\"".contains(c) || !(c.is_ascii() || c.is_alphanumeric());
    // In SQL, and so in some panels, `%` is the wildcard.
    !local.contains(is_odd) && !local.starts_with('%') && !local.ends_with('%')
}

/// Returns whether `pattern` is valid and in lowercase, so that a rule table can store it.
pub(crate) fn is_pattern(pattern: &str) -> bool {
    let is_lower = !pattern.bytes().any(|b| b.is_ascii_uppercase() || b.is_ascii_control());
    let (start, domain) = split(pattern);
    let is_name = !start.starts_with('@') && !start.contains(' ') && is_host_name(domain);
    pattern.len() <= PATTERN_BYTES_MAX && is_lower && (is_name || network(pattern).is_some())
}

/// Returns whether `pattern` matches clients by hostname.
pub(crate) fn is_client_name(pattern: &str) -> bool {
    pattern.starts_with(CLIENT_PREFIX) && !pattern.contains('@')
}

/// Returns whether `pattern` matches senders rather than clients.
pub(crate) fn is_sender(pattern: &str) -> bool {
    !is_client_name(pattern) && network(pattern).is_none()
}

/// Parses `pattern` as a network or a single IP address. Returns `None` for other patterns.
pub(crate) fn network(pattern: &str) -> Option<IpNet> {
    let address = || pattern.parse::<IpAddr>().ok().map(IpNet::from);
    pattern.parse().ok().or_else(address)
}

/// Returns the canonical pattern of a network. IPv4-mapped networks become IPv4, because clients
/// never have IPv4-mapped addresses.
pub(super) fn network_pattern(network: IpNet) -> String {
    let network = network.trunc();
    let mapped = match network.addr().to_canonical() {
        IpAddr::V4(v4) => network.prefix_len().checked_sub(96).map(|bits| Ipv4Net::new(v4, bits)),
        IpAddr::V6(_) => None,
    };
    let network = mapped.and_then(Result::ok).map_or(network, IpNet::V4);
    match network.prefix_len() == network.max_prefix_len() {
        true => network.addr().to_string(),
        false => network.to_string(),
    }
}

/// Splits a pattern into its prefix, such as `jane@`, `client:` or `*.`, and its domain.
fn split(pattern: &str) -> (&str, &str) {
    let domain = pattern.rsplit_once('@').map_or_else(
        || {
            let name = pattern.strip_prefix(CLIENT_PREFIX).unwrap_or(pattern);
            name.strip_prefix(SUBDOMAIN_PREFIX).unwrap_or(name)
        },
        |(_, domain)| domain,
    );
    pattern.split_at(pattern.len() - domain.len())
}
