//! The domains that the fleet relays mail for.

mod aliases;
mod budget;
mod change;
mod commands;
mod lookup;
mod options;
mod overlap;
mod ownership;
mod row;
mod second;
mod senders;
mod smtp;
mod subdomains;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, LazyLock, OnceLock};

pub use change::DomainChange;
pub use commands::DomainCommand;
use compact_str::CompactString;
pub use lookup::{address_of_key, recipient_key};
pub use options::{
    DomainOptions, MtaStsMode, OptionValue, OutageRecipients, ReturnPath, Score, Verify,
};
pub use overlap::Proof;
pub(crate) use ownership::remember_customer;
pub use ownership::{OwnerStamp, Period};
pub use row::{Claim, Domain, wildcard_parent};
use rpds::RedBlackTreeSetSync;
pub(crate) use second::follow_moves;
pub use second::{SECOND_PREFIX, domain_of_route, route_label, second_route_name};
pub use senders::SenderRules;
pub use smtp::{Extension, Extensions, ParseExtensionsError, SmtpOptions};

use crate::collections::{Sharded, VersionedRow};
use crate::parts::{Reader, Writer};
use crate::table::Table;
use crate::{CommandError, CommandResult, State};

/// The table of domains.
#[derive(Debug, Clone, Default)]
pub struct Domains {
    /// The domains by name. `CompactString` stores nearly every name inline, without an allocation.
    rows: Sharded<CompactString, Arc<Domain>>,
    /// A lazily filled cache of the rows in order of name. Sorting 100,000 rows takes 50 ms.
    sorted: Arc<OnceLock<Vec<Arc<Domain>>>>,
    /// The names of each customer's domains. Derived from the rows.
    owned: Sharded<CompactString, Arc<RedBlackTreeSetSync<CompactString>>>,
    /// The former owners of domain names.
    pub(super) former: ownership::FormerOwners,
    /// The names of the rows, for finding those below a wildcard.
    subdomains: subdomains::Subdomains,
    /// The number of wildcard domains. Like `with_verp` and `targets`, it is derived from `rows`.
    wildcards: usize,
    /// The number of domains with VERP return paths.
    with_verp: usize,
    /// The number of aliases of each domain that has any.
    targets: Sharded<CompactString, u32>,
    /// The derived row of each second route, by the name of its domain.
    second_routes: Sharded<CompactString, Arc<Domain>>,
    pub(super) budgets: budget::Budgets,
}

impl Table for Domains {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        self.rows.save(out)?;
        self.former.save(out)
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|row: VersionedRow<String, Domain>| self.store(row.version, row.value))?;
        self.former.load(input)
    }
}

impl Domains {
    /// Returns the row with exactly this name (lowercase A-label). For the domain of an address,
    /// see [`State::row_of`](crate::State::row_of).
    pub fn get(&self, name: &str) -> Option<&Domain> {
        self.rows.get(name).map(|row| row.value.as_ref())
    }

    /// Returns the options of the domain or route `name`, or the defaults if there is no such row.
    pub fn options(&self, name: &str) -> &DomainOptions {
        static DEFAULTS: LazyLock<DomainOptions> = LazyLock::new(DomainOptions::default);
        self.route(name).map_or_else(|| &*DEFAULTS, |row| &row.options)
    }

    /// Returns whether mail for the domain `name` is relayed with a VERP return path.
    pub fn uses_verp(&self, name: &str) -> bool {
        self.any_uses_verp() && self.options(name).return_path == ReturnPath::Verp
    }

    /// Returns whether any domain uses VERP return paths.
    pub fn any_uses_verp(&self) -> bool {
        self.with_verp > 0
    }

    /// Returns all domains, in order of name.
    pub fn iter(&self) -> impl Iterator<Item = &Domain> {
        self.in_order().iter().map(Arc::as_ref)
    }

    fn in_order(&self) -> &[Arc<Domain>] {
        let sort = || self.rows.sorted().into_iter().map(|row| Arc::clone(&row.value)).collect();
        self.sorted.get_or_init(sort)
    }

    /// Returns whether it is certain, from a cheap pointer comparison, that no row has changed
    /// since `earlier`.
    pub fn has_same_rows(&self, earlier: &Self) -> bool {
        self.rows.is_clone_of(&earlier.rows)
    }

    /// Returns the first `count` domains that `is_wanted` accepts and whose names sort after
    /// `after`.
    pub fn page(
        &self,
        after: &str,
        count: usize,
        is_wanted: impl Fn(&Domain) -> bool,
    ) -> impl Iterator<Item = &Domain> {
        let rows = self.in_order();
        let later = &rows[rows.partition_point(|row| row.name.as_str() <= after)..];
        later.iter().map(Arc::as_ref).filter(move |row| is_wanted(row)).take(count)
    }

