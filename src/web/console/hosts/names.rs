//! The forms that add an MX name, and that point one to another host.

use axum::extract::{Path, Request};
use axum::response::Response;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::names::{NameCall, NameRow, name_objection};
use mxfleet_admin::protocol::Changed;
use mxfleet_admin::{Answer, run_blocking};
use mxfleet_state::names::{NameCommand, NameStatus};
use mxfleet_state::{State, settings};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::{SECOND, spell_duration};

use super::warnings;

use crate::components::{Flash, name_list, percent_encode, pluralize, time};
use crate::console::forms::{Form, FormLayout, SubmittedFields, require_permission};
use crate::console::session::Session;
use crate::console::{ErrorPage, PageResult};
use crate::shared::Visit as _;

const TRAIL: &[(&str, &str)] = &[("/hosts", "Hosts")];

pub(super) fn add_call(name: &str, host: &str, starts_at: Option<UnixTime>) -> Call {
    let (name, host) = (name.to_owned(), host.to_owned());
    Call::Name(NameCall::Add { name, host, starts_at, published: false })
}

/// Builds the call that moves the name to `host`, or cancels its move if there is none.
fn point_call(name: &str, host: Option<String>, starts_at: Option<UnixTime>, home: bool) -> Call {
    let (name, cancel) = (name.to_owned(), host.is_none());
    Call::Name(NameCall::Point { name, host, starts_at, home, published: false, cancel })
}

fn point_path(name: &str) -> String {
    format!("/names/{}/point", percent_encode(name))
}

pub(super) fn point_button(session: &Session, row: &NameRow) -> Markup {
    let may_point = session.caller.may_call(&point_call(&row.name, None, None, false));
    html! {
        @if may_point && row.state != NameStatus::Removed {
            a .button .quiet .small href=(point_path(&row.name)) {
                "Move" span .unseen { " " (row.name) }
            }
        }
    }
}

/// Renders the choice of a host in service, and of the time at which DNS changes.
fn host_and_time(state: &State, form: &Form) -> Markup {
    let hosts = state.hosts().iter().filter(|host| host.is_in_service());
    let hosts = hosts.map(|host| (host.name.as_str(), host.name.as_str()));
    let at = form.field("at", "When (UTC)").hint("Leave it empty to change DNS now.");
    html! {
        div .fields {
            (form.field("host", "Host").select(&Vec::from_iter([("", "")].into_iter().chain(hosts))))
            (at.input_of_type("datetime-local"))
        }
    }
}

fn when(starts_at: Option<UnixTime>) -> Markup {
    html! { strong { @match starts_at { Some(at) => (time(at)), None => "now" } } }
}

/// Says that a change is only planned, because DNS follows afterward.
fn in_progress(changed: &Changed, what: &str) -> Response {
    let done = format!("{what} The table shows when DNS has the change.");
    Flash::saved(changed, &done).redirect("/hosts")
}

fn add_page(session: &Session, form: &Form) -> Response {
    let zone = session.settings().get(settings::mx::ZONE).unwrap_or("relay.example");
    let hint = format!("Such as mx-e.{zone}.");
    let fields = html! {
        p {
            "The name is published in DNS, and new customers can get it. Existing customers keep \
            their names: to move them to a new one, " a href="/migration" { "plan a migration" } "."
        }
        (form.field("name", "Name").hint(&hint).input())
        (host_and_time(&session.fleet.state, form))
    };
    let (title, buttons) = ("Add an MX name", html! { button { "Add MX name" } });
    form.page(session, &FormLayout { trail: TRAIL, title, action: "/add-name", buttons }, &fields)
}

fn add_form() -> Form {
    Form::blank(&["name", "host", "at"])
}

/// Handles `GET /add-name`: shows the empty form for a new MX name.
pub(super) async fn show_add_form(session: Session) -> PageResult {
    require_permission(&session, &add_call("", "", None))?;
    Ok(add_page(&session, &add_form()))
}

/// Handles `POST /add-name`: adds the MX name, or shows the form again with its errors.
pub(super) async fn add(session: Session, request: Request) -> PageResult {
    require_permission(&session, &add_call("", "", None))?;
    let mut form = add_form().with_submitted(&session.parse_form(request).await?);
    form.require_fields(&["name", "host"]);
    if let Some(why) = name_objection(&session.fleet.state, form.value("name")) {
        form.add_error("name", &why);
    }
    let starts_at = form.future_time("at");
    if form.is_valid() {
        let (name, host) = (form.value("name"), form.value("host"));
        match session.try_call(add_call(name, host, starts_at)).await {
            Ok(changed) => return Ok(in_progress(&changed, &format!("{name} was added."))),
            Err(error) => form.refuse(&error.for_field("host")),
        }
    }
    Ok(add_page(&session, &form))
}

