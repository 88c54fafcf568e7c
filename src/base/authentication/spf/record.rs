//! Parses SPF records (RFC 7208 section 12).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::LOOKUP_TERMS_MAX;
use super::macros::MacroString;
use crate::smtp::authentication::Finding;

/// A parsed and valid SPF record.
#[derive(Debug, Default)]
pub(super) struct SpfRecord {
    /// The mechanisms to try, in order, each with the result that a match gives.
    pub(super) directives: Vec<(Finding, Mechanism)>,
    /// The domain whose SPF record decides if no mechanism matches.
    pub(super) redirect: Option<MacroString>,
}

/// An SPF mechanism, which a client may match. A domain of `None` means the record's own domain.
#[derive(Debug)]
pub(super) enum Mechanism {
    All,
    Include(MacroString),
    A(Option<MacroString>, Prefixes),
    Mx(Option<MacroString>, Prefixes),
    Ptr(Option<MacroString>),
    Ip(IpAddr, u8),
    Exists(MacroString),
}

/// The CIDR prefix lengths of a mechanism, for IPv4 and for IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Prefixes(pub(super) u8, pub(super) u8);

/// The maximum length of an SPF record. RFC 7208 section 3.4 recommends at most 450 bytes.
const BYTES_MAX: usize = 4096;
const FULL_PREFIXES: Prefixes = Prefixes(32, 128);

/// Returns whether a TXT record begins with the SPF version, `v=spf1`.
pub(super) fn is_spf(text: &str) -> bool {
    let version = text.get(..6).is_some_and(|start| start.eq_ignore_ascii_case("v=spf1"));
    version && matches!(text.as_bytes().get(6), None | Some(b' '))
}

/// Parses a record for which [`is_spf`] is true. Returns `None` if the record is too long or any
/// part of it is invalid, even if an earlier part would match.
pub(super) fn parse(text: &str) -> Option<SpfRecord> {
    if text.len() > BYTES_MAX {
        return None;
    }
    let (mut record, mut has_exp, mut others) = (SpfRecord::default(), false, 0);
    for term in text.split(' ').skip(1).filter(|term| !term.is_empty()) {
        let Some((name, value)) = modifier(term) else {
            let directive = directive(term)?;
            // Directives beyond the lookup limit can never be reached, so they are not stored.
            if others <= LOOKUP_TERMS_MAX {
                others += u32::from(!matches!(directive.1, Mechanism::Ip(..)));
                record.directives.push(directive);
            }
            continue;
        };
        match &*name.to_ascii_lowercase() {
            "redirect" if record.redirect.is_none() => {
                record.redirect = Some(MacroString::parse_domain_spec(value)?)
            }
            // `exp` is validated but not used: it explains an SPF rejection to the sender, and we
            // make none.
            "exp" if !has_exp => has_exp = MacroString::parse_domain_spec(value).map(|_| true)?,
            "redirect" | "exp" => return None,
            _ => drop(MacroString::parse_macro_string(value)?),
        }
    }
    Some(record)
}

/// Splits a modifier such as `redirect=acme.test` into its name and value.
fn modifier(term: &str) -> Option<(&str, &str)> {
    let (name, value) = term.split_once('=')?;
    let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    is_name.then_some((name, value))
}

fn directive(term: &str) -> Option<(Finding, Mechanism)> {
    let (finding, term) = match term.as_bytes().first()? {
        b'+' => (Finding::Pass, &term[1..]),
        b'-' => (Finding::Fail, &term[1..]),
        b'~' => (Finding::SoftFail, &term[1..]),
        b'?' => (Finding::Neutral, &term[1..]),
        _ => (Finding::Pass, term),
    };
    let (name, rest) = term.split_at(term.find([':', '/']).unwrap_or(term.len()));
    let value = rest.strip_prefix(':');
    let spec = || MacroString::parse_domain_spec(value?);
    let mechanism =
        match &*name.to_ascii_lowercase() {
            "all" if rest.is_empty() => Mechanism::All,
            "include" => Mechanism::Include(spec()?),
            "exists" => Mechanism::Exists(spec()?),
            "ptr" if rest.is_empty() => Mechanism::Ptr(None),
            "ptr" => Mechanism::Ptr(Some(spec()?)),
            "a" => parse_domain_and_prefixes(rest)
                .map(|(spec, prefixes)| Mechanism::A(spec, prefixes))?,
            "mx" => parse_domain_and_prefixes(rest)
                .map(|(spec, prefixes)| Mechanism::Mx(spec, prefixes))?,
            "ip4" => {
                let (address, bits) = network(value?, 32)?;
                Mechanism::Ip(address.parse::<Ipv4Addr>().ok()?.into(), bits)
            }
            "ip6" => {
                let (address, bits) = network(value?, 128)?;
                Mechanism::Ip(address.parse::<Ipv6Addr>().ok()?.into(), bits)
            }
            _ => return None,
        };
    Some((finding, mechanism))
}

/// Parses the optional domain and prefix lengths that follow the mechanisms `a` and `mx`.
fn parse_domain_and_prefixes(rest: &str) -> Option<(Option<MacroString>, Prefixes)> {
    // A domain may contain slashes too (RFC 7208 section 7.1), so the prefix lengths are taken from
    // the end.
    let (rest, v6) = split_prefix_length(rest, "//", FULL_PREFIXES.1)?;
    let (domain, v4) = split_prefix_length(rest, "/", FULL_PREFIXES.0)?;
    let spec = match domain {
        "" => None,
        _ => Some(MacroString::parse_domain_spec(domain.strip_prefix(':')?)?),
    };
    Some((spec, Prefixes(v4, v6)))
}

/// Splits the prefix length off the end of `text`. The length is `max` if the text has none.
fn split_prefix_length<'a>(text: &'a str, slashes: &str, max: u8) -> Option<(&'a str, u8)> {
    match text.rsplit_once(slashes) {
        Some((rest, bits)) if bits.bytes().all(|byte| byte.is_ascii_digit()) => {
            Some((rest, parse_prefix_length(bits, max)?))
        }
        _ => Some((text, max)),
    }
}

fn network(text: &str, max: u8) -> Option<(&str, u8)> {
    match text.split_once('/') {
        Some((address, bits)) => Some((address, parse_prefix_length(bits, max)?)),
        None => Some((text, max)),
    }
}

/// Parses a prefix length of at most `max`. Leading zeros are invalid.
fn parse_prefix_length(text: &str, max: u8) -> Option<u8> {
    let is_plain = text == "0" || (!text.starts_with(['0', '+']));
    text.parse().ok().filter(|bits| is_plain && *bits <= max)
}
