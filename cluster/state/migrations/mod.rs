//! Migrations: planned changes of MX names that customers have to follow in their DNS.
//!
//! At most one migration is open. Its record of each customer's progress is kept until the next
//! migration is planned.

mod announce;
mod commands;
mod plan;
mod queries;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(super) use announce::begin_if_ready;
pub use commands::MigrationCommand;
pub(super) use commands::{due, remind_remaining};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;
pub use queries::{MigrationsView, MxChangeNeed};
use serde::{Deserialize, Serialize};

use crate::CommandError;
use crate::collections::Sharded;
use crate::table::{Table, save_fields};

/// How many of the newest migrations are kept.
const MIGRATIONS_MAX: usize = 1000;
/// How long after a migration is canceled customers may still be notified of the cancellation.
const CANCELLATION_MAIL_PERIOD: Duration = days(1);

/// A planned change of MX names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    /// The sequence number of the migration, starting at 1.
    pub id: u64,
    /// The MX names that the migration removes.
    pub retire: Vec<String>,
    /// The MX names that the migration adds.
    pub introduce: Vec<String>,
    /// When the old MX names are due to be removed.
    pub ends_at: UnixTime,
    /// The reason for the migration, in the operator's words, for the notifications to customers.
    pub text: String,
    pub stage: MigrationStage,
    /// When the migration was planned.
    pub planned_at: UnixTime,
    /// The title and text for the status page, kept here while the announced migration waits for
    /// its new MX names.
    pub pending_notice: Option<(String, String)>,
    /// The ID of the migration's notice on the status page.
    pub notice: Option<u64>,
    /// The number of rounds of notifications so far. The announcement, each reminder and a
    /// cancellation are one round each.
    pub rounds: u32,
    /// When the migration was found overdue: its date had come, but customers still used the old MX
    /// names.
    pub overdue_at: Option<UnixTime>,
}

/// The progress of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationStage {
    /// The migration is not visible to customers yet.
    Planned,
    /// Customers are notified of the migration. Both the old and the new MX names work.
    Announced { at: UnixTime },
    /// The migration has removed the old MX names.
    Finished { at: UnixTime },
    /// The migration was canceled, so the old MX names stay.
    Cancelled { at: UnixTime },
}

/// One customer's change of MX names in a migration, and the progress of that change.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MigrationStep {
    /// The customer's MX names before the migration.
    pub before: Vec<String>,
    /// The customer's MX names after the migration.
    pub after: Vec<String>,
    /// Whether the customer's contacts were notified by mail.
    pub notified: Notified,
    /// The last round of notifications that included the customer, counted from 1; 0 if none did.
    pub round: u32,
    /// The last result of delivering a notification, with the round of that notification.
    pub delivery: Option<(u32, NotificationResult)>,
    /// What the customer's MX records contained at the last survey.
    pub survey: Survey,
    /// The new MX names that the last survey found in the customer's MX records.
    pub adopted: Vec<String>,
    /// The customer's domains whose MTA-STS policy (RFC 8461) did not allow all of its MX names at
    /// the last survey.
    pub disallowed_by: Vec<String>,
}

/// Whether a customer was notified of a migration by mail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Notified {
    /// The customer has not been notified yet.
    #[default]
    No,
    /// The customer cannot be notified, because it has no contact with a valid address.
    NoContact,
    /// The customer's latest notification was queued at the time `at`.
    Yes { at: UnixTime },
}

/// Identifies a notification about a migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationMail {
    /// The ID of the migration.
    pub migration: u64,
    /// The round of notifications, counted from 1.
    pub round: u32,
    pub customer: String,
}

/// The result of delivering a notification to the contacts of a customer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationResult {
    /// A delivery attempt was deferred with this reply or error.
    Deferred(String),
    /// The notification has failed for one contact with this reply or error, and has reached no
    /// other contact.
    Failed(String),
    /// A server has accepted the notification for at least one contact.
    Sent,
}

impl NotificationResult {
    /// Returns the precedence of the result. Results of several attempts and contacts arrive in any
    /// order, and the highest rank wins.
    fn rank(&self) -> u8 {
        match self {
            Self::Deferred(_) => 0,
            Self::Failed(_) => 1,
            Self::Sent => 2,
        }
    }
}

/// What a customer's MX records contained when they were last checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Survey {
    /// The MX records were not checked, or no name server answered.
    #[default]
    Unknown,
    /// The MX records contain a name that the migration retires.
    Old { at: UnixTime },
    /// The MX records contain names of the fleet, but none that the migration retires.
    Moved { at: UnixTime },
    /// The MX records contain no name of the fleet.
    Elsewhere { at: UnixTime },
}

