//! Assigns MX names to customers.

use std::collections::{BTreeMap, BTreeSet};

use super::{Chooser, MxName, NameStage, NamesView};
use crate::settings::mx;
use crate::{CommandError, CommandResult, HostId, State};

const NAMES_OF_CUSTOMER_MAX: usize = 8;
/// The weight of a customer's primary MX name when there is no traffic to compare. It is so high
/// that every name becomes the primary of some customers.
const FIRST_NAME_WEIGHT_MAX: u64 = 1 << 32;

/// Assigns to `customer` the MX names that an operator chose.
pub(crate) fn assign(state: &mut State, customer: &str, names: &[String]) -> CommandResult {
    state.customers.require(customer)?;
    if names.is_empty() || names.len() > NAMES_OF_CUSTOMER_MAX {
        return Err(CommandError::invalid("a customer has 1 to 8 names"));
    }
    let mut hosts: Vec<(HostId, &str)> = Vec::new();
    for name in names {
        let row = state.names.require(name)?;
        let host = row.desired_host().filter(|_| !row.is_removed());
        let host = host.ok_or_else(|| CommandError::conflict(format!("{name} is not in use")))?;
        let is_new = !state.assignments.of(customer).contains(name);
        if matches!(row.stage, NameStage::Retiring { .. }) && is_new {
            return Err(CommandError::conflict(format!(
                "{name} will be retired; choose another name for {customer}"
            )));
        }
        if let Some((_, other)) = hosts.iter().find(|(used, _)| *used == host) {
            return Err(CommandError::conflict(format!(
                "{other} and {name} both point to {}; a customer's names must be on different \
                 hosts",
                state.hosts.name_of(host)
            )));
        }
        hosts.push((host, name));
    }
    state.assignments.put(customer, names.to_vec());
    state.usages.pin_assignment(customer);
    Ok(1)
}

/// Assigns the least used MX names to a new customer.
pub(crate) fn assign_new(state: &mut State, customer: &str) {
    let mut chooser = state.names().chooser();
    let names = chooser.choose(&[], state.names().count_per_customer(), 1);
    state.assignments.put(customer, names);
}

/// Assigns more MX names to every customer that has too few. Returns the number of customers that
/// got more.
pub(super) fn assign_missing(state: &mut State) -> CommandResult {
    let mut chooser = state.names().chooser();
    let ids: Vec<String> = state.names().customers_with_too_few().map(Into::into).collect();
    let mut changed = 0;
    for id in ids {
        let before = state.assignments.of(&id).to_vec();
        let names = chooser.choose(&before, state.names().count_per_customer(), 1);
        changed += u64::from(names != before);
        state.assignments.put(&id, names);
    }
    Ok(changed)
}

impl<'a> NamesView<'a> {
    /// Returns the customers that have fewer MX names than they should, although more are
    /// available. A customer that has names, and already uses a name of the fleet in its MX
    /// records, is left out.
    pub fn customers_with_too_few(self) -> impl Iterator<Item = &'a str> {
        let offered: BTreeMap<&str, HostId> =
            self.offered().map(|(row, host)| (row.name.as_str(), host)).collect();
        let hosts: BTreeSet<HostId> = offered.values().copied().collect();
        let count = self.count_per_customer().min(hosts.len());
        // An open migration plans the MX names of all customers, so only customers without any name
        // count then.
        let is_migrating = self.state.migrations.open().is_some();
        let has_too_few = move |names: &[String]| {
            let all_stay = || names.iter().all(|name| offered.contains_key(name.as_str()));
            names.len() < count && (names.is_empty() || (!is_migrating && all_stay()))
        };
        let ids = self.state.customers.iter().map(|customer| customer.id.as_str());
        ids.filter(move |id| {
            let names = self.state.assignments.of(id);
            has_too_few(names) && (names.is_empty() || self.used_by(id).is_empty())
        })
    }

    /// Returns how many MX names each customer should have.
    pub fn count_per_customer(self) -> usize {
        let count = self.state.settings.get(mx::NAMES_PER_CUSTOMER);
        usize::try_from(count).unwrap_or(NAMES_OF_CUSTOMER_MAX)
    }

    /// Returns the MX names that can be assigned to customers, each with its host.
    pub(crate) fn offered(self) -> impl Iterator<Item = (&'a MxName, HostId)> {
        self.iter().filter_map(move |name| {
            let host = name.desired_host()?;
            let is_in_service = self.state.hosts.get(host)?.is_in_service();
            (is_in_service && name.stage == NameStage::Active).then_some((name, host))
        })
    }

    pub(super) fn chooser(self) -> Chooser {
        let assignments = &self.state.assignments;
        let load = |name: &str| {
            let (all, first) = (assignments.count(name), assignments.count_primary(name));
            first.saturating_mul(FIRST_NAME_WEIGHT_MAX).saturating_add(all - first)
        };
        let offered = self.offered().map(|(row, host)| (row.name.clone(), host, load(&row.name)));
        Chooser::new(offered, FIRST_NAME_WEIGHT_MAX)
    }
}
