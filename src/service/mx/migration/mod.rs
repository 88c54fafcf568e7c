//! Migrations: letters to customers, and surveys of their MX records.

mod adoption;
mod due;
mod letter;
mod mta_sts;
mod notifier;
mod survey;
#[cfg(test)]
mod tests;

pub use adoption::is_incomplete;
pub use letter::draft as migration_letter;
pub(super) use mta_sts::PolicyReader;
pub(super) use notifier::MigrationNotifier;
pub use survey::{Findings, SurveyError, Surveyor};
