//! What operators must know about alias domains. Pure.

use mxfleet_cluster::{Domain, State, some_of};

use super::super::Answer;
use super::super::own::own;
use super::super::protocol::{ApiError, Changed};
use super::{DEFAULTS, DomainValues};

/// The aliases of a domain would move to another customer with it, and `domain set` names only one
/// domain.
pub(super) fn check_not_moved(state: &State, old: &Domain, values: &DomainValues) -> Answer<()> {
    if own(&values.customer).is_none_or(|customer| *customer == old.customer) {
        return Ok(());
    }
    match state.domains().aliases_of(&old.name).as_slice() {
        [] => Ok(()),
        aliases => Err(ApiError::conflict(format!(
            "{} cannot move to another customer without its aliases; change or remove {} first, \
             or move them together with `mxfleet apply`",
            old.name,
            some_of(aliases)
        ))),
    }
}

/// Add a warning if the domain is an alias with options, which have no effect. They are kept for
/// the day on which it gets a route.
pub(super) fn with_warning(state: &State, name: &str, changed: Changed) -> Changed {
    let Some(row) = state.domains().get(name) else { return changed };
    let Some(target) = row.alias_of() else { return changed };
    let options = DomainValues::of(row).unlike(&DEFAULTS);
    // Each domain has its own MX records, and so its own policy.
    let options = DomainValues { customer: None, alias_of: None, mta_sts: None, ..options };
    if options == DomainValues::default() {
        return changed;
    }
    let warning = format!(
        "the options of {name} have no effect, except for its recipient list: an alias uses those \
         of {target}"
    );
    changed.warn([warning])
}
