//! The forms that add, change and remove a domain.

use axum::extract::{Path, Query, Request};
use axum::response::Response;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::domain_name;
use mxfleet_admin::domains::{DEFAULTS, DomainArgs, DomainCall, DomainValues};
use mxfleet_admin::protocol::{ApiError, Changed};
use mxfleet_admin::queue::Scope;
use mxfleet_state::domains::Domain;

use super::super::PageResult;
use super::super::forms::{Form, FormLayout, SubmittedFields, require_permission};
use super::super::session::Session;
use super::super::snapshot::{FleetSnapshot, customer_path, domain_path};
use super::{find_domain, options};
use crate::components::Flash;
use crate::components::{Level, alert, name_list, pluralize};
use crate::shared::Visit as _;

pub(in super::super) const ROUTE_HINT: &str = "The customer's server, such as \
    mail.acme.example:25; several with commas, in order of preference. Enter mx if we are its \
    backup MX.";

pub(in super::super) fn add_call(args: DomainArgs) -> Call {
    Call::Domain(DomainCall::Add(Box::new(args)))
}

pub(super) fn set_call(args: DomainArgs) -> Call {
    Call::Domain(DomainCall::Set(Box::new(args)))
}

pub(super) fn remove_call(name: &str) -> Call {
    Call::Domain(DomainCall::Remove { name: name.to_owned() })
}

fn route_and_option_fields(form: &Form) -> Markup {
    let alias = "Instead of a route: another domain of the customer, whose options then apply.";
    html! {
        (form.field("route", "Route").hint(ROUTE_HINT).input())
        (form.field("alias_of", "Alias of").hint(alias).input())
        h2 { "Options" }
        (options::fields(form))
    }
}

/// Validates `form` and makes `call` with the changed values. On failure, records the errors in
/// `form` and returns `None`.
async fn submit(
    session: &Session,
    form: &mut Form,
    call: impl FnOnce(DomainValues) -> Call,
    version: Option<u64>,
) -> Option<Changed> {
    match (form.non_empty("route"), form.non_empty("alias_of")) {
        (None, None) => form.require_fields(&["route"]),
        (Some(_), Some(_)) => {
            form.add_error("alias_of", "An alias has no route. Clear one of the two.")
        }
        (Some(_), None) | (None, Some(_)) => {}
    }
    if !form.is_valid() {
        return None;
    }
    let values = options::changed(form).map_err(|error| form.refuse(&error)).ok()?;
    session.caller.call(call(values), version).await.map_err(|error| form.refuse(&error)).ok()
}

fn new_form() -> Form {
    Form::new(options::form_values(&DEFAULTS).into_iter().chain([("name", String::new())]))
}

fn add_page(session: &Session, form: &Form, note: &Markup) -> Response {
    let fields = html! {
        (note)
        (form.field("name", "Domain").hint("*.acme.example stands for all subdomains.").input())
        (form.field("customer", "Customer").hint("The ID of the customer.").input())
        (route_and_option_fields(form))
    };
    let (trail, title) = (&[("/domains", "Domains")], "Add a domain");
    let buttons = html! { button { "Add domain" } };
    form.page(session, &FormLayout { trail, title, action: "/add-domain", buttons }, &fields)
}

/// Handles `GET /add-domain`: shows the form for a new domain, with the `customer` parameter filled
/// in if there is one.
pub(super) async fn show_add_form(
    session: Session,
    Query(typed): Query<SubmittedFields>,
) -> PageResult {
    require_permission(&session, &add_call(DomainArgs::default()))?;
    let customer = typed.into_iter().filter(|(name, _)| name == "customer").collect();
    Ok(add_page(&session, &new_form().with_submitted(&customer), &html! {}))
}

/// Shows the form for a new domain with `error`, after a new customer was added but its first
/// domain was refused.
pub(in super::super) fn retry_first_domain(
    session: &Session,
    typed: &SubmittedFields,
    error: &ApiError,
) -> Response {
    let mut form = new_form().with_submitted(typed);
    form.refuse(error);
    let note = html! { "Customer " (form.value("customer")) " was added, but not its domain." };
    add_page(session, &form, &alert(Level::Reduced, &note))
}