    /// Returns a customer's domains, in order of name.
    pub fn of_customer<'a>(&'a self, customer: &'a str) -> impl Iterator<Item = &'a Domain> {
        let names = self.owned.get(customer).into_iter().flat_map(|row| row.value.iter());
        names.filter_map(|name| self.get(name))
    }

    /// Returns whether it is certain, from a cheap pointer comparison, that no customer has gained
    /// or lost a domain since `earlier`.
    pub fn has_same_owners(&self, earlier: &Self) -> bool {
        self.owned.is_clone_of(&earlier.owned)
    }

    /// Returns the customers that have gained or lost a domain since the table `earlier`.
    pub fn customers_changed_since<'a>(&'a self, earlier: &'a Self) -> BTreeSet<&'a str> {
        if self.has_same_owners(earlier) {
            return BTreeSet::new();
        }
        let names = |of: &'a Self, id: &str| of.owned.get(id).map(|row| &row.value);
        let rows = self.owned.sorted().into_iter().chain(earlier.owned.sorted());
        rows.map(|row| row.key.as_str())
            .filter(|id| names(self, id) != names(earlier, id))
            .collect()
    }

    /// Returns a shared pointer to a domain's row, for a reader that needs the row longer than its
    /// view of the state.
    pub fn shared(&self, domain: &Domain) -> Option<Arc<Domain>> {
        self.rows.get(domain.name.as_str()).map(|row| Arc::clone(&row.value))
    }

    /// Returns the version of a domain's row for [`crate::Request::expected_version`], or 0 if
    /// there is no such row. Both routes of a domain have its version.
    pub fn version(&self, name: &str) -> u64 {
        self.rows.get(domain_of_route(name)).map_or(0, |row| row.version)
    }

    pub(super) fn require(&self, name: &str) -> Result<&Domain, CommandError> {
        self.get(name).ok_or_else(|| CommandError::not_found(format!("there is no domain {name}")))
    }

    fn remove(&mut self, name: &str) -> CommandResult {
        self.require(name)?;
        self.check_no_aliases(name, "be removed")?;
        if let Some(old) = self.rows.remove(name) {
            self.sorted = Arc::default();
            self.subdomains.remove(name);
            self.second_routes.remove(name);
            self.budgets.set_list(&old.value, 0);
            self.subtract_from_counts(&old.value);
            self.disown(&old.value);
        }
        Ok(1)
    }

    /// Gives a domain's row the new version `at`, because its recipient list has changed.
    pub(super) fn touch(&mut self, at: u64, name: &str) -> CommandResult {
        let domain = self.require(name)?.clone();
        self.put(at, domain)
    }

    /// Charges the new size of a domain's recipient lists to its customer's budget, or fails if that
    /// would exceed the budget.
    pub(super) fn resize_list(&mut self, name: &str, bytes: u64) -> Result<(), CommandError> {
        self.budgets.check_list(self.require(name)?, bytes)?;
        self.restore_list(name, bytes);
        Ok(())
    }

    pub(super) fn restore_list(&mut self, name: &str, bytes: u64) {
        if let Some(row) = self.rows.get(name) {
            self.budgets.set_list(&row.value, bytes);
        }
    }

    fn put(&mut self, at: u64, domain: Domain) -> CommandResult {
        self.budgets.check_row(self.get(&domain.name), &domain)?;
        self.store(at, domain);
        Ok(1)
    }

    pub(super) fn store(&mut self, at: u64, domain: Domain) {
        let (name, domain) = (CompactString::from(&domain.name), Arc::new(domain));
        self.add_to_counts(&domain);
        self.derive_second_route(&domain);
        self.sorted = Arc::default();
        let old = self.rows.put(name.clone(), at, Arc::clone(&domain));
        match old.inspect(|old| self.subtract_from_counts(&old.value)) {
            Some(old) if old.value.customer == domain.customer => return,
            Some(old) => self.disown(&old.value),
            None => self.subdomains.insert(&name),
        }
        let customer = domain.customer.as_str();
        let add =
            |names: &mut Arc<RedBlackTreeSetSync<_>>| Arc::make_mut(names).insert_mut(name.clone());
        if !self.owned.change(customer, add) {
            self.owned.put(customer.into(), 0, Arc::new([name].into_iter().collect()));
        }
    }

    fn disown(&mut self, domain: &Domain) {
        let (name, customer) = (domain.name.as_str(), domain.customer.as_str());
        self.owned.change(customer, |names| _ = Arc::make_mut(names).remove_mut(name));
        if self.owned.get(customer).is_some_and(|row| row.value.is_empty()) {
            self.owned.remove(customer);
        }
    }
}

impl State {
    /// Returns the customers' domains.
    pub fn domains(&self) -> &Domains {
        &self.domains
    }
}
