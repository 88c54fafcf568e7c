//! Commands that plan, announce, finish and cancel migrations of MX names.

use std::collections::BTreeSet;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::announce::announce;
use super::plan::plan;
use super::queries::record_surveys;
use super::{
    Migration, MigrationMail, MigrationStage, MigrationStep, NotificationResult, Notified,
    SurveyRow,
};
use crate::names::{MxName, NameStage, edit, remove_from_dns};
use crate::notices::NoticeCommand;
use crate::table::TableCommand;
use crate::text::{abbreviated_list, format_customer_count};
use crate::{CommandError, CommandResult, State};

/// A command that plans or advances a migration of MX names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationCommand {
    /// Plans a migration. The outcome is its ID.
    Plan {
        /// The MX names to remove.
        retire: Vec<String>,
        /// The MX names to add, each with the name of its host.
        introduce: Vec<(String, String)>,
        /// When the old MX names are due to be removed.
        ends_at: UnixTime,
        /// The reason for the migration, in the operator's words.
        text: String,
    },
    /// Publishes the new MX names. Once they serve mail, customers are notified and the old names
    /// get their removal date.
    Announce {
        /// The title of the notice on the status page.
        title: String,
        /// The text of the notice on the status page.
        text: String,
    },
    /// Records that the notifications of a round are queued.
    Notified {
        /// The ID of the migration.
        migration: u64,
        /// The round of notifications, counted from 1.
        round: u32,
        /// Customers whose notifications are queued.
        customers: Vec<String>,
        /// Customers that have no contact to write to.
        without_contact: Vec<String>,
    },
    /// Records what customers' MX records contain.
    Surveyed {
        /// The ID of the migration whose MX names were looked up.
        migration: u64,
        /// The result of the survey for each customer.
        rows: Vec<SurveyRow>,
    },
    /// Starts another round of notifications to customers that still use the old MX names.
    Remind,
    /// Ends the migration by removing the old MX names.
    Finish {
        /// Whether to remove the old MX names even before their date, or while they are still used.
        force: bool,
    },
    /// Cancels the migration. The old MX names stay, and so do new names that are already in DNS.
    Cancel,
    /// Updates the notice on the status page, because the migration's date has come but customers
    /// still use the old MX names.
    Overdue,
    /// Records the result of delivering a notification.
    Attempted { mail: MigrationMail, result: NotificationResult },
}

impl TableCommand for MigrationCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        state.all_or_nothing(|state| match self {
            Self::Plan { retire, introduce, ends_at, text } => {
                plan(state, retire, introduce, *ends_at, text)
            }
            Self::Announce { title, text } => {
                announce(state, require_open(state)?.clone(), title, text)
            }
            Self::Notified { migration, round, customers, without_contact } => {
                Ok(record_notifications(state, (*migration, *round), customers, without_contact))
            }
            Self::Surveyed { migration, rows } => Ok(record_surveys(state, *migration, rows)),
            Self::Attempted { mail, result } => Ok(record_result(state, mail, result)),
            Self::Remind => remind(state),
            Self::Finish { force } => finish(state, *force),
            Self::Cancel => cancel(state),
            Self::Overdue => report_overdue(state),
        })
    }

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Plan { retire, introduce, .. } => {
                let introduce: Vec<&str> =
                    introduce.iter().map(|(name, _)| name.as_str()).collect();
                let (retire, introduce) = (retire.join(","), introduce.join(","));
                format!("migration plan --retire {retire} --introduce {introduce}")
            }
            Self::Announce { .. } => "migration announce".to_owned(),
            Self::Remind => "migration remind".to_owned(),
            Self::Finish { force: true } => "migration finish --force".to_owned(),
            Self::Finish { force: false } => "migration finish".to_owned(),
            Self::Cancel => "migration cancel".to_owned(),
            Self::Overdue => "migration overdue: customers use old names".to_owned(),
            Self::Notified { .. } | Self::Attempted { .. } | Self::Surveyed { .. } => return None,
        })
    }
}

impl MigrationCommand {
    /// Returns the text for customers that the command carries, or an empty string.
    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Plan { text, .. } | Self::Announce { text, .. } => text,
            Self::Notified { .. }
            | Self::Attempted { .. }
            | Self::Surveyed { .. }
            | Self::Remind
            | Self::Finish { .. }
            | Self::Cancel
            | Self::Overdue => "",
        }
    }
}