/// Handles `POST /add-domain`: adds the domain, or shows the form again with its errors.
pub(super) async fn add(session: Session, request: Request) -> PageResult {
    require_permission(&session, &add_call(DomainArgs::default()))?;
    let mut form = new_form().with_submitted(&session.parse_form(request).await?);
    form.require_fields(if form.non_empty("alias_of").is_some() {
        &["name"]
    } else {
        &["name", "customer"]
    });
    let name = form.value("name").to_owned();
    let call = |values| add_call(DomainArgs { name: name.clone(), values, ..Default::default() });
    let Some(added) = submit(&session, &mut form, call, None).await else {
        return Ok(add_page(&session, &form, &html! {}));
    };
    let name = domain_name(&name).unwrap_or(name);
    Ok(Flash::saved(&added, "The domain was added.").redirect(&domain_path(&name)))
}

fn saved_form(domain: &Domain) -> Form {
    let saved = options::form_values(&DomainValues::of(domain));
    Form::new(saved.into_iter().filter(|(name, _)| *name != "customer"))
}

fn edit_page(session: &Session, name: &str, form: &Form) -> Response {
    let path = domain_path(name);
    let frame = FormLayout {
        trail: &[("/domains", "Domains"), (&path, name)],
        title: &format!("Edit {name}"),
        action: &format!("{path}/edit"),
        buttons: html! { button { "Save" } },
    };
    form.page(
        session,
        &frame,
        &html! { (route_and_option_fields(form)) (form.hidden_saved_values()) },
    )
}

/// Handles `GET /domains/NAME/edit`: shows the form with the domain's current values.
pub(super) async fn show_edit_form(session: Session, Path(name): Path<String>) -> PageResult {
    require_permission(&session, &set_call(DomainArgs::default()))?;
    let state = &session.fleet.state;
    let domain = find_domain(&session, state, &name)?;
    Ok(edit_page(&session, &domain.name, &saved_form(domain)))
}

/// Handles `POST /domains/NAME/edit`: saves the changes, or shows the form again with its errors.
pub(super) async fn save(
    session: Session,
    Path(name): Path<String>,
    request: Request,
) -> PageResult {
    require_permission(&session, &set_call(DomainArgs::default()))?;
    let typed: SubmittedFields = session.parse_form(request).await?;
    let state = &session.fleet.state;
    let domain = find_domain(&session, state, &name)?;
    let (name, mut form) = (&domain.name, saved_form(domain).with_submitted(&typed));
    let call = |values| set_call(DomainArgs { name: name.clone(), values, ..Default::default() });
    Ok(match submit(&session, &mut form, call, Some(state.domains().version(name))).await {
        Some(changed) => {
            Flash::saved(&changed, "The changes were saved.").redirect(&domain_path(name))
        }
        None => edit_page(&session, name, &form),
    })
}

async fn remove_page(session: &Session, name: &str, form: &Form) -> PageResult {
    require_permission(session, &remove_call(name))?;
    let name = &find_domain(session, &session.fleet.state, name)?.name.clone();
    let scope = Scope { domain: Some(name.clone()), ..Scope::default() };
    let standing = FleetSnapshot::load(session, scope).await?;
    let (path, aliases) = (domain_path(name), standing.state.domains().aliases_of(name));
    let queued = standing.queues.domains.messages(name);
    let text = html! {
        @if aliases.is_empty() {
            p { "Mail to it will be rejected. Its options and its recipient list are deleted." }
        } @else { p { "Change or remove its aliases first: " (name_list(&aliases)) } }
        @if queued > 0 {
            (alert(Level::Issue, &html! {
                "It has " (pluralize(queued, "queued message")) ". Mail that is not delivered first \
                 is bounced when its queue lifetime ends."
            }))
        }
        (standing.missing_queues_alert())
    };
    let frame = FormLayout {
        trail: &[("/domains", "Domains"), (&path, name)],
        title: &format!("Remove {name}?"),
        action: &format!("{path}/remove"),
        buttons: html! { @if aliases.is_empty() { button .danger { "Remove domain" } } },
    };
    Ok(form.page(session, &frame, &text))
}

/// Handles `GET /domains/NAME/remove`: asks the operator to confirm the removal.
pub(super) async fn confirm_removal(session: Session, Path(name): Path<String>) -> PageResult {
    remove_page(&session, &name, &Form::blank(&[])).await
}

/// Handles `POST /domains/NAME/remove`: removes the domain and redirects to its customer.
pub(super) async fn remove(session: Session, Path(name): Path<String>) -> PageResult {
    let state = &session.fleet.state;
    let Domain { name, customer, .. } = find_domain(&session, state, &name)?;
    match session.try_call::<Changed>(remove_call(name)).await {
        Ok(changed) => Ok(Flash::saved(&changed, &format!("{name} was removed."))
            .redirect(&customer_path(customer))),
        Err(error) => remove_page(&session, name, &Form::refused(&error)).await,
    }
}
