//! Describes what a request changes, row by row.

use crate::customers::CustomerCommand;
use crate::domains::{DomainChange, DomainCommand};
use crate::recipients::RecipientsCommand;
use crate::settings::{SettingCommand, find, without_secrets};
use crate::{Command, RowKey, State};

/// What a request has done to one row.
#[derive(Debug, Clone)]
pub(crate) struct RowChange {
    /// The table and the key of the row, by which consecutive changes are merged. Changes with
    /// `None` are never merged.
    row: Option<(&'static str, String)>,
    /// The change, written as a command line.
    pub(super) what: String,
    /// The values that the change has replaced, written as command-line options.
    pub(super) before: Option<String>,
}

impl RowChange {
    /// Describes what `command` is about to change. Returns `None` for automatic commands, and for
    /// commands that only apply other commands.
    pub(crate) fn of(state: &State, command: &Command) -> Option<Self> {
        if command.is_compound() {
            return None;
        }
        let row = command.row().map(|row| match row {
            RowKey::Customer(id) => ("customer", id.to_owned()),
            RowKey::Domain(name) => ("domain", name.to_owned()),
            RowKey::Setting(name) => ("setting", name.to_owned()),
        });
        let before = previous_values(state, command).map(|values| values.trim().to_owned());
        Some(Self { row, what: command.summary()?, before: before.filter(|text| !text.is_empty()) })
    }

    /// Merges consecutive changes of the same row into one.
    pub(super) fn merged(mut all: Vec<Self>) -> Vec<Self> {
        all.dedup_by(|next, first| {
            let is_same = first.row.is_some() && first.row == next.row;
            if is_same {
                first.what = format!("{}; {}", first.what, next.what);
                let both = first.before.take().into_iter().chain(next.before.take());
                first.before = both.reduce(|first, next| format!("{first}; {next}"));
            }
            is_same
        });
        all
    }
}

fn previous_values(state: &State, command: &Command) -> Option<String> {
    Some(match command {
        Command::Domain(DomainCommand::Set { name, change }) => {
            let old = state.domains.get(name)?;
            DomainChange::between(&change.applied_to(old).ok()?, old).to_string()
        }
        Command::Domain(DomainCommand::Remove { name }) => {
            DomainChange::of(state.domains.get(name)?).to_string()
        }
        Command::Recipients(
            RecipientsCommand::Commit { domain, .. } | RecipientsCommand::Remove { domain },
        ) => {
            format!("a recipient list of {}", state.recipients().list(domain)?.len())
        }
        Command::Customer(CustomerCommand::Set { id, name, contacts }) => {
            let old = state.customers.get(id)?;
            CustomerCommand::options(
                name.as_ref().and(Some(&old.name)),
                contacts.as_ref().and(Some(&old.contacts)),
            )
        }
        Command::Customer(CustomerCommand::Remove { id }) => {
            let old = state.customers.get(id)?;
            CustomerCommand::options(Some(&old.name), Some(&old.contacts))
        }
        Command::Setting(SettingCommand::Set { name, .. }) => {
            without_secrets(name, state.settings.text(find(name)?)).into_owned()
        }
        _ => return None,
    })
}
