//! Recognizes requests that would change nothing, so that they need not be proposed. Otherwise a
//! tool that repeats its changes every hour would push all real ones out of the audit log.

use super::{
    Command, CommandError, CustomerCommand, DomainChange, DomainCommand, HostCommand,
    IncidentCommand, RecipientsCommand, Request, SettingCommand, State, check_row, settings,
};

impl State {
    /// Whether the fleet has decided a request with this ID.
    pub fn knows_request(&self, id: u128) -> bool {
        self.requests.outcome(id).is_some()
    }

    /// Why the fleet has refused the request with this ID, if it has.
    pub fn refusal_of(&self, id: u128) -> Option<&CommandError> {
        self.requests.outcome(id)?.as_ref().err()
    }

    /// Whether a new request would succeed and change nothing. One that is repeated is not: it gets
    /// its first answer.
    pub fn is_needless(&self, request: &Request) -> bool {
        self.is_in_effect(&request.command)
            && !self.knows_request(request.id)
            && check_row(self, request.expected_version, &request.command).is_ok()
    }

    /// Whether the state is already what a command would make of it. False for commands that set
    /// no value.
    pub fn is_in_effect(&self, command: &Command) -> bool {
        match command {
            Command::Customer(command) => customer_has(self, command),
            Command::Domain(DomainCommand::Set { name, change }) => {
                self.domains.get(name).is_some() && *change == DomainChange::default()
            }
            Command::Setting(SettingCommand::Set { name, value }) => settings::find(name)
                .is_some_and(|setting| match value {
                    Some(value) => self.settings.text(setting) == value,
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
            // Their outcomes count what really changed.
            Command::Recipients(
                RecipientsCommand::Remove { .. } | RecipientsCommand::Change { .. },
            )
            | Command::Sender(_)
            | Command::Notification(_)
            | Command::Incident(IncidentCommand::SetMaintenance { .. }) => {
                self.clone().change(self.applied_index, command) == Ok(0)
            }
            _ => false,
        }
    }
}

fn customer_has(state: &State, command: &CustomerCommand) -> bool {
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
        CustomerCommand::Add(_) | CustomerCommand::Remove { .. } => false,
    }
}
