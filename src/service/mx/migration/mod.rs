//! Migrations: notifications to customers, and surveys of their MX records.

mod adoption;
mod due;
mod mta_sts;
mod notification;
mod notifier;
mod survey;
#[cfg(test)]
mod tests;

pub(super) use mta_sts::PolicyReader;
pub use notification::draft as migration_notification;
pub(super) use notifier::MigrationNotifier;
pub use survey::{SurveyError, SurveyResults, Surveyor};
