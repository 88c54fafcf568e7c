//! Sorts and filters the servers of a domain (RFC 5321 section 5.1, RFC 7505). This module does no
//! I/O.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::net::{IpAddr, SocketAddr};

use super::RouteFailure;
use super::identity::FleetIdentity;

/// A mail server from an MX record or a fixed route, before its addresses are looked up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Exchanger {
    /// The MX preference. Lower values are tried first, and servers with equal values share the
    /// load.
    pub(super) preference: u16,
    /// The hostname or the IP address of the server.
    pub(super) host: String,
    pub(super) port: u16,
}

/// A mail server with the result of its address lookup.
#[derive(Debug, Clone)]
pub(super) struct Located {
    pub(super) exchanger: Exchanger,
    pub(super) addresses: Result<Vec<IpAddr>, RouteFailure>,
}

/// One address of a mail server, to which a connection can be tried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) host: String,
    pub(super) address: SocketAddr,
    /// The lowest address of the server, which identifies it even if several names lead to it.
    pub(super) server: SocketAddr,
}

/// The limits on how many addresses are tried in one delivery attempt.
#[derive(Debug, Clone, Copy)]
pub(super) struct PlanBounds {
    pub(super) targets_max: usize,
    pub(super) addresses_per_host_max: usize,
}

/// Returns the servers in the MX records, or the domain itself if there are none (the "implicit MX"
/// of RFC 5321 section 5.1).
pub(super) fn exchangers(
    domain: &str,
    records: Vec<(u16, String)>,
    port: u16,
) -> Result<Vec<Exchanger>, RouteFailure> {
    if records.is_empty() {
        return Ok(vec![Exchanger { preference: 0, host: domain.to_owned(), port }]);
    }
    let found: Vec<Exchanger> = records
        .into_iter()
        .map(|(preference, host)| (preference, host.trim_end_matches('.').to_ascii_lowercase()))
        .filter(|(_, host)| !host.is_empty())
        .map(|(preference, host)| Exchanger { preference, host, port })
        .collect();
    // RFC 7505: the server "." means that the domain accepts no mail.
    if found.is_empty() { Err(RouteFailure::NullMx) } else { Ok(found) }
}

/// Returns the servers whose preference is lower than that of the fleet's best MX record. Mail
/// moves only to lower preferences, so that two relays never send it back and forth.
pub(super) fn better_than_us<T>(
    candidates: Vec<T>,
    preference: impl Fn(&T) -> u16,
    is_us: impl Fn(&T) -> bool,
) -> Result<Vec<T>, RouteFailure> {
    let ours = candidates.iter().filter(|candidate| is_us(candidate)).map(&preference).min();
    let Some(ours) = ours else { return Ok(candidates) };
    let better: Vec<T> = candidates.into_iter().filter(|c| preference(c) < ours).collect();
    if better.is_empty() { Err(RouteFailure::LoopsBack) } else { Ok(better) }
}

/// Sorts servers by preference. `entropy` decides the order of servers with equal preference.
pub(super) fn sort(exchangers: &mut [Exchanger], entropy: u64) {
    exchangers.sort_by_cached_key(|exchanger| {
        (exchanger.preference, shuffle_key(entropy, (&exchanger.host, exchanger.port)))
    });
}

/// Returns the sort key of `value` in the random order that `entropy` selects.
fn shuffle_key(entropy: u64, value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    (entropy, value).hash(&mut hasher);
    hasher.finish()
}

/// Returns whether any address of a server belongs to the fleet.
pub(super) fn is_us(located: &Located, us: FleetIdentity<'_>) -> bool {
    let port = located.exchanger.port;
    let reached = |ip: &IpAddr| us.is_reached_by(SocketAddr::new(*ip, port));
    located.addresses.as_ref().is_ok_and(|addresses| addresses.iter().any(reached))
}

/// Removes the addresses from DNS to which this host may not deliver, and fails if that leaves
/// none. Addresses of the fleet are kept, so that loops are recognized; they get no mail anyway.
pub(super) fn filter_allowed(
    exchanger: &Exchanger,
    mut addresses: Vec<IpAddr>,
    us: FleetIdentity<'_>,
) -> Result<Vec<IpAddr>, RouteFailure> {
    let had_any = !addresses.is_empty();
    addresses.retain(|ip| {
        us.own.allowed.contains(*ip) || us.is_reached_by(SocketAddr::new(*ip, exchanger.port))
    });
    if had_any && addresses.is_empty() {
        return Err(RouteFailure::NotPublic(exchanger.host.clone()));
    }
    Ok(addresses)
}

