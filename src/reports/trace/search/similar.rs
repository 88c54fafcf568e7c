//! Suggests addresses when a search finds nothing.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::super::days::DAY_US;
use super::super::record::{Filter, OwnDomain};
use super::super::{address_list, value};
use super::open;

/// Addresses that are suggested.
const SUGGESTED_MAX: usize = 3;
/// The time for suggestions. The addresses of the newest days are compared first.
const TIMEOUT: Duration = Duration::from_millis(300);
/// How similar a suggestion must be, from 0 to 1.
const SIMILARITY: f64 = 0.85;
/// Whether a client has sent mail to an address. Others in a customer's domain are senders, or
/// recipients of generated mail, and the customer may not own the domain. Mail that a wildcard
/// matched may be another customer's.
const IS_RECIPIENT: &str = "SELECT 1 FROM address a WHERE a.value = ? AND ( \
    EXISTS (SELECT 1 FROM rejection r WHERE recipient = a.id \
    AND r.rowid NOT IN (SELECT rejection FROM indirect_rejection)) OR \
    EXISTS (SELECT 1 FROM recipient r CROSS JOIN message m ON m.id = r.message \
    LEFT JOIN indirect x ON x.message = r.message AND x.number = r.number \
    WHERE r.address = a.id AND m.client IS NOT NULL AND x.wildcard IS NULL))";

/// Known addresses that differ little from the ones searched for, the most similar first.
pub(super) fn find<'a>(
    days: impl Iterator<Item = &'a (u64, PathBuf)>,
    filter: &Filter,
) -> Vec<String> {
    let deadline = Instant::now() + TIMEOUT;
    // A customer must not learn the addresses of others, and they may be any sender.
    let senders = filter.from.as_ref().filter(|_| filter.domains.is_none());
    let wanted = [senders, filter.to.as_ref()].into_iter().flatten();
    // A word without a domain differs too much from every address.
    let wanted = wanted.filter(|text| text.contains('@')).map(|text| value::stored_address(text));
    let wanted: Vec<_> = wanted.collect();
    // Addresses have no time, so the domain must have been the customer's on the whole day.
    let is_allowed = |address: &str, start_us: u64| {
        let domain = address.rsplit_once('@').map_or("", |(_, domain)| domain);
        let is_own = |own: &OwnDomain| {
            own.allows(domain, start_us) && own.allows(domain, start_us + DAY_US - 1)
        };
        filter.domains.as_ref().is_none_or(|own| own.iter().any(is_own))
    };
    let mut found: Vec<(f64, String)> = Vec::new();
    for (start_us, path) in days.take_while(|_| !wanted.is_empty() && Instant::now() < deadline) {
        // The search has reported a day that cannot be read.
        let Ok(db) = open(path) else { continue };
        let Ok(mut recipient) = db.prepare(IS_RECIPIENT) else { continue };
        let mut is_theirs =
            |address: &str| filter.domains.is_none() || recipient.exists([address]) == Ok(true);
        let mut compare = |address: &str| {
            let similarity = |text| strsim::jaro_winkler(text, address);
            let best = wanted.iter().map(|text| similarity(text)).fold(0.0, f64::max);
            let is_new = || {
                wanted.iter().all(|text| text != address)
                    && found.iter().all(|(_, known)| known != address)
            };
            if best >= SIMILARITY
                && is_allowed(address, *start_us)
                && is_new()
                && is_theirs(address)
            {
                found.push((best, address.to_owned()));
                found.sort_by(|(one, _), (other, _)| other.total_cmp(one));
                found.truncate(SUGGESTED_MAX);
            }
            Instant::now() < deadline
        };
        if address_list::each(&db, &mut compare).is_err() {
            continue; // the search has reported it
        }
    }
    found.into_iter().map(|(_, address)| address).collect()
}
