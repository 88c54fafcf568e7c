//! The steps of a planned migration. Each one shows its consequences before it is taken.

use axum::extract::{Path, Request};
use axum::response::Response;
use maud::{Markup, html};
use mxfleet_admin::Answer;
use mxfleet_admin::call::Call;
use mxfleet_admin::migrations::{
    FinishRow, MigrationCall, MigrationCustomerRow, MigrationRow, MigrationState,
};
use mxfleet_admin::notifications::{NotificationCall, PreviewArgs, PreviewRow};
use mxfleet_admin::protocol::{ApiError, Changed, serialized_name};
use mxfleet_admin::survey::{SurveyCall, SurveyReport};
use mxfleet_service::customers::mail::NotificationKind;
use serde::{Deserialize, Serialize};

use super::{PATH, TRAIL, load, obstacles};
use crate::components::{
    Flash, Level, alert, card, heading, name_list, pluralize, properties, time_from_rfc3339,
};
use crate::console::forms::{Form, FormLayout, require_permission};
use crate::console::hosts::warnings;
use crate::console::session::Session;
use crate::console::snapshot::button_if_allowed;
use crate::console::{ErrorPage, PageResult, page};
use crate::shared::Visit as _;

/// A step, as the last segment of the URL path names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Step {
    Announce,
    Remind,
    Finish,
    Cancel,
}

impl Step {
    fn call(self) -> Call {
        Call::Migration(match self {
            Self::Announce => MigrationCall::Announce,
            Self::Remind => MigrationCall::Remind,
            // The fleet finishes by itself when it may. This step is for all other cases, and its
            // page names what would be lost.
            Self::Finish => MigrationCall::Finish { force: true },
            Self::Cancel => MigrationCall::Cancel,
        })
    }

    fn path(self) -> String {
        format!("{PATH}/{}", serialized_name(self))
    }

    fn label(self) -> &'static str {
        match self {
            Self::Announce => "Announce",
            Self::Remind => "Remind now",
            Self::Finish => "Finish now",
            Self::Cancel => "Cancel the migration",
        }
    }

    fn is_final(self) -> bool {
        matches!(self, Self::Finish | Self::Cancel)
    }

    fn is_possible(self, state: MigrationState) -> bool {
        match state {
            MigrationState::Planned => matches!(self, Self::Announce | Self::Cancel),
            MigrationState::Announced => self != Self::Announce,
            MigrationState::Finished | MigrationState::Canceled => false,
        }
    }
}

fn preview_call(name: NotificationKind) -> Call {
    Call::Notification(NotificationCall::Preview(PreviewArgs { name, customer: None }))
}

pub(super) fn buttons(session: &Session, row: &MigrationRow) -> Markup {
    let steps = [Step::Announce, Step::Remind, Step::Finish, Step::Cancel];
    let steps = steps.into_iter().filter(|step| {
        step.is_possible(row.state)
            && (*step != Step::Remind || row.customers.iter().any(needs_reminder))
    });
    let preview = preview_call(NotificationKind::Migration);
    html! {
        (button_if_allowed(session, &preview, "/migration/email", "Preview the email"))
        @for step in steps {
            @if session.caller.may_call(&step.call()) {
                a .button .quiet[step != Step::Announce] .danger[step.is_final()] href=(step.path()) {
                    (step.label())
                }
            }
        }
    }
}

/// Renders the notification `kind` as the first customer that gets it would read it.
async fn email(session: &Session, kind: NotificationKind) -> Markup {
    match session.try_call::<PreviewRow>(preview_call(kind)).await {
        Ok(row) => html! {
            (properties(&[
                ("From", html! { (row.from) }),
                ("To", html! { (row.to.join(", ")) }),
                ("Subject", html! { (row.subject) }),
                ("Note", html! { (row.note.unwrap_or_default()) }),
            ]))
            pre { (row.body) }
        },
        Err(error) => warnings(&[format!("the email cannot be shown: {error}")]),
    }
}

/// Handles `GET /migration/email`: shows what customers get.
pub(super) async fn show_email(session: Session) -> PageResult {
    require_permission(&session, &preview_call(NotificationKind::Migration))?;
    let content = html! {
        (heading(TRAIL, "Preview of the email", &html! {}))
        (card("Announcement", &email(&session, NotificationKind::Migration).await))
    };
    Ok(page(&session, "Preview of the email", PATH, &content))
}

fn customers(row: &MigrationRow, is_meant: fn(&MigrationCustomerRow) -> bool) -> Vec<&str> {
    row.customers.iter().filter(|one| is_meant(one)).map(|one| one.customer.as_str()).collect()
}

fn must_act(one: &MigrationCustomerRow) -> bool {
    one.must_act != Some(false) && !one.suspended
}

fn needs_reminder(one: &MigrationCustomerRow) -> bool {
    one.would_break && must_act(one)
}

fn count(customers: &[&str]) -> String {
    pluralize(customers.len() as u64, "customer")
}