/// Removes the addresses to which there is no network route, such as IPv6 addresses on a host
/// without IPv6. If none would remain, all are kept, so that the error of the connection is
/// reported.
pub(super) fn filter_routable(
    mut located: Vec<Located>,
    has_route: impl Fn(SocketAddr) -> bool,
) -> Vec<Located> {
    let reaches = |port, ip: &IpAddr| has_route(SocketAddr::new(*ip, port));
    let mut all =
        located.iter().filter_map(|at| Some((at.exchanger.port, at.addresses.as_ref().ok()?)));
    // Each question takes a socket, and a single address is kept whatever the answer is.
    let count: usize = all.clone().map(|(_, addresses)| addresses.len()).sum();
    if count > 1 && all.any(|(port, addresses)| addresses.iter().any(|ip| reaches(port, ip))) {
        for Located { exchanger, addresses } in &mut located {
            if let Ok(addresses) = addresses {
                addresses.retain(|ip| reaches(exchanger.port, ip));
            }
        }
    }
    located
}

/// Returns the addresses to try, in order, or the most specific error if there are none. If a host
/// has too many addresses, `entropy` selects some, so that each is tried in some attempt.
pub(super) fn targets(
    located: Vec<Located>,
    us: FleetIdentity<'_>,
    bounds: PlanBounds,
    entropy: u64,
) -> Result<Vec<Target>, RouteFailure> {
    let mut targets = Vec::new();
    let mut failure = None;
    let mut leads_back = false;
    for Located { exchanger, addresses } in located {
        let mut addresses = match addresses {
            Ok(addresses) => addresses,
            Err(why) => {
                failure = failure.or(Some(why));
                continue;
            }
        };
        let before = targets.len();
        let lowest = addresses.iter().map(IpAddr::to_canonical).min();
        if addresses.iter().collect::<HashSet<_>>().len() > bounds.addresses_per_host_max {
            addresses.sort_by_cached_key(|ip| shuffle_key(entropy, ip));
        }
        for ip in interleave(&addresses, bounds.addresses_per_host_max) {
            let address = SocketAddr::new(ip, exchanger.port);
            leads_back |= us.is_reached_by(address);
            if us.may_send_to(address) {
                let server = SocketAddr::new(lowest.unwrap_or(ip), exchanger.port);
                targets.push(Target { host: exchanger.host.clone(), address, server });
            }
        }
        if targets.len() == before {
            failure = failure.or(Some(RouteFailure::NoAddress(exchanger.host)));
        }
    }
    shorten(&mut targets, bounds.targets_max, entropy);
    if !targets.is_empty() {
        return Ok(targets);
    }
    if leads_back {
        return Err(RouteFailure::LoopsBack);
    }
    Err(failure.unwrap_or(RouteFailure::LoopsBack))
}

/// Keeps at most `most` targets. Additional addresses of a host are dropped before any host is, so
/// that they do not displace a backup server. `entropy` selects which address, since IPv4 or IPv6
/// may be broken.
fn shorten(targets: &mut Vec<Target>, most: usize, entropy: u64) {
    let is_further = |pair: &[Target]| pair[0].server == pair[1].server;
    while targets.len() > most
        && let Some(at) = targets.windows(2).rposition(is_further)
    {
        targets.remove(at + usize::from(entropy % 2 == 1));
    }
    targets.truncate(most);
}

/// Returns up to `most` addresses, alternating between IPv6 and IPv4, so that a broken family costs
/// only one attempt.
pub(super) fn interleave(addresses: &[IpAddr], most: usize) -> Vec<IpAddr> {
    let mut v6 = addresses.iter().filter(|ip| ip.is_ipv6());
    let mut v4 = addresses.iter().filter(|ip| ip.is_ipv4());
    let mut mixed = Vec::new();
    while mixed.len() < most {
        let pair = [v6.next(), v4.next()];
        if pair == [None, None] {
            break;
        }
        for ip in pair.into_iter().flatten() {
            if !mixed.contains(ip) {
                mixed.push(*ip);
            }
        }
    }
    mixed.truncate(most);
    mixed
}

#[cfg(test)]
mod tests;
