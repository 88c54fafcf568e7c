//! The console pages of a migration: its plan, its progress, and the steps that an admin takes.

mod plan;
mod show;
mod steps;

use axum::Router;
use axum::routing::get;
use maud::{Markup, html};
use mxfleet_admin::migrations::{MigrationRow, MigrationState};
use mxfleet_admin::pages::PageCall;
use mxfleet_admin::protocol::ErrorKind;
use mxfleet_state::State;
use mxfleet_state::customers::CustomerStatus;
use mxfleet_state::migrations::{MigrationStage, NotificationResult, Survey};

use super::hosts::warnings;
use super::session::Session;
use super::{Console, ErrorPage};
use crate::components::{Level, alert, name_list, progress, properties, prose, time};
use crate::shared::Visit as _;

pub(super) const PATH: &str = "/migration";
const TRAIL: &[(&str, &str)] = &[(PATH, "Migration")];

pub(super) fn router() -> Router<Console> {
    Router::new()
        .route(PATH, get(show::show))
        .route("/migration/plan", get(plan::show_form).post(plan::plan))
        .route("/migration/email", get(steps::show_email))
        .route("/migration/{step}", get(steps::confirm).post(steps::take))
}

/// Returns the newest migration, if there has been one.
async fn load(session: &Session) -> Result<Option<MigrationRow>, ErrorPage> {
    match session.caller.ask(PageCall::Migration).await {
        Ok(row) => Ok(Some(row)),
        Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(session.failed_read(&error)),
    }
}

/// Renders the progress of the migration that is planned or announced, if there is one.
pub(super) fn summary(state: &State) -> Option<Markup> {
    let migrations = state.migrations();
    let row = migrations.newest().filter(|row| row.is_open())?;
    let (mut concerned, mut notified, mut moved) = (0, 0, 0);
    for (customer, step) in migrations.steps() {
        let is_active =
            state.customers().get(customer).is_some_and(|it| it.status == CustomerStatus::Active);
        let must_act = migrations.should_notify(customer);
        // A customer that has already changed its MX records no longer has to act, but still counts
        // if it was notified.
        if must_act && is_active || step.is_notified() {
            concerned += 1;
            notified += u64::from(matches!(step.delivery, Some((_, NotificationResult::Sent))));
            let has_ours = matches!(step.survey, Survey::Moved { .. });
            moved += u64::from(!must_act && has_ours && !state.names().has_wrong_records(customer));
        }
    }
    let stage = match (row.stage, &row.pending_notice) {
        (_, Some(_)) => "waits for its new names; customers do not see it yet",
        (MigrationStage::Planned, None) => "planned; customers do not see it yet",
        (_, None) => "announced",
    };
    let reminder = state.reminder_at().map(time).unwrap_or_default();
    Some(properties(&[
        ("State", html! { (stage) }),
        ("Old names", html! { (row.retire.join(", ")) }),
        ("New names", html! { (row.introduce.join(", ")) }),
        ("Reminder", reminder),
        ("Ends", time(row.ends_at)),
        ("Notified", progress(notified, concerned, "customers")),
        ("Changed their records", progress(moved, concerned, "customers")),
    ]))
}

/// Renders what delays the migration, and what it cannot check.
fn obstacles(row: &MigrationRow) -> Markup {
    let is_unused = |name: &&String| !row.customers.iter().any(|one| one.after.contains(name));
    let unused = Vec::from_iter(row.introduce.iter().filter(is_unused));
    let holds = row.holds.iter().map(|hold| format!("the old names must stay: {hold}"));
    html! {
        @if row.is_overdue {
            (alert(Level::Reduced, &html! { "Its date has passed. The old names stay until nobody needs them." }))
        }
        @if let Some(what) = &row.waits_for {
            (alert(Level::Planned, &html! { "The emails wait for " (prose(what)) "." }))
        }
        (warnings(&Vec::from_iter(holds)))
        @if row.state == MigrationState::Planned && !unused.is_empty() {
            (alert(Level::Reduced, &html! {
                "No customer gets " (name_list(&unused)) ". Each one gets its names on different \
                hosts, and on those with the least load."
            }))
        }
        @if !row.wildcards.is_empty() {
            (alert(Level::Planned, &html! {
                "We cannot check subdomains of " (name_list(&row.wildcards)) " that have MX records of their own."
            }))
        }
    }
}
