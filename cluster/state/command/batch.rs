//! Batches: many changes of the desired state in one request.

use serde::{Deserialize, Serialize};

use crate::customers::CustomerCommand;
use crate::domains::DomainCommand;
use crate::recipients::RecipientsCommand;
use crate::senders::SenderCommand;
use crate::settings::SettingCommand;
use crate::sources::SourceCommand;
use crate::table::TableCommand;
use crate::{Command, CommandError, CommandResult, RowKey, State, sources};

/// The number of recipients in each part of an uploaded list. A recipient has about 12 bytes, and
/// 255 at most.
const RECIPIENTS_PER_PART: usize = 1500;

/// A command that can be part of a batch. Batches cannot be nested, so decoding never recurses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Edit {
    Customer(CustomerCommand),
    Domain(DomainCommand),
    Recipients(RecipientsCommand),
    Setting(SettingCommand),
    Sender(SenderCommand),
    Source(SourceCommand),
}

impl Edit {
    /// Returns the commands that replace the recipient list of a domain: one to stage each part,
    /// and a commit.
    pub fn replace_recipients(
        customer: &str,
        domain: &str,
        entries: &[String],
        upload: u128,
    ) -> Vec<Self> {
        let stages = (0..).zip(parts(entries)).map(|(part, entries)| {
            RecipientsCommand::Stage {
                customer: customer.to_owned(),
                upload,
                part,
                entries: entries.to_vec(),
            }
            .into()
        });
        let mut edits: Vec<Self> = stages.collect();
        let (domain, parts) = (domain.to_owned(), u32::try_from(edits.len()).unwrap_or(u32::MAX));
        edits.push(RecipientsCommand::Commit { domain, upload, parts }.into());
        edits
    }
}

/// Splits a recipient list into parts for uploading. An empty list yields one empty part.
fn parts(entries: &[String]) -> impl Iterator<Item = &[String]> {
    entries.chunks(RECIPIENTS_PER_PART).chain(entries.is_empty().then_some(entries))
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
    Sender(SenderCommand),
    Source(SourceCommand),
}

pub(crate) fn commands(edits: &[Edit]) -> impl Iterator<Item = Command> {
    edits.iter().cloned().map(Command::from)
}

pub(super) fn summary(edits: &[Edit]) -> String {
    commands(edits).filter_map(|command| command.summary()).collect::<Vec<_>>().join("; ")
}

/// Returns the row that a batch's expected version refers to, which is the row of its first
/// command.
pub(crate) fn row(edits: &[Edit]) -> Option<RowKey<'_>> {
    match edits.first()? {
        Edit::Customer(command) => command.row(),
        Edit::Domain(command) => command.row(),
        Edit::Recipients(command) => command.row(),
        Edit::Source(command) => command.row(),
        Edit::Setting(_) | Edit::Sender(_) => None,
    }
}

pub(super) fn since(edits: &[Edit]) -> u16 {
    commands(edits).map(|command| command.since()).fold(0, u16::max)
}

/// Applies the commands of a batch in order, until one is refused. The outcome is the number of
/// commands.
pub(crate) fn apply(state: &mut State, edits: &[Edit]) -> CommandResult {
    commands(edits).try_for_each(|command| state.change(&command).map(drop))?;
    Ok(edits.len() as u64)
}

/// Applies a batch of `mxfleet apply` with `source`, which may change only its own rows.
pub(crate) fn apply_for_source(
    state: &mut State,
    source: Option<&str>,
    edits: &[Edit],
) -> CommandResult {
    sources::on_behalf_of(state, source, |state| {
        for command in commands(edits) {
            let is_adoption = matches!(command, Command::Source(SourceCommand::Adopt(_)));
            if let Some(row) = command.source_row().filter(|_| !is_adoption) {
                state.check_source(&row, source)?;
            }
            state.change(&command)?;
        }
        Ok(edits.len() as u64)
    })
}

impl State {
    /// Applies a command to this copy of the state, to find out whether the fleet would refuse it.
    ///
    /// # Errors
    ///
    /// Returns the refusal if the command needs a newer cluster version, or breaks a rule or a
    /// budget of its table. The tables are then unchanged.
    pub fn try_out(&mut self, command: &Command) -> Result<(), CommandError> {
        self.hosts.check_version(command.since())?;
        self.ended.clear();
        self.changes.clear();
        self.change(command).map(drop)
    }

    /// Refuses a command that would exceed a budget, before it is proposed. All other refusals, and
    /// retries of an applied request `id`, are left to the state machine.
    ///
    /// # Errors
    ///
    /// Fails only with the refusal that names the budget.
    pub fn check_budget(&self, id: u128, command: &Command) -> Result<(), CommandError> {
        if self.requests.outcome(id).is_some() {
            return Ok(());
        }
        match self.clone().try_out(command) {
            Err(refusal @ CommandError::OverBudget(_)) => Err(refusal),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::UnixTime;

    use super::*;
    use crate::customers::{Customer, CustomerStatus};
    use crate::domains::Domain;
    use crate::{Request, Route};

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
        assert!(
            state.apply(1, &Request::new(1, "ops", UnixTime::from_ms(1), batch("nobody"))).is_err()
        );
        assert_eq!(state.customers().iter().count() + state.domains().iter().count(), 0);
        assert_eq!(
            state.apply(2, &Request::new(2, "ops", UnixTime::from_ms(1), batch("acme"))),
            Ok(3)
        );
        assert_eq!(state.domains().of_customer("acme").count(), 2);
        let applied = state.audit().filter(|record| record.refused.is_none());
        let rows: Vec<_> = applied.filter_map(|record| record.what.split(" --").next()).collect();
        assert_eq!(rows, ["domain add b.test", "domain add a.test", "customer add acme"]);
    }
}