/// Records the notifications of a round. A customer that was notified in an earlier round still
/// counts as notified, even if it no longer has a contact.
fn record_notifications(
    state: &mut State,
    (migration, round): (u64, u32),
    customers: &[String],
    without_contact: &[String],
) -> u64 {
    let newest = state.migrations.newest();
    if newest.is_none_or(|newest| newest.id != migration || newest.rounds < round) {
        return 0;
    }
    let sent = Notified::Yes { at: state.clock };
    let sent = customers.iter().map(|customer| (customer, sent));
    let without_contact = without_contact.iter().map(|id| (id, Notified::NoContact));
    let mut changed = 0;
    for (customer, notified) in sent.chain(without_contact) {
        let step = state.migrations.step(customer).filter(|step| step.round <= round);
        let Some(step) = step.cloned() else { continue };
        let keeps = step.is_notified() && notified == Notified::NoContact;
        let notified = if keeps { step.notified } else { notified };
        state.migrations.put_step(customer, MigrationStep { notified, round, ..step });
        changed += 1;
    }
    changed
}

/// Records the delivery result of a notification. The result may arrive before the command that
/// records the notification as queued.
fn record_result(state: &mut State, mail: &MigrationMail, result: &NotificationResult) -> u64 {
    let step = state
        .migrations
        .step(&mail.customer)
        .filter(|_| state.is_new_notification_result(mail, result));
    let Some(step) = step.cloned() else { return 0 };
    let delivery = Some((mail.round, result.clone()));
    state.migrations.put_step(&mail.customer, MigrationStep { delivery, ..step });
    1
}

impl State {
    /// Returns whether `result` supersedes the delivery result that is recorded for the customer of
    /// `mail`.
    pub fn is_new_notification_result(
        &self,
        mail: &MigrationMail,
        result: &NotificationResult,
    ) -> bool {
        let is_newer = |(round, known): &(u32, NotificationResult)| {
            (mail.round, result.rank()) > (*round, known.rank())
        };
        let step = self.migrations.step(&mail.customer);
        self.migrations.newest().is_some_and(|newest| newest.id == mail.migration)
            && step.is_some_and(|step| step.delivery.as_ref().is_none_or(is_newer))
    }
}

/// Returns the customers that a reminder would go to.
fn customers_to_remind(state: &State) -> BTreeSet<String> {
    let blockers = state.migrations().blocking_customers().into_iter();
    blockers.map(|(id, _)| id).filter(|id| state.migrations().should_notify(id)).collect()
}

fn remind(state: &mut State) -> CommandResult {
    let migration = require_announced(state)?.clone();
    let gets_notifications = |id: &str| state.migrations().should_notify(id);
    let blockers = customers_to_remind(state);
    let waiting = state.migrations.steps().filter(|(customer, step)| {
        let needs_first =
            step.round == 0 && migration.concerns(step) && gets_notifications(customer);
        let needs_last = step.round < migration.rounds && blockers.contains(*customer);
        (needs_first || needs_last) && state.customers.is_active(customer)
    });
    let waiting: Vec<&str> = waiting.map(|(customer, _)| customer).collect();
    if !waiting.is_empty() {
        return Err(CommandError::conflict(format!(
            "the last email has not been sent to {} yet: {}; `mxfleet migration status` shows \
             what it waits for",
            format_customer_count(waiting.len()),
            abbreviated_list(&waiting)
        )));
    }
    if blockers.is_empty() {
        return Err(CommandError::conflict(
            "no customer needs a reminder: none uses the old names",
        ));
    }
    Ok(remind_remaining(state, migration))
}

/// Begins a round of reminders if a customer needs one, and returns the number of such customers.
pub(crate) fn remind_remaining(state: &mut State, mut migration: Migration) -> u64 {
    let customers = customers_to_remind(state).len() as u64;
    if customers > 0 {
        migration.rounds += 1;
        let text = "Customers who still use the old names are reminded by mail.";
        update_notice(state, &migration, text);
        state.migrations.put(migration);
    }
    customers
}

fn finish(state: &mut State, force: bool) -> CommandResult {
    let mut migration = require_announced(state)?.clone();
    let now = state.clock;
    if !force && migration.ends_at > now {
        return Err(CommandError::conflict(
            "the announced date has not come; --force removes the old names now",
        ));
    }
    let blockers = state.migrations().blocking_customers();
    if !force && !blockers.is_empty() {
        let blockers: Vec<&str> = blockers.iter().map(|(customer, _)| customer.as_str()).collect();
        return Err(CommandError::conflict(format!(
            "{} would lose mail: {}; `mxfleet migration status --all` lists all of them with the \
             reason, `mxfleet migration remind` writes to them, --force removes the old names \
             anyway",
            format_customer_count(blockers.len()),
            abbreviated_list(&blockers)
        )));
    }
    if !force {
        state.names().check_no_holds(&migration.retire)?;
    }
    for name in &migration.retire {
        if state.names.require(name)?.desired_host().is_some() {
            remove_from_dns(state, name)?;
        }
    }
    resolve_notice(state, &migration, "The old names are removed.");
    migration.stage = MigrationStage::Finished { at: now };
    state.migrations.put(migration);
    Ok(1)
}

