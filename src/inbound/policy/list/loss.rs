//! Refuses a new recipient list that lacks too much of the old one.
//!
//! A truncated export looks like any other list, and mail for the missing recipients would bounce.
//! So the check counts the entries that the new list no longer accepts, however many it adds.

use std::collections::BTreeSet;
use std::fmt;

use mxfleet_state::domains::second_route_name;
use mxfleet_state::recipients::{RecipientList, normalize_local_part};
use mxfleet_state::{State, settings};
use mxfleet_util::UnixTime;

/// The percentage of its entries that a recipient list may lose in one update.
const DROPPED_PERCENT_MAX: usize = 10;
/// The number of entries that a list of any size may lose, so that people can leave a small
/// company.
const DROPS_ALWAYS_ALLOWED: usize = 4;
/// The maximum number of dropped recipients that an error message names.
const NAMED_MAX: usize = 20;

/// The recipients that a new list would drop. The `Display` text does not name the option that
/// forces the change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct ListLoss {
    /// The domain whose recipient list would be replaced.
    pub domain: String,
    /// The number of entries in the old list.
    pub before: usize,
    /// The number of old entries that the new list does not cover.
    pub dropped: usize,
    /// The dropped patterns that matched recipients in `active`.
    pub patterns: Vec<String>,
    /// The sorted local parts that only the old list accepts, and that received mail recently.
    pub active: Vec<String>,
}

/// Checks that `entries`, as [`super::parse`] returns them, may replace the list of a domain
/// without force.
///
/// # Errors
///
/// Fails if more than 10% of the old entries, and at least 5, are dropped. Also fails if a dropped
/// pattern has received mail, because a pattern stands for any number of recipients.
pub fn check_loss(
    state: &State,
    domain: &str,
    entries: &[String],
    now: UnixTime,
) -> Result<(), ListLoss> {
    let recipients = state.recipients();
    let Some(old) = recipients.list(domain) else { return Ok(()) };
    let new = RecipientList::new(entries);
    let delimiters = state.settings().get(settings::recipient::DELIMITER);
    // Mailboxes that have moved to the second route leave the first server's export.
    let moved = recipients.list(&second_route_name(domain)).filter(|list| !list.has("*"));
    let stays =
        |local: &str| moved.into_iter().chain([&new]).any(|it| it.accepts(local, delimiters));
    // A new pattern that matches the text of an old pattern covers all of the old pattern's
    // recipients.
    let (patterns, exact): (Vec<&str>, Vec<&str>) =
        old.iter().filter(|entry| !stays(entry)).partition(|entry| entry.contains('*'));
    let (before, dropped) = (old.exact_len() + old.patterns_len(), patterns.len() + exact.len());
    let is_large = dropped > DROPS_ALWAYS_ALLOWED && dropped * 100 > before * DROPPED_PERCENT_MAX;
    if !is_large && patterns.is_empty() {
        return Ok(());
    }
    // The mail of an alias domain is received by its target.
    let row = state.target_of(domain).map_or(domain, |row| &row.name);
    let known = recipients.known_local_parts(row, now).map(normalize_local_part);
    let mut active: BTreeSet<String> =
        known.filter(|one| old.accepts(one, delimiters) && !stays(one)).collect();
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
    Err(ListLoss { domain, before, dropped, patterns, active })
}

impl fmt::Display for ListLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { domain, before, dropped, patterns, active } = self;
        write!(f, "the new recipient list of {domain} drops {dropped} of {before} entries")?;
        if !patterns.is_empty() {
            write!(f, ", including {}", join_truncated(patterns))?;
        }
        match active.as_slice() {
            [] => write!(f, "; none of them is known to have received mail recently"),
            _ => {
                write!(
                    f,
                    "; these dropped recipients received mail recently: {}",
                    join_truncated(active)
                )
            }
        }
    }
}

fn join_truncated(names: &[String]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((named, rest @ [_, ..])) => format!("{} and {} more", named.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
