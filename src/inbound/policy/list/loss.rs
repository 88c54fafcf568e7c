//! Refuses a new recipient list that lacks too much of the old one.
//!
//! An export that ended early looks like any other list, and mail for the missing recipients would
//! bounce. So what counts is what the new list no longer accepts, however much it adds.

use std::collections::BTreeSet;
use std::fmt;

use mxfleet_cluster::{RecipientList, State, UnixTime, settings};

use super::{accepts, fold};

/// The part of its entries that a list may lose at once, in percent.
const DROPPED_PERCENT_MAX: usize = 10;
/// Entries that any list may lose, so that a small company can have people leave.
const DROPPED_FEW: usize = 4;
/// Recipients that an error names.
const NAMED_MAX: usize = 20;

/// What a new list would lose. Its text does not name the option that forces the change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct Loss {
    /// The domain.
    pub domain: String,
    /// The number of entries in the old list.
    pub before: usize,
    /// The number of those that the new list does not cover.
    pub dropped: usize,
    /// The patterns among them that matched recipients in `active`.
    pub patterns: Vec<String>,
    /// The local parts that only the old list accepts, and that received mail recently, in order.
    pub active: Vec<String>,
}

/// Check that `entries`, as [`super::parse`] returns them, may replace the list of a domain without
/// force.
///
/// # Errors
/// If more than 10% of the old entries, and at least 5, are dropped. Or if a pattern is dropped
/// through which mail was received, because it stands for any number of recipients.
pub fn check_loss(
    state: &State,
    domain: &str,
    entries: &[String],
    now: UnixTime,
) -> Result<(), Loss> {
    let recipients = state.recipients();
    let Some(old) = recipients.list(domain) else { return Ok(()) };
    let new = RecipientList::new(entries);
    let delimiters = state.settings().get(settings::recipient::DELIMITER);
    let stays = |local: &str| accepts(&new, local, delimiters);
    // A pattern that matches the text of another one matches all of its recipients.
    let (patterns, exact): (Vec<&str>, Vec<&str>) =
        old.iter().filter(|entry| !stays(entry)).partition(|entry| entry.contains('*'));
    let (before, dropped) = (old.exact_len() + old.patterns_len(), patterns.len() + exact.len());
    let is_large = dropped > DROPPED_FEW && dropped * 100 > before * DROPPED_PERCENT_MAX;
    if !is_large && patterns.is_empty() {
        return Ok(());
    }
    // The mail of an alias domain is received by its target.
    let row = state.target_of(domain).map_or(domain, |row| &row.name);
    let known = recipients.known(row, now).map(fold);
    let mut active: BTreeSet<String> =
        known.filter(|one| accepts(old, one, delimiters) && !stays(one)).collect();
    let is_used = |pattern: &String| {
        let pattern = RecipientList::new(std::slice::from_ref(pattern));
        active.iter().any(|local| pattern.has(local))
    };
    let patterns: Vec<String> = patterns.into_iter().map(str::to_owned).filter(is_used).collect();
    if !is_large && patterns.is_empty() {
        return Ok(());
    }
    let is_known = |local: &&str| recipients.is_known(&format!("{local}@{row}"), now);
    active.extend(exact.into_iter().filter(is_known).map(str::to_owned));
    let (domain, active) = (domain.to_owned(), active.into_iter().collect());
    Err(Loss { domain, before, dropped, patterns, active })
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { domain, before, dropped, patterns, active } = self;
        write!(f, "the new recipient list of {domain} drops {dropped} of {before} entries")?;
        if !patterns.is_empty() {
            write!(f, ", including {}", some_of(patterns))?;
        }
        match active.as_slice() {
            [] => write!(f, "; none of them is known to have received mail recently"),
            _ => {
                write!(f, "; these dropped recipients received mail recently: {}", some_of(active))
            }
        }
    }
}

fn some_of(names: &[String]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((named, rest @ [_, ..])) => format!("{} and {} more", named.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