async fn find_name(session: &Session, name: String) -> Result<NameRow, ErrorPage> {
    require_permission(session, &point_call(&name, None, None, false))?;
    session.call(Call::Name(NameCall::Show { name })).await
}

fn point_form(row: &NameRow) -> Form {
    let situation = (row.moves_to.as_ref().or(row.points_at.as_ref()), &row.home, &row.moves_from);
    Form::blank(&["host", "at", "home"]).about(&situation)
}

fn point_page(session: &Session, row: &NameRow, form: &Form) -> Response {
    let home = form.field("home", "Move it for good").hint("The host becomes its home.");
    let fields = html! {
        p {
            @match &row.points_at {
                Some(host) => { "It points to " (host) ". " }
                None => { "It is not in DNS yet. " }
            }
            @if let Some(host) = &row.moves_to { "It is about to move to " (host) ". " }
            "Its home is " (row.home) "."
        }
        (host_and_time(&session.fleet.state, form))
        (home.checkbox())
    };
    let buttons = html! {
        button { "Continue" }
        @if row.moves_to.is_some() { button .quiet name="cancel" value="yes" { "Cancel the move" } }
    };
    let (title, action) = (&format!("Move {}", row.name), &point_path(&row.name));
    form.page(session, &FormLayout { trail: TRAIL, title, action, buttons }, &fields)
}

/// Handles `GET /names/NAME/point`: asks where and when to move the MX name.
pub(super) async fn show_point_form(session: Session, Path(name): Path<String>) -> PageResult {
    let row = find_name(&session, name).await?;
    Ok(point_page(&session, &row, &point_form(&row)))
}

/// Handles `POST /names/NAME/point`: shows the consequences of the move, and makes it once they are
/// confirmed.
pub(super) async fn point(
    session: Session,
    Path(name): Path<String>,
    request: Request,
) -> PageResult {
    let row = find_name(&session, name).await?;
    let typed: SubmittedFields = session.parse_form(request).await?;
    let mut form = point_form(&row).with_submitted(&typed);
    let is_cancel = typed.contains_key("cancel");
    form.require_fields(if is_cancel { &[] } else { &["host"] });
    let starts_at = form.future_time("at");
    if form.is_valid() {
        let (host, home) = (form.value("host"), form.non_empty("home").is_some());
        let change = async |host: Option<String>, done: String| {
            let changed = session.try_call(point_call(&row.name, host, starts_at, home)).await?;
            Ok(in_progress(&changed, &done))
        };
        let done = match (is_cancel, form.is_confirmed()) {
            (true, _) => change(None, "The move is canceled.".to_owned()).await,
            (false, true) => {
                change(Some(host.into()), format!("{} moves to {host}.", row.name)).await
            }
            (false, false) => review(&session, &row, &form, starts_at).await,
        };
        match done {
            Ok(response) => return Ok(response),
            Err(error) => form.refuse(&error.for_field("host")),
        }
    }
    Ok(point_page(&session, &row, &form))
}

async fn review(
    session: &Session,
    row: &NameRow,
    form: &Form,
    starts_at: Option<UnixTime>,
) -> Answer<Response> {
    let (name, host, rehome) = (&row.name, form.value("host"), form.non_empty("home").is_some());
    let mut after = State::clone(&session.fleet.state);
    let moves = vec![(name.clone(), host.to_owned())];
    after.try_out(&NameCommand::Point { moves, starts_at, rehome }.into())?;
    let exposed = run_blocking(move || {
        let customers = after.names().customers_on_one_host();
        let warning = "afterward, these customers have all MX names on one host";
        (!customers.is_empty()).then(|| format!("{warning}: {}", name_list(&customers)))
    });
    let ttl = row.ttl_seconds * SECOND;
    let consequences = html! {
        p {
            "DNS changes " (when(starts_at)) ". The name has " (pluralize(row.customers, "customer"))
            ", who need not do anything. Senders follow within " (spell_duration(ttl))
            ", and the old host accepts their mail meanwhile."
        }
        p { "Its home " @if rehome { "becomes " (host) } @else { "stays " (row.home) } "." }
        (warnings(exposed.await?.as_slice()))
    };
    let (title, action) = (&format!("Move {name} to {host}?"), &point_path(name));
    let frame = FormLayout { trail: TRAIL, title, action, buttons: html! { button { "Move" } } };
    Ok(form.review(session, &frame, &consequences))
}