/// What a survey found in the DNS records of one customer during a migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurveyRow {
    pub customer: String,
    /// Whether the customer's MX records contain retiring names, only other names of the fleet, or
    /// neither.
    pub survey: Survey,
    /// The migration's new MX names that are in the customer's MX records.
    pub adopted: Vec<String>,
    /// The customer's domains whose MTA-STS policy does not allow all of its MX names.
    pub disallowed_by: Vec<String>,
}

impl MigrationStep {
    /// Returns the delivery result of the customer's latest notification, or `None` before the
    /// first attempt.
    pub fn result(&self) -> Option<&NotificationResult> {
        self.delivery.as_ref().filter(|(round, _)| *round >= self.round).map(|(_, result)| result)
    }

    /// Returns whether a notification about the migration was queued for the customer.
    pub fn is_notified(&self) -> bool {
        matches!(self.notified, Notified::Yes { .. })
    }
}

impl Migration {
    /// Returns whether the migration is neither finished nor canceled.
    pub fn is_open(&self) -> bool {
        matches!(self.stage, MigrationStage::Planned | MigrationStage::Announced { .. })
    }

    /// Returns whether the migration was canceled, so that its old MX names stay.
    pub fn is_cancelled(&self) -> bool {
        matches!(self.stage, MigrationStage::Cancelled { .. })
    }

    /// Returns whether the migration was canceled so recently that notifications about that are
    /// still sent at `now`.
    pub fn announces_cancellation(&self, now: UnixTime) -> bool {
        match self.stage {
            MigrationStage::Cancelled { at } => now < at + CANCELLATION_MAIL_PERIOD,
            MigrationStage::Planned
            | MigrationStage::Announced { .. }
            | MigrationStage::Finished { .. } => false,
        }
    }

    /// Returns whether the migration may affect the customer of `step`, regardless of its MX
    /// records. [`MigrationsView::should_notify`] also considers those records.
    pub(crate) fn concerns(&self, step: &MigrationStep) -> bool {
        let changes = step.before != step.after;
        if self.is_cancelled() {
            return changes && step.is_notified();
        }
        // A migration that retires no MX name affects only the customers that get a new name.
        changes || !self.retire.is_empty()
    }
}

/// The table of migrations, with each customer's progress in the newest migration.
#[derive(Debug, Clone, Default)]
pub(super) struct Migrations {
    rows: Arc<BTreeMap<u64, Migration>>,
    steps: Sharded<Arc<str>, Arc<MigrationStep>>,
}

impl Table for Migrations {
    save_fields!(rows, steps);

    fn forget_customer(&mut self, customer: &str) {
        self.steps.remove(customer);
    }
}

impl Migrations {
    /// Returns the migrations, newest first.
    fn iter(&self) -> impl Iterator<Item = &Migration> {
        self.rows.values().rev()
    }

    fn newest(&self) -> Option<&Migration> {
        self.iter().next()
    }

    /// Returns the migration that is neither finished nor canceled, if there is one.
    pub(super) fn open(&self) -> Option<&Migration> {
        self.newest().filter(|migration| migration.is_open())
    }

    /// Checks that the MX name is not part of the open migration, whose names only the migration
    /// may change.
    pub(super) fn check_not_migrating(&self, name: &str) -> Result<(), CommandError> {
        let Some(open) = self.open() else { return Ok(()) };
        if open.retire.iter().chain(&open.introduce).any(|other| other == name) {
            return Err(CommandError::conflict(format!(
                "{name} is part of migration {}; `mxfleet migration finish` or `cancel` it first",
                open.id
            )));
        }
        Ok(())
    }

    fn put(&mut self, migration: Migration) {
        let rows = Arc::make_mut(&mut self.rows);
        rows.insert(migration.id, migration);
        while rows.len() > MIGRATIONS_MAX {
            rows.pop_first();
        }
    }

    fn step(&self, customer: &str) -> Option<&MigrationStep> {
        self.steps.get(customer).map(|row| row.value.as_ref())
    }

    /// Returns each customer's progress in the newest migration, sorted by customer ID.
    fn steps(&self) -> impl Iterator<Item = (&str, &MigrationStep)> {
        self.steps.sorted().into_iter().map(|row| (row.key.as_ref(), row.value.as_ref()))
    }

    fn put_step(&mut self, customer: &str, step: MigrationStep) {
        self.steps.put(customer.into(), 0, Arc::new(step));
    }

    fn clear_steps(&mut self) {
        self.steps = Sharded::default();
    }

    pub(super) fn step_rows(&self) -> impl Iterator<Item = (String, MigrationStep)> {
        self.steps().map(|(customer, step)| (customer.to_owned(), step.clone()))
    }
}
