//! Finds the route of a recipient, by the list of its domain's second route.

use super::{RecipientList, normalize_local_part};
use crate::State;
use crate::domains::{Domain, SECOND_PREFIX};
use crate::settings::recipient::DELIMITER;

impl State {
    /// Returns the row of the second route with this name, or else that of the domain of an address.
    pub fn route_of(&self, name: &str) -> Option<&Domain> {
        if name.starts_with(SECOND_PREFIX) { self.domains.route(name) } else { self.row_of(name) }
    }

    /// Returns the row of the route that mail for the local part `local` takes, in the domain `row`.
    pub fn route_for<'a>(&'a self, row: &'a Domain, local: &str) -> &'a Domain {
        let is_listed = |list: &RecipientList| {
            list.accepts(&normalize_local_part(local), self.settings.get(DELIMITER))
        };
        let second = self.domains.second_route(row);
        let second = second.filter(|it| self.recipient_lists.get(&it.name).is_some_and(is_listed));
        second.unwrap_or(row)
    }

    /// Returns the row of the route of the recipient with this [key](crate::domains::recipient_key).
    pub fn route_of_key(&self, key: &str) -> Option<&Domain> {
        let (local, domain) = key.rsplit_once('@')?;
        Some(self.route_for(self.domains.get(domain)?, local))
    }

    /// Returns a value that changes whenever recipients of the domain `row` may change their route.
    pub fn second_list_version(&self, row: &Domain) -> Option<(u64, &str)> {
        let list = self.recipient_lists.get(&self.domains.second_route(row)?.name)?;
        Some((list.version(), self.settings.get(DELIMITER)))
    }
}
