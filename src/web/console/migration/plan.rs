//! The form that plans a migration.

use axum::extract::Request;
use axum::response::Response;
use maud::html;
use mxfleet_admin::call::Call;
use mxfleet_admin::migrations::{MigrationCall, MigrationRow};
use mxfleet_admin::names::name_objection;
use mxfleet_state::State;
use mxfleet_state::names::NameStage;
use mxfleet_util::UnixTime;

use super::{PATH, TRAIL};
use crate::components::{Flash, Level};
use crate::console::PageResult;
use crate::console::forms::{Form, FormLayout, require_permission};
use crate::console::session::Session;
use crate::shared::Visit as _;

pub(super) const PLAN_PATH: &str = "/migration/plan";

/// Returns the MX names that can be retired, each after the name of its check box.
fn old_names(state: &State) -> impl Iterator<Item = (String, &str)> {
    let active = state.names().iter().filter(|row| row.stage == NameStage::Active);
    active.map(|row| (format!("retire-{}", row.name), row.name.as_str()))
}

/// Returns the hosts that can get new MX names, each after the name of its field.
fn hosts(state: &State) -> impl Iterator<Item = (String, &str)> {
    let stays =
        state.hosts().iter().filter(|it| it.is_in_service() && state.scheduled_drain(it).is_none());
    stays.map(|host| (format!("new-{}", host.name), host.name.as_str()))
}

fn new_names<'a>(form: &'a Form, field: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    form.value(field).split([' ', ',', ';']).filter(|name| !name.is_empty())
}

fn blank_form(state: &State) -> Form {
    let fields = Vec::from_iter(old_names(state).chain(hosts(state)).map(|(field, _)| field));
    let all = fields.iter().map(String::as_str).chain(["ends", "text"]);
    Form::new(all.map(|field| (field, String::new()))).about(&fields)
}

fn plan_call(state: &State, form: &Form, ends_at: UnixTime) -> Call {
    let retire = old_names(state).filter(|(field, _)| form.non_empty(field).is_some());
    let introduce = hosts(state).flat_map(|(field, host)| {
        Vec::from_iter(new_names(form, &field).map(|name| (name.to_owned(), host.to_owned())))
    });
    Call::Migration(MigrationCall::Plan {
        retire: retire.map(|(_, name)| name.to_owned()).collect(),
        introduce: introduce.collect(),
        ends_at,
        text: form.value("text").to_owned(),
        all: false,
    })
}

/// Returns a call that stands for all plans, to check the right to make one.
pub(super) fn any_plan(session: &Session) -> Call {
    plan_call(&session.fleet.state, &Form::blank(&[]), UnixTime::EPOCH)
}

fn page(session: &Session, form: &Form) -> Response {
    let state = &session.fleet.state;
    let ends = "The old names are removed then, unless a customer still needs them. Allow a month.";
    let fields = html! {
        p {
            "A migration asks customers to replace MX names in their DNS. The plan shows who must \
            act. Nobody is notified until you announce it."
        }
        fieldset {
            legend { "MX names to retire" }
            @for (field, name) in old_names(state) { (form.field(&field, name).checkbox()) }
        }
        fieldset {
            legend { "New MX names" }
            p .hint { "Enter them at the hosts that they should point to. All fields are optional." }
            div .fields {
                @for (field, host) in hosts(state) { (form.field(&field, &format!("On {host}")).input()) }
            }
        }
        (form.field("ends", "End (UTC)").hint(ends).input_of_type("datetime-local"))
        (form.field("text", "Reason").hint("Optional. Customers read it in their email.").textarea())
    };
    let (title, buttons) = ("Plan a migration", html! { button { "Show the plan" } });
    form.page(session, &FormLayout { trail: TRAIL, title, action: PLAN_PATH, buttons }, &fields)
}

/// Handles `GET /migration/plan`: shows the empty form.
pub(super) async fn show_form(session: Session) -> PageResult {
    require_permission(&session, &any_plan(&session))?;
    Ok(page(&session, &blank_form(&session.fleet.state)))
}

/// Handles `POST /migration/plan`: plans the migration, or shows the form again with its errors.
pub(super) async fn plan(session: Session, request: Request) -> PageResult {
    require_permission(&session, &any_plan(&session))?;
    let state = &session.fleet.state;
    let mut form = blank_form(state).with_submitted(&session.parse_form(request).await?);
    form.require_fields(&["ends"]);
    for (field, _) in hosts(state) {
        let objection = new_names(&form, &field).find_map(|name| name_objection(state, name));
        if let Some(why) = objection {
            form.add_error(&field, &why);
        }
    }
    if let Some(ends_at) = form.future_time("ends").filter(|_| form.is_valid()) {
        match session.try_call::<MigrationRow>(plan_call(state, &form, ends_at)).await {
            Ok(_) => {
                let done = "This is the plan. Check it, and then announce it.";
                return Ok(Flash::new(Level::Good, done).redirect(PATH));
            }
            Err(error) => form.refuse(&error),
        }
    }
    Ok(page(&session, &form))
}
