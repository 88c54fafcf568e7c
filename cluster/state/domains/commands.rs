//! The commands that add, change and remove domains.

use serde::{Deserialize, Serialize};

use super::options::version_needed;
use super::ownership::end_period;
use super::{Domain, DomainChange, ReturnPath};
use crate::table::TableCommand;
use crate::{CommandError, CommandResult, RowKey, State};

/// A command that adds, changes or removes a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DomainCommand {
    /// Adds a domain to a customer.
    Add(Domain),
    /// Changes the customer, route, options or sender rules of a domain.
    Set {
        /// The name of the domain to change.
        name: String,
        change: DomainChange,
    },
    /// Removes a domain that has no aliases.
    Remove {
        /// The name of the domain to remove.
        name: String,
    },
    /// Gives a domain's customer the mail that was queued for earlier owners of the name.
    HandOver {
        /// The name of the domain whose queued mail is handed over.
        name: String,
    },
}

impl TableCommand for DomainCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        let at = state.applied_index;
        match self {
            Self::Add(row) => add(state, at, row),
            Self::Set { name, change } => set(state, at, name, change),
            Self::Remove { name } => {
                let owner = state.domains.require(name)?.owner;
                state.domains.remove(name).inspect(|_| end_period(state, name, owner))
            }
            Self::HandOver { name } => match state.domains.require(name)?.clone() {
                Domain { inherits_mail: true, .. } => Ok(0),
                row => put(state, at, Domain { inherits_mail: true, ..row }),
            },
        }
    }

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Add(row) => format!("domain add {}{}", row.name, DomainChange::of(row)),
            Self::Set { name, change } => format!("domain set {name}{change}"),
            Self::Remove { name } => format!("domain remove {name}"),
            Self::HandOver { name } => format!("domain hand-over {name}"),
        })
    }

    fn since(&self) -> u16 {
        match self {
            Self::Add(row) => version_needed(&row.options.non_default()),
            Self::Set { change, .. } => change.since(),
            Self::Remove { .. } | Self::HandOver { .. } => 0,
        }
    }

    fn row(&self) -> Option<RowKey<'_>> {
        Some(RowKey::Domain(self.name()))
    }
}

impl DomainCommand {
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Add(Domain { name, .. })
            | Self::Set { name, .. }
            | Self::Remove { name }
            | Self::HandOver { name } => name,
        }
    }
}

fn add(state: &mut State, at: u64, row: &Domain) -> CommandResult {
    let name = &row.name;
    if let Some(Domain { customer, .. }) = state.domains.get(name) {
        let why = format!("domain {name} already belongs to customer {customer}");
        return Err(CommandError::conflict(why));
    }
    if state.settings.service_domain() == Some(name) {
        let why = format!("{name} is the service's own domain");
        return Err(CommandError::conflict(why));
    }
    put(state, at, row.clone())
}

/// Applies `change` to the domain `name`. If the domain moves to another customer, its aliases move
/// too.
fn set(state: &mut State, at: u64, name: &str, change: &DomainChange) -> CommandResult {
    let old = state.domains.require(name)?;
    let row = change.applied_to(old)?;
    if row == *old {
        return Ok(0);
    }
    if row.customer == old.customer {
        return put(state, at, row);
    }
    let before = old.owner;
    let along = |alias: &str| {
        let change = DomainChange {
            customer: change.customer.clone(),
            claim: change.claim,
            ..DomainChange::default()
        };
        DomainCommand::Set { name: alias.to_owned(), change }.into()
    };
    let aliases: Vec<_> = state.domains.aliases_of(name).into_iter().map(along).collect();
    state.all_or_nothing(|state| {
        end_period(state, name, before);
        put(state, at, row)?;
        aliases.iter().try_for_each(|alias| state.change(alias).map(drop))?;
        Ok(1)
    })
}

fn put(state: &mut State, at: u64, mut row: Domain) -> CommandResult {
    state.customers.require(&row.customer)?;
    row.check()?;
    row.owner = state.customers.owner(&row.customer);
    if state.domains.get(&row.name).is_none_or(|old| old.owner != row.owner) {
        state.check_claim(&row.name, &row.customer, row.claim)?;
    }
    state.domains.check_aliases(&row)?;
    if row.options.return_path == ReturnPath::Verp && state.return_paths.keys().is_empty() {
        return Err(CommandError::conflict("there is no key yet that signs return paths"));
    }
    state.domains.put(at, row)
}
