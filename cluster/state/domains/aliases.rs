//! Keeps alias domains and their targets consistent.
//!
//! **Invariant:** the target of an alias exists, is neither an alias nor a wildcard, and has the
//! same customer.
//!
//! The invariant holds after each command. So the aliases of a domain move to another customer with
//! it, and a series of commands reaches any valid state in this order:
//!
//! 1. Remove the obsolete aliases.
//! 2. Add and change the domains that will not be aliases.
//! 3. Change the aliases that stay, and then add the others. A target that becomes an alias has no
//!    aliases of its own by then.
//! 4. Remove the other obsolete domains.

use super::{Domain, Domains, ReturnPath};
use crate::CommandError;
use crate::text::abbreviated_list;

impl Domains {
    /// Checks that a new or changed alias has a valid target, and no aliases of its own.
    pub(super) fn check_aliases(&self, row: &Domain) -> Result<(), CommandError> {
        let Domain { name, customer, .. } = row;
        let Some(target) = row.alias_of() else { return Ok(()) };
        self.check_no_aliases(name, "become an alias")?;
        let refuse = |why: &str| format!("{name} cannot be an alias of {target}: {why}");
        let Some(found) = self.get(target) else {
            return Err(CommandError::not_found(refuse("there is no such domain")));
        };
        let why = match found.alias_of() {
            _ if target == name => "it is the same domain".to_owned(),
            Some(other) => format!("that is itself an alias of {other}"),
            None if found.customer == *customer => return Ok(()),
            None => format!("that belongs to customer {}, not to {customer}", found.customer),
        };
        Err(CommandError::conflict(refuse(&why)))
    }

    /// Returns the aliases of the domain `name`, in order of name.
    pub fn aliases_of(&self, name: &str) -> Vec<&str> {
        let target = self.targets.get(name).and_then(|_| self.get(name));
        let rows = target.into_iter().flat_map(|target| self.of_customer(&target.customer));
        rows.filter(|row| row.alias_of() == Some(name)).map(|row| row.name.as_str()).collect()
    }

    /// Fails if a domain has aliases. `action` completes the error message "NAME cannot ...".
    pub(super) fn check_no_aliases(&self, name: &str, action: &str) -> Result<(), CommandError> {
        let aliases = self.aliases_of(name);
        if aliases.is_empty() {
            return Ok(());
        }
        Err(CommandError::conflict(format!(
            "{name} cannot {action} while it has aliases; change or remove {} first",
            abbreviated_list(&aliases)
        )))
    }

    /// Adds a row that enters the table to the derived counts and budgets.
    pub(super) fn add_to_counts(&mut self, row: &Domain) {
        self.budgets.add(row);
        self.wildcards += usize::from(row.is_wildcard());
        self.with_verp += usize::from(row.options.return_path == ReturnPath::Verp);
        let Some(target) = row.alias_of() else { return };
        if !self.targets.change(target, |count| *count += 1) {
            self.targets.put(target.into(), 0, 1);
        }
    }

    /// Subtracts a removed or replaced row from the derived counts and budgets.
    pub(super) fn subtract_from_counts(&mut self, row: &Domain) {
        self.budgets.remove(row);
        self.wildcards -= usize::from(row.is_wildcard());
        self.with_verp -= usize::from(row.options.return_path == ReturnPath::Verp);
        let Some(target) = row.alias_of() else { return };
        if let Some(counted) = self.targets.remove(target).filter(|counted| counted.value > 1) {
            self.targets.put(counted.key, 0, counted.value - 1);
        }
    }
}
