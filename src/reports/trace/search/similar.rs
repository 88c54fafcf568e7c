//! Suggests addresses when a search finds nothing.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::super::record::Filter;
use super::super::{address_list, value};
use super::open;

/// The maximum number of addresses that are suggested.
const SUGGESTED_MAX: usize = 3;
/// The time limit for finding suggestions. The addresses of the newest days are compared first.
const TIMEOUT: Duration = Duration::from_millis(300);
/// The minimum Jaro-Winkler similarity of a suggestion, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.85;
/// The query for whether the address `?1` was a recipient of the customer `?2`.
const IS_RECIPIENT: &str = "SELECT 1 FROM address a WHERE a.value = ?1 AND ( \
    EXISTS (SELECT 1 FROM rejection WHERE recipient = a.id AND owner = ?2) OR \
    EXISTS (SELECT 1 FROM recipient WHERE address = a.id AND +owner = ?2))";

/// Returns recorded addresses that resemble those in `filter`, the most similar first.
pub(super) fn find<'a>(
    days: impl Iterator<Item = &'a (u64, PathBuf)>,
    filter: &Filter,
) -> Vec<String> {
    let deadline = Instant::now() + TIMEOUT;
    // Customers get no suggestions for senders, which could reveal addresses from other customers'
    // mail.
    let senders = filter.from.as_ref().filter(|_| filter.owner.is_none());
    let wanted = [senders, filter.to.as_ref()].into_iter().flatten();
    // A search text without `@` differs too much from every address to be compared.
    let wanted = wanted.filter(|text| text.contains('@')).map(|text| value::stored_address(text));
    let wanted: Vec<_> = wanted.collect();
    let mut found: Vec<(f64, String)> = Vec::new();
    for (_, path) in days.take_while(|_| !wanted.is_empty() && Instant::now() < deadline) {
        // An unreadable day is skipped here, because the search itself reports it.
        let Ok(db) = open(path) else { continue };
        let Ok(mut recipient) = db.prepare(IS_RECIPIENT) else { continue };
        let mut is_theirs = |address: &str| {
            filter.owner.is_none_or(|owner| recipient.exists((address, owner.number())) == Ok(true))
        };
        let mut compare = |address: &str| {
            let similarity = |text| strsim::jaro_winkler(text, address);
            let best = wanted.iter().map(|text| similarity(text)).fold(0.0, f64::max);
            let is_new = || {
                wanted.iter().all(|text| text != address)
                    && !address.starts_with("*@")
                    && found.iter().all(|(_, known)| known != address)
            };
            if best >= SIMILARITY_MIN && is_new() && is_theirs(address) {
                found.push((best, address.to_owned()));
                found.sort_by(|(one, _), (other, _)| other.total_cmp(one));
                found.truncate(SUGGESTED_MAX);
            }
            Instant::now() < deadline
        };
        if address_list::for_each(&db, &mut compare).is_err() {
            continue; // the search has reported it
        }
    }
    found.into_iter().map(|(_, address)| address).collect()
}
