//! The forms that drain a host, now or at a later date, and that return it to service.

use std::fmt::Debug;

use axum::extract::{Path, Request};
use axum::response::Response;
use maud::{Markup, html};
use mxfleet_admin::Answer;
use mxfleet_admin::call::Call;
use mxfleet_admin::hosts::{DrainPlan, HostCall, HostRow};
use mxfleet_admin::protocol::{ApiError, Changed};
use mxfleet_admin::survey::{SurveyCall, SurveyReport};
use mxfleet_state::State;
use mxfleet_state::hosts::{Drain, Host, HostState};
use mxfleet_state::plan::Move;
use mxfleet_util::UnixTime;

use super::{loads_table, path, warnings};
use crate::components::{Flash, Table, name_list, time};
use crate::console::forms::{Form, FormLayout, datetime_local, require_permission};
use crate::console::session::Session;
use crate::console::snapshot::{button_if_allowed, danger_if_allowed};
use crate::console::{ErrorPage, PageResult};
use crate::shared::Visit as _;

/// When a drain begins, and when it should be complete.
#[derive(Clone, Copy, Default)]
struct Times {
    starts_at: Option<UnixTime>,
    deadline: Option<UnixTime>,
}

fn drain_call(name: &str, Times { starts_at, deadline }: Times, dry_run: bool) -> Call {
    let name = name.to_owned();
    Call::Host(HostCall::Drain { name, starts_at, deadline, dry_run, watch: false })
}

fn resume_call(name: &str) -> Call {
    Call::Host(HostCall::Resume { name: name.to_owned() })
}

pub(super) fn buttons(session: &Session, host: &HostRow) -> Markup {
    let (drain, resume) =
        (drain_call(&host.name, Times::default(), false), resume_call(&host.name));
    let to = |step| format!("{}/{step}", path(&host.name));
    html! {
        @if host.drain.is_some() || host.retired.is_some() {
            (button_if_allowed(session, &resume, &to("resume"), "Resume"))
        } @else if host.scheduled_drain.is_some() {
            (button_if_allowed(session, &drain, &to("drain"), "Change the date"))
            (button_if_allowed(session, &resume, &to("resume"), "Cancel the drain"))
        } @else {
            (danger_if_allowed(session, &drain, &to("drain"), "Drain"))
        }
    }
}

fn find_host<'a>(session: &'a Session, name: &str) -> Result<&'a Host, ErrorPage> {
    let missing = || ApiError::not_found(format!("There is no host {name}."));
    session.fleet.state.hosts().named(name).ok_or_else(|| session.failed_read(&missing()))
}

/// Returns what the pages of these forms rely on.
fn situation(state: &State, host: &Host) -> impl Debug {
    let names = state.names().iter().map(|row| (row.name.clone(), row.desired_host()));
    (std::mem::discriminant(&host.state), state.scheduled_drain(host), Vec::from_iter(names))
}

fn drain_form(state: &State, host: &Host) -> Form {
    let scheduled = state.scheduled_drain(host);
    let text = |at: Option<UnixTime>| at.map(datetime_local).unwrap_or_default();
    let (at, deadline) =
        (scheduled.map(|row| row.starts_at), scheduled.and_then(|row| row.deadline));
    Form::new([("at", text(at)), ("deadline", text(deadline))]).about(&situation(state, host))
}

