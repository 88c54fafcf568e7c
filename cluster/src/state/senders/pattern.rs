//! The patterns of rules about senders and clients, and their one spelling in all tables.
//!
//! | Pattern | Matches |
//! | --- | --- |
//! | `jane@shop.test` | This sender, also with an address extension |
//! | `shop.test` | Senders in this domain |
//! | `*.shop.test` | Senders in its subdomains, at any depth |
//! | `192.0.2.7`, `192.0.2.0/24` | Clients with this address, or in this network |
//! | `client:mx.shop.test`, `client:*.shop.test` | Clients with this confirmed name in DNS |

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};

use crate::state::text::is_host_name;

/// The longest path of RFC 5321 section 4.5.3.1.3, without its brackets.
const PATTERN_BYTES_MAX: usize = 254;
/// The longest text that is converted. IDNA takes quadratic time.
const TEXT_BYTES_MAX: usize = 1024;
/// Precedes the name of a client, to distinguish it from the domain of a sender.
pub(super) const CLIENT: &str = "client:";
/// Precedes a domain whose subdomains are meant.
pub(super) const BELOW: &str = "*.";

/// A text that is no pattern.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not an address, a domain, *.DOMAIN, an IP address, a network such as \
     192.0.2.0/24, or client:HOSTNAME"
)]
pub struct PatternError(String);

/// A pattern as tables store it: in lower case, with its domain as A-label, a network without host
/// bits, and a network of one address as that address. Commands must carry this spelling, since the
/// state machine cannot depend on the version of Unicode.
///
/// # Errors
/// If the text is no pattern.
pub fn sender_pattern(text: &str) -> Result<String, PatternError> {
    let text = text.trim();
    let lower = Some(text).filter(|text| text.len() <= TEXT_BYTES_MAX).map(str::to_ascii_lowercase);
    let pattern = lower.and_then(|lower| match network(&lower) {
        Some(network) => Some(network_pattern(network)),
        None => {
            let (start, domain) = split(&lower);
            let domain = idna::domain_to_ascii(domain.strip_suffix('.').unwrap_or(domain)).ok()?;
            Some(format!("{start}{domain}"))
        }
    });
    let pattern = pattern.filter(|pattern| is_pattern(pattern));
    pattern.ok_or_else(|| PatternError(text.chars().take(PATTERN_BYTES_MAX).collect()))
}

/// Whether a table can have this pattern.
pub(in crate::state) fn is_pattern(pattern: &str) -> bool {
    let is_lower = !pattern.bytes().any(|b| b.is_ascii_uppercase() || b.is_ascii_control());
    let (start, domain) = split(pattern);
    let is_name = !start.starts_with('@') && !start.contains(' ') && is_host_name(domain);
    pattern.len() <= PATTERN_BYTES_MAX && is_lower && (is_name || network(pattern).is_some())
}

/// Whether a pattern concerns the name of a client.
pub(in crate::state) fn is_client_name(pattern: &str) -> bool {
    pattern.starts_with(CLIENT) && !pattern.contains('@')
}

/// Whether a pattern concerns senders, and not clients.
pub(in crate::state) fn is_sender(pattern: &str) -> bool {
    !is_client_name(pattern) && network(pattern).is_none()
}

/// The network of a pattern that is one, or an IP address.
pub(in crate::state) fn network(pattern: &str) -> Option<IpNet> {
    let address = || pattern.parse::<IpAddr>().ok().map(IpNet::from);
    pattern.parse().ok().or_else(address)
}

/// The one spelling of a network. Clients never have IPv4-mapped addresses.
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

/// What precedes the domain of a pattern, and that domain.
fn split(pattern: &str) -> (&str, &str) {
    let domain = pattern.rsplit_once('@').map_or_else(
        || {
            let name = pattern.strip_prefix(CLIENT).unwrap_or(pattern);
            name.strip_prefix(BELOW).unwrap_or(name)
        },
        |(_, domain)| domain,
    );
    pattern.split_at(pattern.len() - domain.len())
}
