//! Finds domains by what people type or paste. This module does no I/O.

use mxfleet_admin::domain_name;
use mxfleet_base::smtp::pasted_address;
use mxfleet_state::State;
use mxfleet_state::domains::Domain;

use crate::components::prose::unicode;

/// A search for domains by a part of their names, by a subdomain, or by an address in them.
pub(super) struct DomainSearch<'a> {
    part: String,
    /// The domain or wildcard that receives the mail for the text, if that is a whole name.
    pub(super) row: Option<&'a Domain>,
}

impl<'a> DomainSearch<'a> {
    pub(super) fn new(state: &'a State, text: &str) -> Self {
        let part = pasted_address(text).rsplit('@').next().unwrap_or_default().to_lowercase();
        Self { row: domain_name(&part).ok().and_then(|name| state.row_of(&name)), part }
    }

    pub(super) fn finds(&self, name: &str) -> bool {
        self.row.is_some_and(|row| row.name == name)
            || name.contains(&self.part)
            || self.part.strip_prefix('*').is_some_and(|end| name.ends_with(end))
            || !self.part.is_ascii() && unicode(name).is_some_and(|it| it.contains(&self.part))
    }

    /// Returns whether the search finds the queue `name`, which also has the mail of its aliases.
    pub(super) fn finds_queue(&self, state: &State, name: &str) -> bool {
        self.finds(name) || state.domains().aliases_of(name).iter().any(|alias| self.finds(alias))
    }
}