fn report_overdue(state: &mut State) -> CommandResult {
    let mut migration = require_announced(state)?.clone();
    let now = state.clock;
    if migration.overdue_at.is_some() || state.migrations().overdue_customers(now) == 0 {
        return Err(CommandError::conflict("the notice is up to date"));
    }
    migration.overdue_at = Some(now);
    let text = "The date has come, but some customers still use the old names. The names continue \
                to work until all customers have changed their MX records.";
    update_notice(state, &migration, text);
    state.migrations.put(migration);
    Ok(1)
}

fn cancel(state: &mut State) -> CommandResult {
    let mut migration = require_open(state)?.clone();
    if migration.stage != MigrationStage::Planned {
        restore_assignments(state);
        for name in &migration.retire {
            edit(state, name, |row, _| row.stage = NameStage::Active)?;
        }
        resolve_notice(state, &migration, "The change is canceled. All old names stay in use.");
        if let Some(id) = migration.notice {
            state.notices.prefix_title(id, "Canceled");
        }
        migration.rounds += 1; // the notifications about the cancellation
    }
    for name in &migration.introduce {
        // Only unpublished MX names are removed: a customer may still follow our earlier advice to
        // use a published name.
        if state.names.get(name).is_some_and(|row| row.stage == NameStage::Planned) {
            remove_from_dns(state, name)?;
        }
    }
    migration.pending_notice = None;
    migration.stage = MigrationStage::Cancelled { at: state.clock };
    state.migrations.put(migration);
    Ok(1)
}

/// Gives customers their MX names from before the migration, unless an operator has changed the
/// assignment since.
fn restore_assignments(state: &mut State) {
    for (customer, step) in state.migrations.step_rows().collect::<Vec<_>>() {
        // An old MX name may have been removed since the migration began.
        let is_in_use =
            |name: &&String| state.names.get(name).and_then(MxName::desired_host).is_some();
        let before: Vec<String> = step.before.iter().filter(is_in_use).cloned().collect();
        let has_none_left = before.is_empty() && !step.before.is_empty();
        if state.assignments.of(&customer) == step.after && !has_none_left {
            state.assignments.put(&customer, before);
        }
    }
}

/// Adds an update to the migration's notice, unless an operator has resolved the notice.
fn update_notice(state: &mut State, migration: &Migration, text: &str) {
    let (text, starts_at, ends_at) = (text.to_owned(), None, None);
    let update = migration.notice.map(|id| NoticeCommand::Update { id, text, starts_at, ends_at });
    let _ = update.map(|update| update.apply(state));
}

fn resolve_notice(state: &mut State, migration: &Migration, text: &str) {
    let text = Some(text.to_owned());
    let resolve = migration.notice.map(|id| NoticeCommand::Resolve { id, text });
    let _ = resolve.map(|resolve| resolve.apply(state));
}

fn require_open(state: &State) -> Result<&Migration, CommandError> {
    state.migrations.open().ok_or_else(|| {
        CommandError::not_found("there is no open migration; `mxfleet migration plan` begins one")
    })
}

fn require_announced(state: &State) -> Result<&Migration, CommandError> {
    let open = require_open(state)?;
    if open.pending_notice.is_some() {
        return Err(CommandError::conflict(format!(
            "migration {} has not begun; `mxfleet migration status` shows what it waits for",
            open.id
        )));
    }
    if open.stage == MigrationStage::Planned {
        return Err(CommandError::conflict(format!(
            "migration {} is not announced; `mxfleet migration announce` does that",
            open.id
        )));
    }
    Ok(open)
}

/// Returns the commands to try once a migration's date has come: finishing it, or else marking it
/// overdue.
pub(crate) fn due(state: &State, now: UnixTime) -> impl Iterator<Item = MigrationCommand> {
    let past = state.migrations().due_migration(now);
    let finish = past.map(|_| MigrationCommand::Finish { force: false });
    let overdue = past.filter(|migration| migration.overdue_at.is_none());
    finish.into_iter().chain(overdue.map(|_| MigrationCommand::Overdue))
}
