//! The kinds of notifications, and their built-in templates.

use clap::ValueEnum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

/// A kind of notification to customers.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, ValueEnum, IntoStaticStr,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum NotificationKind {
    Addresses,
    Incident,
    IncidentEnded,
    LoginLink,
    Migration,
    MigrationCanceled,
    MigrationEnded,
    MigrationReminder,
    Report,
}

/// Concatenates the given template files and `closing.txt` into a built-in template.
macro_rules! template {
    ($($file:literal),+) => {
        concat!(
            $(include_str!(concat!("templates/", $file, ".txt")),)+
            include_str!("templates/closing.txt")
        )
    };
}

impl NotificationKind {
    /// Returns all kinds of notifications, sorted by name.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }

    /// Returns the name of this kind in commands and file names.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns a phrase that describes when this kind of notification is sent.
    pub fn sent_when(self) -> &'static str {
        match self {
            Self::Addresses => "we will deliver mail from a new address",
            Self::Incident => "the customer's mail server fails",
            Self::IncidentEnded => "it works again",
            Self::LoginLink => "somebody requests a login link",
            Self::Migration => "the customer must change its MX records",
            Self::MigrationCanceled => "the migration is canceled",
            Self::MigrationEnded => "the customer is resumed after the migration",
            Self::MigrationReminder => "a migration ends in a week, or you run `migration remind`",
            Self::Report => "a day or a week is over, if the customer has chosen reports",
        }
    }

    /// Returns the template that is used unless an operator has set another.
    pub fn built_in_template(self) -> &'static str {
        match self {
            Self::Addresses => template!("addresses"),
            Self::Incident => template!("incident"),
            Self::IncidentEnded => template!("incident-ended"),
            Self::LoginLink => template!("login-link"),
            Self::Report => template!("report"),
            Self::Migration => template!("migration", "deadline", "records", "mta-sts"),
            Self::MigrationCanceled => template!("migration-canceled"),
            Self::MigrationEnded => template!("migration-ended", "records", "mta-sts"),
            Self::MigrationReminder => {
                template!("migration-reminder", "deadline", "records", "mta-sts")
            }
        }
    }
}
