//! Checks and warnings for changes that involve alias domains. This module does no I/O.

use mxfleet_state::domains::Domain;
use mxfleet_state::{State, abbreviated_list};

use super::super::Answer;
use super::super::own::explicit_value;
use super::super::protocol::{ApiError, Changed};
use super::DomainValues;

/// Fails if a domain that has aliases would move to another customer. The aliases would move with
/// it, although `domain set` names only one domain.
pub(super) fn check_not_moved(state: &State, old: &Domain, values: &DomainValues) -> Answer<()> {
    if explicit_value(&values.customer).is_none_or(|customer| *customer == old.customer) {
        return Ok(());
    }
    match state.domains().aliases_of(&old.name).as_slice() {
        [] => Ok(()),
        aliases => Err(ApiError::conflict(format!(
            "{} cannot move to another customer without its aliases; change or remove {} first, \
             or move them together with `mxfleet apply`",
            old.name,
            abbreviated_list(aliases)
        ))),
    }
}

/// Adds a warning if the domain is an alias with options, which have no effect. The options are
/// kept in case the domain gets a route later.
pub(super) fn with_warning(state: &State, name: &str, changed: Changed) -> Changed {
    let Some(row) = state.domains().get(name) else { return changed };
    let Some(target) = row.alias_of() else { return changed };
    // The MTA-STS option does apply to an alias, because each domain has its own MX records and
    // policy.
    if row.senders.is_empty() && row.options.non_default().keys().all(|name| name == "mta_sts") {
        return changed;
    }
    let warning = format!(
        "the options of {name} have no effect, except for its recipient list: an alias uses those \
         of {target}"
    );
    changed.warn([warning])
}
