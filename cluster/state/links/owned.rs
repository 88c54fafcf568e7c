//! The changes that a customer makes to its own domains, with a login link or an API token.

use serde::{Deserialize, Serialize};

use crate::blacklist::BlacklistCommand;
use crate::command::batch;
use crate::customers::CustomerCommand;
use crate::domains::DomainCommand;
use crate::incidents::IncidentCommand;
use crate::recipients::RecipientsCommand;
use crate::table::TableCommand;
use crate::{Command, CommandError, CommandResult, Edit, OwnerId, RowKey, State, domain_of};

/// A change that is refused unless `owner` has each domain that it concerns. A host has checked
/// that before it proposed the change, but a domain can change hands in between.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnedChange {
    pub(super) owner: OwnerId,
    pub(super) command: CustomersCommand,
}

/// The commands that a customer can cause. This is no `Command`, so that decoding never recurses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CustomersCommand {
    Batch(Vec<Edit>),
    Domain(DomainCommand),
    Recipients(RecipientsCommand),
    Incident(IncidentCommand),
    Blacklist(BlacklistCommand),
}

impl OwnedChange {
    pub(super) fn command(&self) -> Command {
        match self.command.clone() {
            CustomersCommand::Batch(edits) => Command::Batch(edits),
            CustomersCommand::Domain(command) => command.into(),
            CustomersCommand::Recipients(command) => command.into(),
            CustomersCommand::Incident(command) => command.into(),
            CustomersCommand::Blacklist(command) => command.into(),
        }
    }
}

impl TableCommand for OwnedChange {
    fn apply(&self, state: &mut State) -> CommandResult {
        let command = self.command();
        if !concerns_only(&command, self.owner, state) {
            return Err(CommandError::not_found("this does not belong to the customer"));
        }
        state.change(&command)
    }

    fn summary(&self) -> Option<String> {
        self.command().summary()
    }

    fn row(&self) -> Option<RowKey<'_>> {
        match &self.command {
            CustomersCommand::Batch(edits) => batch::row(edits),
            CustomersCommand::Domain(command) => command.row(),
            CustomersCommand::Recipients(command) => command.row(),
            CustomersCommand::Incident(command) => command.row(),
            CustomersCommand::Blacklist(command) => command.row(),
        }
    }

    fn since(&self) -> u16 {
        self.command().since()
    }
}

/// Returns whether `command` changes nothing but the domains and the reports of `owner`.
fn concerns_only(command: &Command, owner: OwnerId, state: &State) -> bool {
    let is_own = |name: &str| state.domains.get(name).is_some_and(|row| row.owner == owner);
    match command {
        Command::Batch(edits) => batch::commands(edits).all(|it| concerns_only(&it, owner, state)),
        Command::Incident(IncidentCommand::SetMaintenance { domains, .. }) => {
            domains.iter().all(|name| is_own(name))
        }
        Command::Blacklist(BlacklistCommand::Remove { address }) => is_own(domain_of(address)),
        Command::Domain(_) | Command::Recipients(_) => {
            matches!(command.row(), Some(RowKey::Domain(name)) if is_own(name))
        }
        Command::Customer(CustomerCommand::SetReport { id, .. }) => {
            state.customers.owner(id) == owner
        }
        _ => false,
    }
}