async fn consequences(session: &Session, step: Step, row: &MigrationRow) -> Markup {
    let old = row.retire.join(", ");
    match step {
        Step::Announce => html! {
            p {
                "The new names are published. When they accept mail, we write to "
                strong { (count(&customers(row, must_act))) } ", and open a notice on the status page."
                @if !old.is_empty() {
                    " Those who have not moved are reminded a week before the end, which is "
                    (time_from_rfc3339(&row.ends)) ". Then we remove " (old)
                    ", unless a customer would lose mail."
                }
            }
            h2 { "The email" }
            (email(session, NotificationKind::Migration).await)
        },
        Step::Remind => html! {
            p {
                "We check the MX records again, and write to those who still use an old name: "
                strong { (count(&customers(row, needs_reminder))) } " so far."
            }
            h2 { "The email" }
            (email(session, NotificationKind::MigrationReminder).await)
        },
        Step::Finish => finish_consequences(row),
        Step::Cancel => html! {
            @let notified = customers(row, |one| one.notified_at.is_some());
            p {
                "All old names stay, and so do new names that are in DNS already. "
                @if notified.is_empty() { "Nobody was notified, so nobody is told." }
                @else { "We tell the " strong { (count(&notified)) } " that we have notified." }
            }
        },
    }
}

fn finish_consequences(row: &MigrationRow) -> Markup {
    let losing = customers(row, |one| one.would_break);
    let later = customers(row, |one| one.suspended && one.why.is_some());
    html! {
        p {
            @if row.retire.is_empty() { "The migration ends now. " }
            @else { "We remove " strong { (row.retire.join(", ")) } " from DNS now. " }
            "The date that customers were given is " (time_from_rfc3339(&row.ends)) "."
        }
        @if losing.is_empty() {
            (alert(Level::Good, &html! { "No active customer uses an old name." }))
        } @else {
            (alert(Level::Issue, &html! {
                strong { (count(&losing)) " may lose mail: " } (name_list(&losing)) "."
            }))
        }
        @if !later.is_empty() {
            (warnings(&[format!("these lose mail once they are resumed: {}", name_list(&later))]))
        }
        (obstacles(row))
    }
}

/// Returns the newest migration, and the form that depends on what the page of `step` shows of it.
async fn open(session: &Session, step: Step) -> Result<(MigrationRow, Form), ErrorPage> {
    let none = || session.failed_read(&ApiError::not_found("There is no migration."));
    let row = load(session).await?.ok_or_else(none)?;
    let losing = (step == Step::Finish).then(|| customers(&row, |one| one.would_break));
    let form = Form::blank(&[]).about(&(row.id, row.state, row.rounds, losing));
    Ok((row, form))
}

async fn step_page(session: &Session, step: Step, row: &MigrationRow, form: &Form) -> Response {
    let is_possible = step.is_possible(row.state);
    let content = match is_possible {
        true => consequences(session, step, row).await,
        false => {
            html! { p { "This is not possible: the migration is " (serialized_name(row.state)) "." } }
        }
    };
    let buttons = html! { @if is_possible { button .danger[step.is_final()] { (step.label()) } } };
    let (title, action) = (&format!("{}?", step.label()), &step.path());
    form.page(session, &FormLayout { trail: TRAIL, title, action, buttons }, &content)
}

/// Handles `GET /migration/STEP`: shows the consequences of the step.
pub(super) async fn confirm(session: Session, Path(step): Path<Step>) -> PageResult {
    require_permission(&session, &step.call())?;
    let (row, form) = open(&session, step).await?;
    Ok(step_page(&session, step, &row, &form).await)
}

/// Handles `POST /migration/STEP`: takes the step.
pub(super) async fn take(session: Session, Path(step): Path<Step>, request: Request) -> PageResult {
    require_permission(&session, &step.call())?;
    let typed = session.parse_form(request).await?;
    if step == Step::Finish {
        // Only the customers that the page has named may be cut off, so DNS is asked again first.
        let survey = SurveyCall { all: false, progress: false };
        session.call::<SurveyReport>(Call::Survey(survey)).await?;
    }
    let (row, form) = open(&session, step).await?;
    let mut form = form.with_submitted(&typed);
    if form.is_valid() {
        match result(&session, step).await {
            Ok(flash) => return Ok(flash.redirect(PATH)),
            Err(error) => form.refuse(&error),
        }
    }
    Ok(step_page(&session, step, &row, &form).await)
}

async fn result(session: &Session, step: Step) -> Answer<Flash> {
    let change = || session.try_call::<Changed>(step.call());
    Ok(match step {
        Step::Announce => {
            let done = "The migration is announced. The list shows each email when it is sent.";
            Flash::saved(&change().await?, done)
        }
        Step::Remind => {
            let changed = change().await?;
            Flash::saved(
                &changed,
                &format!("We are reminding {}.", pluralize(changed.changed, "customer")),
            )
        }
        Step::Cancel => Flash::saved(&change().await?, "The migration is canceled."),
        Step::Finish => {
            let row: FinishRow = session.try_call(step.call()).await?;
            Flash::new(Level::Good, "The migration is finished.").warn(row.warnings)
        }
    })
}
