//! Batches: many changes of the desired state in one request, as `mxfleet apply` makes them.

use serde::{Deserialize, Serialize};

use crate::state::{
    Command, CommandError, CustomerCommand, DomainCommand, IncidentCommand, LetterCommand,
    MtaStsCommand, Outcome, RecipientsCommand, ReturnPathCommand, SenderCommand, SettingCommand,
    State,
};

/// Commands that the audit log names for a batch. It would cut a longer text.
const NAMED_MAX: usize = 8;

/// A command that can be part of a batch. A batch cannot, so decoding never recurses.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Edit {
    Customer(CustomerCommand),
    Domain(DomainCommand),
    Recipients(RecipientsCommand),
    Setting(SettingCommand),
    Incident(IncidentCommand),
    ReturnPath(ReturnPathCommand),
    Sender(SenderCommand),
    MtaSts(MtaStsCommand),
    Letter(LetterCommand),
}

macro_rules! edits {
    ($($table:ident($command:ident),)*) => {
        impl From<Edit> for Command {
            fn from(edit: Edit) -> Self {
                match edit {
                    $(Edit::$table(command) => Self::$table(command),)*
                }
            }
        }

        $(impl From<$command> for Edit {
            fn from(command: $command) -> Self {
                Self::$table(command)
            }
        })*
    };
}

edits! {
    Customer(CustomerCommand),
    Domain(DomainCommand),
    Recipients(RecipientsCommand),
    Setting(SettingCommand),
    Incident(IncidentCommand),
    ReturnPath(ReturnPathCommand),
    Sender(SenderCommand),
    MtaSts(MtaStsCommand),
    Letter(LetterCommand),
}

fn commands(edits: &[Edit]) -> impl Iterator<Item = Command> {
    edits.iter().cloned().map(Command::from)
}

pub(super) fn summary(edits: &[Edit]) -> String {
    let all = || commands(edits).filter_map(|command| command.summary());
    let first: Vec<String> = all().take(NAMED_MAX).collect();
    format!("apply, {} changes: {}", all().count(), first.join("; "))
}

pub(super) fn since(edits: &[Edit]) -> u16 {
    commands(edits).map(|command| command.since()).fold(3, u16::max)
}

/// The outcome is the number of commands.
pub(in crate::state) fn apply(state: &mut State, at: u64, edits: &[Edit]) -> Outcome {
    commands(edits).try_for_each(|command| state.change(at, &command).map(drop))?;
    Ok(edits.len() as u64)
}

impl State {
    /// Apply a command to this copy of the state, to find out whether the fleet would refuse it.
    /// A refused command changes nothing.
    pub fn try_out(&mut self, command: &Command) -> Result<(), CommandError> {
        self.hosts.check_version(command.since())?;
        self.change(self.applied_index, command).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Customer, CustomerStatus, Domain, Request, Route};

    #[test]
    fn a_batch_is_applied_as_a_whole_or_not_at_all() {
        let (id, status) = ("acme".to_owned(), CustomerStatus::Active);
        let acme = Customer { name: id.clone(), id, contacts: Vec::new(), status };
        let domain = |name, customer| DomainCommand::Add(Domain::new(name, customer, Route::Mx));
        let batch = |owner| {
            let edits = [domain("a.test", "acme"), domain("b.test", owner)].map(Edit::from);
            let customer = CustomerCommand::Add(acme.clone()).into();
            Command::Batch([customer].into_iter().chain(edits).collect())
        };
        let mut state = State::default();
        assert!(state.apply(1, &Request::new(1, "ops", 1, batch("nobody"))).is_err());
        assert_eq!(state.customers().iter().count() + state.domains().iter().count(), 0);
        assert_eq!(state.apply(2, &Request::new(2, "ops", 1, batch("acme"))), Ok(3));
        assert_eq!(state.domains().of_customer("acme").count(), 2);
        let what = &state.audit().next().unwrap().what;
        assert!(what.starts_with("apply, 3 changes: customer add acme"), "{what}");
    }
}