/// Builds a page of the form `step`, by [`Form::page`] or [`Form::review`].
fn step_page(
    name: &str,
    (step, title): (&str, &str),
    buttons: Markup,
    build: impl FnOnce(&FormLayout<'_>) -> Response,
) -> Response {
    let (path, action) = (path(name), format!("{}/{step}", path(name)));
    build(&FormLayout {
        trail: &[("/hosts", "Hosts"), (&path, name)],
        title,
        action: &action,
        buttons,
    })
}

fn drain_page(session: &Session, host: &Host, form: &Form) -> Response {
    let at = form.field("at", "Start (UTC)").hint("Leave it empty to begin now.");
    let deadline =
        form.field("deadline", "Deadline (UTC)").hint("Optional. A late drain raises an alert.");
    let fields = html! {
        @if host.is_in_service() {
            p {
                "A drain takes a host out of service without losing mail. Its MX names move to \
                other hosts, and then its queue does. You see the plan before anything happens."
            }
            div .fields { (at.input_of_type("datetime-local")) (deadline.input_of_type("datetime-local")) }
        } @else { p { (host.name) " is out of service already." } }
    };
    let buttons = html! { @if host.is_in_service() { button { "Show the plan" } } };
    let title = format!("Drain {}", host.name);
    step_page(&host.name, ("drain", &title), buttons, |frame| form.page(session, frame, &fields))
}

/// Handles `GET /hosts/NAME/drain`: asks for the times of the drain.
pub(super) async fn show_form(session: Session, Path(name): Path<String>) -> PageResult {
    require_permission(&session, &drain_call(&name, Times::default(), false))?;
    let host = find_host(&session, &name)?;
    Ok(drain_page(&session, host, &drain_form(&session.fleet.state, host)))
}

/// Handles `POST /hosts/NAME/drain`: shows the plan, and drains the host once that is confirmed.
pub(super) async fn drain(
    session: Session,
    Path(name): Path<String>,
    request: Request,
) -> PageResult {
    require_permission(&session, &drain_call(&name, Times::default(), false))?;
    let (typed, host) = (session.parse_form(request).await?, find_host(&session, &name)?);
    let mut form = drain_form(&session.fleet.state, host).with_submitted(&typed);
    let times = Times { starts_at: form.future_time("at"), deadline: form.future_time("deadline") };
    if times.starts_at.zip(times.deadline).is_some_and(|(start, deadline)| deadline <= start) {
        form.add_error("deadline", "The deadline is before the start");
    }
    if form.is_valid() {
        let done = match form.is_confirmed() {
            true => begin(&session, &name, times).await,
            false => review(&session, &name, times, &form).await,
        };
        match done {
            Ok(response) => return Ok(response),
            Err(error) => form.refuse(&error),
        }
    }
    Ok(drain_page(&session, host, &form))
}

async fn begin(session: &Session, name: &str, times: Times) -> Answer<Response> {
    let changed: Changed = session.try_call(drain_call(name, times, false)).await?;
    let done = match times.starts_at {
        Some(_) => "The drain is scheduled, and announced on the status page.",
        None => "The drain has begun.",
    };
    Ok(Flash::saved(&changed, done).redirect(&path(name)))
}

async fn review(session: &Session, name: &str, times: Times, form: &Form) -> Answer<Response> {
    let mut plan: DrainPlan = session.try_call(drain_call(name, times, true)).await?;
    let survey = session.try_call(Call::Survey(SurveyCall { all: false, progress: false })).await;
    plan.warnings.extend(tied_domains(name, survey));
    let moves = Table::<Move>::new("Moves", "No MX name points to it.")
        .column("MX name", |row| html! { (row.name) })
        .column("Moves to", |row| html! { (row.to) });
    let consequences = html! {
        p {
            @match times.starts_at {
                Some(at) => {
                    "The drain begins " strong { (time(at)) } ", and the status page announces it \
                    now. This is today's plan, which is made again at the start. "
                }
                None => { "The drain begins " strong { "now" } ". " }
            }
            (name) " accepts mail until its MX names have left all DNS caches. Then it hands over \
            its mail, and is retired. You can resume it at any time."
        }
        (warnings(&plan.warnings))
        (moves.render_all(&plan.moves))
        (loads_table(&plan.loads))
    };
    let verb = if times.starts_at.is_some() { "Schedule the drain" } else { "Drain now" };
    let (title, buttons) = (format!("Drain {name}?"), html! { button .danger { (verb) } });
    Ok(step_page(name, ("drain", &title), buttons, |it| form.review(session, it, &consequences)))
}

/// Returns a warning about the domains whose MX records would still lead to `host` after its drain.
fn tied_domains(host: &str, survey: Answer<SurveyReport>) -> Option<String> {
    let tied = match survey {
        Ok(mut report) => report.tied.remove(host)?,
        Err(error) => return Some(format!("customers' MX records were not checked: {error}")),
    };
    let domains = name_list(&Vec::from_iter(tied));
    Some(format!(
        "MX records of {domains} lead to {host} without an MX name, so they do not move. \
         Afterward, {host} rejects the mail that follows them"
    ))
}

fn resume_page(session: &Session, host: &Host, form: &Form) -> Response {
    let (name, state) = (&host.name, &session.fleet.state);
    let (title, verb, text) = match (&host.state, state.scheduled_drain(host)) {
        (HostState::InService, None) => {
            (format!("Resume {name}"), None, "It is in service already.".to_owned())
        }
        (HostState::InService, Some(_)) => (
            format!("Cancel the drain of {name}?"),
            Some("Cancel the drain"),
            "It stays in service, and the notice on the status page says so.".to_owned(),
        ),
        (HostState::Draining(Drain { moved, .. }) | HostState::Retired { moved, .. }, _) => {
            let names = Vec::from_iter(moved.iter().map(|row| row.name.as_str()));
            let names = (!names.is_empty()).then(|| name_list(&names));
            let names = names.map(|names| format!(" These MX names return to it: {names}."));
            let text = format!("It accepts mail again.{}", names.unwrap_or_default());
            (format!("Return {name} to service?"), Some("Resume"), text)
        }
    };
    let buttons = html! { @if let Some(verb) = verb { button { (verb) } } };
    step_page(name, ("resume", &title), buttons, |it| {
        form.page(session, it, &html! { p { (text) } })
    })
}

fn resume_form(session: &Session, host: &Host) -> Form {
    Form::blank(&[]).about(&(host.is_in_service(), session.fleet.state.scheduled_drain(host)))
}

/// Handles `GET /hosts/NAME/resume`: asks whether to return the host to service.
pub(super) async fn confirm_resume(session: Session, Path(name): Path<String>) -> PageResult {
    require_permission(&session, &resume_call(&name))?;
    let host = find_host(&session, &name)?;
    Ok(resume_page(&session, host, &resume_form(&session, host)))
}

/// Handles `POST /hosts/NAME/resume`: returns the host to service, or cancels its scheduled drain.
pub(super) async fn resume(
    session: Session,
    Path(name): Path<String>,
    request: Request,
) -> PageResult {
    require_permission(&session, &resume_call(&name))?;
    let (typed, host) = (session.parse_form(request).await?, find_host(&session, &name)?);
    let mut form = resume_form(&session, host).with_submitted(&typed);
    if form.is_valid() {
        let done = match host.is_in_service() {
            true => "The drain is canceled.",
            false => "The host is back in service.",
        };
        match session.try_call(resume_call(&name)).await {
            Ok(changed) => return Ok(Flash::saved(&changed, done).redirect(&path(&name))),
            Err(error) => form.refuse(&error),
        }
    }
    Ok(resume_page(&session, host, &form))
}
