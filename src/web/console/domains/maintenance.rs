//! The form that announces and ends the maintenance of a domain's server.

use axum::extract::{Path, Request};
use axum::response::Response;
use maud::html;
use mxfleet_admin::call::Call;
use mxfleet_admin::domains::DomainCall;
use mxfleet_admin::protocol::Changed;
use mxfleet_state::State;
use mxfleet_state::incidents::MaintenanceWindow;
use mxfleet_util::UnixTime;

use super::super::PageResult;
use super::super::forms::{Form, FormLayout, SubmittedFields, datetime_local, require_permission};
use super::super::session::Session;
use super::super::snapshot::domain_path;
use super::find_domain;
use crate::components::{Flash, Level, alert};
use crate::shared::Visit as _;

/// Builds the admin call that announces maintenance for the domain `name`. If `ends_at` is `None`,
/// the call ends the maintenance instead.
pub(super) fn call(name: &str, starts_at: Option<UnixTime>, ends_at: Option<UnixTime>) -> Call {
    let (name, over) = (name.to_owned(), ends_at.is_none());
    Call::Domain(DomainCall::Maintenance { name, more: Vec::new(), starts_at, ends_at, over })
}

/// Returns the domain's maintenance window if it is in progress or still to come.
pub(super) fn window(state: &State, name: &str, now: UnixTime) -> Option<MaintenanceWindow> {
    state.incidents().maintenance(name).filter(|window| window.ends_at > now)
}

fn saved_form(window: Option<MaintenanceWindow>) -> Form {
    Form::new([
        ("starts", window.map(|window| datetime_local(window.starts_at)).unwrap_or_default()),
        ("ends", window.map(|window| datetime_local(window.ends_at)).unwrap_or_default()),
    ])
}

fn page(session: &Session, name: &str, form: &Form, is_announced: bool) -> Response {
    let starts = form.field("starts", "Start (UTC)").hint("Leave it empty to begin now.");
    let fields = html! {
        p { "During maintenance of its server, mail stays queued and no alerts are sent." }
        @if is_announced {
            (alert(Level::Planned, &html! {
                "A domain has one maintenance at a time. Other times replace the one below."
            }))
        }
        div .fields {
            (starts.input_of_type("datetime-local"))
            (form.field("ends", "End (UTC)").input_of_type("datetime-local"))
        }
        (form.hidden_saved_values())
    };
    let path = domain_path(name);
    let frame = FormLayout {
        trail: &[("/domains", "Domains"), (&path, name)],
        title: &format!("Maintenance of {name}"),
        action: &format!("{path}/maintenance"),
        buttons: html! {
            button { "Save" }
            @if is_announced { button .quiet name="over" value="yes" { "End maintenance" } }
        },
    };
    form.page(session, &frame, &fields)
}

/// Handles `GET /domains/NAME/maintenance`: shows the form with the current maintenance window.
pub(super) async fn show_form(session: Session, Path(name): Path<String>) -> PageResult {
    require_permission(&session, &call(&name, None, None))?;
    let state = &session.fleet.state;
    let name = &state.domains().target(find_domain(&session, state, &name)?).name;
    let old = window(state, name, session.fleet.now.time());
    Ok(page(&session, name, &saved_form(old), old.is_some()))
}

/// Handles `POST /domains/NAME/maintenance`: saves the maintenance window, or ends the maintenance.
pub(super) async fn save(
    session: Session,
    Path(name): Path<String>,
    request: Request,
) -> PageResult {
    require_permission(&session, &call(&name, None, None))?;
    let typed: SubmittedFields = session.parse_form(request).await?;
    let state = &session.fleet.state;
    let name = &state.domains().target(find_domain(&session, state, &name)?).name;
    let old = window(state, name, session.fleet.now.time());
    let mut form = saved_form(old).with_submitted(&typed);
    let (change, what) = if typed.contains_key("over") {
        (call(name, None, None), "The maintenance has ended.")
    } else {
        form.require_fields(&["ends"]);
        let kept = old.filter(|_| form.changed("starts").is_none());
        let starts_at = form.changed_time("starts").or(kept.map(|old| old.starts_at));
        let ends_at = form.changed_time("ends").or(old.map(|old| old.ends_at));
        (call(name, starts_at, ends_at), "The maintenance was saved.")
    };
    if form.is_valid() {
        match session.try_call::<Changed>(change).await {
            Ok(changed) => return Ok(Flash::saved(&changed, what).redirect(&domain_path(name))),
            Err(error) => form.refuse(&error.for_field("ends")),
        }
    }
    Ok(page(&session, name, &form, old.is_some()))
}
