//! Commands with which `mxfleet apply` records the sources of rows, and makes removals reversible.

use serde::{Deserialize, Serialize};

use super::{Removed, SourceRow, Tombstone};
use crate::state::{CommandError, Outcome, RowKey, State, customers, names};

/// The maximum size of all tombstones, without their recipient lists: enough for about 100,000
/// accounts.
const BYTES_MAX: usize = 64 << 20;

/// A bookkeeping command that `mxfleet apply` issues along with a change of a customer or domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SourceCommand {
    /// Sets the source that manages a customer or domain; `None` clears it.
    Mark(SourceRow, Option<String>),
    /// Writes the tombstone of a row that the next command removes, or gives to another customer.
    Remember(SourceRow),
    /// Restores the customer with this ID from its tombstone, with the same owner ID and MX names.
    Restore(String),
}

impl SourceCommand {
    /// Validates the name of a source.
    ///
    /// # Errors
    ///
    /// Fails unless `name` has the form of a customer ID: 1 to 64 lowercase letters, digits and
    /// hyphens.
    pub fn check_name(name: &str) -> Result<(), CommandError> {
        let invalid =
            || CommandError::invalid("a source is 1 to 64 lowercase letters, digits and hyphens");
        customers::is_valid_id(name).then_some(()).ok_or_else(invalid)
    }

    pub(in crate::state) fn summary(&self) -> Option<String> {
        match self {
            Self::Mark(SourceRow::Customer(name) | SourceRow::Domain(name), source) => {
                Some(format!("source of {name}: {}", source.as_deref().unwrap_or("none")))
            }
            Self::Remember(_) => None,
            Self::Restore(id) => Some(format!("customer add {id} (restored)")),
        }
    }

    pub(in crate::state) fn row(&self) -> RowKey<'_> {
        match self {
            Self::Mark(row, _) | Self::Remember(row) => match row {
                SourceRow::Customer(id) => RowKey::Customer(id),
                SourceRow::Domain(name) => RowKey::Domain(name),
            },
            Self::Restore(id) => RowKey::Customer(id),
        }
    }

    pub(in crate::state) fn apply(&self, state: &mut State, at: u64) -> Outcome {
        match self {
            Self::Mark(row, None) => state.sources.unmark(row),
            Self::Mark(row, Some(source)) => {
                Self::check_name(source)?;
                tombstone_values(state, row)?;
                state.sources.marks.put(row.key(), 0, source.into());
            }
            Self::Remember(row) => write_tombstone(state, row)?,
            Self::Restore(id) => restore(state, at, id)?,
        }
        Ok(1)
    }
}

/// Returns the current values of a customer or domain, as a tombstone stores them. Fails if there
/// is no such row.
fn tombstone_values(state: &State, row: &SourceRow) -> Result<Removed, CommandError> {
    Ok(match row {
        SourceRow::Customer(id) => Removed::Customer {
            row: state.customers.require(id)?.clone(),
            owner: state.customers.owner(id),
            names: state.assignments.of(id).to_vec(),
            source: state.sources.source_of(row).map(str::to_owned),
        },
        SourceRow::Domain(name) => Removed::Domain(state.domains.require(name)?.clone().into()),
    })
}

fn write_tombstone(state: &mut State, row: &SourceRow) -> Result<(), CommandError> {
    let (key, tombstone) =
        (row.key(), Tombstone { at: state.clock, values: tombstone_values(state, row)? });
    let mut sources = state.sources.clone();
    sources.remove_tombstone(&key);
    let list = state.recipient_lists.get(&key).cloned();
    let has_room = list.is_none_or(|list| sources.lists.put(0, &key, list).is_ok());
    sources.put_tombstone(key, tombstone);
    if !has_room || sources.bytes > BYTES_MAX {
        return Err(CommandError::conflict(
            "so much was pruned this week that this could not be undone; use `mxfleet domain \
             remove` and `mxfleet customer remove`",
        ));
    }
    state.sources = sources;
    Ok(())
}

fn restore(state: &mut State, at: u64, id: &str) -> Result<(), CommandError> {
    let key = SourceRow::Customer(id.to_owned());
    let removed = state.sources.removed(&key).filter(|_| state.customers.get(id).is_none());
    let Some(Removed::Customer { row, owner, names, .. }) = removed.cloned() else {
        return Err(CommandError::conflict(format!("customer {id} can no longer be restored")));
    };
    state.sources.remove_tombstone(&key.key());
    state.customers.restore(vec![(at, owner, row)]);
    // The customer's MX records still have its former names, so it gets them back even if new
    // customers would not get them.
    let exists = |name: &String| state.names.get(name).is_some_and(|row| !row.is_removed());
    match names.into_iter().filter(exists).collect::<Vec<_>>() {
        names if names.is_empty() => names::assign_new(state, id),
        names => state.assignments.put(id, names),
    }
    Ok(())
}
