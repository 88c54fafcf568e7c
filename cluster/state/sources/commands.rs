//! Commands with which `mxfleet apply` takes over a row, or undoes the removal of a customer.

use serde::{Deserialize, Serialize};

use super::{Author, SourceRow, Values};
use crate::table::TableCommand;
use crate::{CommandError, CommandResult, RowKey, State, customers, names};

/// A command that is valid only as part of [`crate::Command::Apply`], which names the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SourceCommand {
    /// Gives a customer or domain to the source.
    Adopt(SourceRow),
    /// Restores the customer with this ID from its tombstone, with the same owner ID and MX names.
    Restore(String),
}

impl TableCommand for SourceCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        let at = state.applied_index;
        let Author::Apply(source) = state.sources.author.clone() else {
            return Err(CommandError::invalid("only `apply` can make this change"));
        };
        match self {
            Self::Adopt(row) => state.sources.assign(row, source.as_deref()),
            Self::Restore(id) => restore(state, at, id)?,
        }
        Ok(1)
    }

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Adopt(SourceRow::Customer(name) | SourceRow::Domain(name)) => {
                format!("apply --adopt: {name}")
            }
            Self::Restore(id) => format!("customer add {id} (restored)"),
        })
    }

    fn row(&self) -> Option<RowKey<'_>> {
        Some(match self {
            Self::Adopt(SourceRow::Customer(id)) | Self::Restore(id) => RowKey::Customer(id),
            Self::Adopt(SourceRow::Domain(name)) => RowKey::Domain(name),
        })
    }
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
}

fn restore(state: &mut State, at: u64, id: &str) -> Result<(), CommandError> {
    let key = SourceRow::Customer(id.to_owned());
    let removed = state.sources.removed(&key).filter(|_| state.customers.get(id).is_none());
    let Some(Values::Customer { row, owner, names }) = removed.cloned() else {
        return Err(CommandError::conflict(format!("customer {id} can no longer be restored")));
    };
    state.customers.restore(at, owner, row);
    // The customer's MX records still have its former names, so it gets them back even if new
    // customers would not get them.
    let exists = |name: &String| state.names.get(name).is_some_and(|row| !row.is_removed());
    match names.into_iter().filter(exists).collect::<Vec<_>>() {
        names if names.is_empty() => names::assign_new(state, id),
        names => state.assignments.put(id, names),
    }
    Ok(())
}
