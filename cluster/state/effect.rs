//! Recognizes requests that would change nothing, so that they need not be proposed. Otherwise a
//! tool that repeats its changes every hour would push all real ones out of the audit log.

use crate::customers::CustomerCommand;
use crate::domains::{DomainChange, DomainCommand};
use crate::hosts::HostCommand;
use crate::incidents::IncidentCommand;
use crate::recipients::RecipientsCommand;
use crate::settings::SettingCommand;
use crate::{Command, CommandError, Request, State, check_row_version, settings};

impl State {
    /// Returns whether the state holds the outcome of a request with this ID.
    pub fn knows_request(&self, id: u128) -> bool {
        self.requests.outcome(id).is_some()
    }

    /// Returns the error with which the fleet refused the request with this ID, if it did.
    pub fn refusal_of(&self, id: u128) -> Option<&CommandError> {
        self.requests.outcome(id)?.as_ref().err()
    }

    /// Returns whether `request` is new, would succeed and would change nothing. A retried request
    /// never counts, because it must get its original outcome.
    pub fn is_no_op(&self, request: &Request) -> bool {
        self.is_in_effect(&request.command.by_anyone())
            && !self.knows_request(request.id)
            && check_row_version(self, request.expected_version, &request.command).is_ok()
    }

    /// Returns whether the state already has the values that `command` would set. Returns `false`
    /// for commands that set no value.
    pub fn is_in_effect(&self, command: &Command) -> bool {
        match command {
            Command::Customer(command) => is_customer_command_in_effect(self, command),
            Command::Domain(DomainCommand::Set { name, change }) => {
                self.domains.get(name).is_some() && *change == DomainChange::default()
            }
            Command::Setting(SettingCommand::Set { name, value }) => settings::find(name)
                .is_some_and(|setting| match value {
                    Some(value) if self.settings.is_changed(setting) => {
                        self.settings.text(setting) == value
                    }
                    // Setting a default that the upgrade will change keeps that value.
                    Some(value) => self.settings.is_default(setting, value),
                    None => !self.settings.is_changed(setting),
                }),
            Command::Host(
                HostCommand::Set { .. }
                | HostCommand::SetOutbound { .. }
                | HostCommand::SetZone { .. },
            ) => {
                let mut copy = self.clone();
                copy.try_out(command).is_ok() && copy.hosts == self.hosts
            }
            // The outcome of the following commands counts the rows that really changed, so they
            // are tried on a copy of the state.
            Command::Recipients(
                RecipientsCommand::Remove { .. } | RecipientsCommand::Change { .. },
            )
            | Command::Sender(_)
            | Command::Incident(IncidentCommand::SetMaintenance { .. }) => {
                self.clone().change(command) == Ok(0)
            }
            _ => false,
        }
    }
}

fn is_customer_command_in_effect(state: &State, command: &CustomerCommand) -> bool {
    match command {
        CustomerCommand::Set { id, name, contacts } => state.customers.get(id).is_some_and(|row| {
            name.as_ref().is_none_or(|name| *name == row.name)
                && contacts.as_ref().is_none_or(|contacts| row.has_contacts(contacts))
        }),
        CustomerCommand::SetStatus { id, status } => {
            state.customers.get(id).is_some_and(|row| row.status == *status)
        }
        CustomerCommand::AssignNames { id, names } => {
            state.customers.get(id).is_some() && state.assignments.of(id) == names.as_slice()
        }
        CustomerCommand::SetReport { id, frequency } => {
            state.customers.get(id).is_some() && state.reports(id).choice() == **frequency
        }
        CustomerCommand::Add(_) | CustomerCommand::Remove { .. } => false,
    }
}
