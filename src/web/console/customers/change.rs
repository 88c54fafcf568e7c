//! The forms that add and change a customer.

use axum::extract::{Path, Request};
use axum::response::Response;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::customers::{
    CustomerArgs, CustomerCall, CustomerRow, CustomerValues, field_errors,
};
use mxfleet_admin::domains::{DomainArgs, DomainValues};
use mxfleet_admin::own::Own;
use mxfleet_admin::pages::PageCall;
use mxfleet_admin::protocol::{Changed, serialized_name};

use super::super::PageResult;
use super::super::domains::{self, ROUTE_HINT};
use super::super::forms::{Form, FormLayout, SubmittedFields, require_permission};
use super::super::session::Session;
use super::super::snapshot::customer_path;
use super::{display_name, find_customer};
use crate::components::Flash;
use crate::shared::Visit as _;

const ADD_FORM_FIELDS: &[&str] = &["id", "name", "contacts", "domain", "route"];

const REPORTS: [(&str, &str); 4] =
    [("default", "The fleet's default"), ("off", "Off"), ("daily", "Daily"), ("weekly", "Weekly")];

pub(super) fn add_call(args: CustomerArgs) -> Call {
    Call::Customer(CustomerCall::Add(args))
}

pub(super) fn set_call(args: CustomerArgs) -> Call {
    Call::Customer(CustomerCall::Set(args))
}

fn fields(form: &Form) -> Markup {
    let contacts = "One mail address a line. One should be outside its own domains, so that it can \
                    be notified while its server is down.";
    html! {
        (form.field("name", "Name").input())
        (form.field("contacts", "Contacts").hint(contacts).textarea())
    }
}

/// Returns the addresses in `text`. A line that was pasted from a mail program has names, too.
fn addresses(text: &str) -> Vec<String> {
    let mut all = Vec::new();
    for line in text.lines() {
        let words = line.split(|c: char| c.is_whitespace() || ",;<>\"".contains(c));
        let is_address =
            |word: &&str| word.contains('@') || !(word.is_empty() || line.contains('<'));
        all.extend(words.filter(is_address).map(str::to_owned));
    }
    all.dedup();
    all
}

/// Returns the customer's values that were changed in `form`. An empty name is replaced by the
/// customer's `id`.
fn changed_values(form: &Form, id: &str) -> CustomerValues {
    CustomerValues {
        name: form.changed("name").map(|name| if name.is_empty() { id } else { name }.to_owned()),
        contacts: form.changed("contacts").map(addresses),
        report: form.changed("report").and_then(|it| serde_json::from_value(it.into()).ok()),
        ..CustomerValues::default()
    }
}

fn add_page(session: &Session, form: &Form) -> Response {
    let fields = html! {
        (form.field("id", "ID").hint("Permanent: lowercase letters, digits and hyphens.").input())
        (fields(form))
        h2 { "First domain (optional)" }
        (form.field("domain", "Domain").input())
        (form.field("route", "Route").hint(ROUTE_HINT).input())
    };
    let (trail, title) = (&[("/customers", "Customers")], "Add a customer");
    let buttons = html! { button { "Add customer" } };
    form.page(session, &FormLayout { trail, title, action: "/add-customer", buttons }, &fields)
}

/// Handles `GET /add-customer`: shows the empty form for a new customer.
pub(super) async fn show_add_form(session: Session) -> PageResult {
    require_permission(&session, &add_call(CustomerArgs::default()))?;
    Ok(add_page(&session, &Form::blank(ADD_FORM_FIELDS)))
}

/// Returns the new customer's first domain, if `form` specifies one, and marks any invalid domain
/// fields in the form.
async fn first_domain(session: &Session, form: &mut Form) -> Option<DomainArgs> {
    form.non_empty("domain").or(form.non_empty("route"))?;
    form.require_fields(&["domain", "route"]);
    let values = DomainValues {
        customer: Own::given(form.value("id").to_owned()),
        route: Own::given(form.non_empty("route")?),
        ..DomainValues::default()
    };
    let args = DomainArgs { name: form.non_empty("domain")?, values, ..DomainArgs::default() };
    let check = PageCall::CheckFirstDomain(Box::new(args.clone()));
    if let Err(mut error) = session.caller.ask::<()>(check).await {
        // Move an error about the domain's `name` to the field `domain`, because `name` in this
        // form is the customer's name.
        if let Some(why) = error.fields.remove("name") {
            error.fields.insert("domain".to_owned(), why);
        }
        form.refuse(&error);
    }
    Some(args)
}

/// Handles `POST /add-customer`. Adding the customer and adding its first domain are two calls, so
/// both are validated before the first is made.
pub(super) async fn add(session: Session, request: Request) -> PageResult {
    require_permission(&session, &add_call(CustomerArgs::default()))?;
    let mut form = Form::blank(ADD_FORM_FIELDS).with_submitted(&session.parse_form(request).await?);
    form.require_fields(&["id", "contacts"]);
    let id = form.value("id").to_owned();
    let values = changed_values(&form, &id);
    for (field, why) in field_errors(&session.fleet.state, Some(&id), &values) {
        form.add_error(&field, &why);
    }
    let domain = first_domain(&session, &mut form).await;
    if !form.is_valid() {
        return Ok(add_page(&session, &form));
    }
    let call = add_call(CustomerArgs { id: id.clone(), values, ..CustomerArgs::default() });
    let added: Changed = match session.try_call(call).await {
        Ok(added) => added,
        Err(error) => {
            form.refuse(&error);
            return Ok(add_page(&session, &form));
        }
    };
    let Some(domain) = domain else {
        return Ok(Flash::saved(&added, "The customer was added.").redirect(&customer_path(&id)));
    };
    // Show the warning of the second call: its check of the contacts is more exact, because the
    // domain is now known.
    Ok(match session.try_call::<Changed>(domains::add_call(domain)).await {
        Ok(added) => Flash::saved(&added, "The customer and its domain were added.")
            .redirect(&customer_path(&id)),
        Err(error) => {
            let fields = [("customer", "id"), ("name", "domain"), ("route", "route")];
            let typed = fields.map(|(there, here)| (there.to_owned(), form.value(here).to_owned()));
            domains::retry_first_domain(&session, &typed.into(), &error)
        }
    })
}

fn saved_form(customer: &CustomerRow) -> Form {
    let (contacts, report) = (customer.contacts.join("\n"), serialized_name(customer.report));
    Form::new([("name", customer.name.clone()), ("contacts", contacts), ("report", report)])
}

fn edit_page(session: &Session, customer: &CustomerRow, form: &Form) -> Response {
    let path = customer_path(&customer.id);
    let frame = FormLayout {
        trail: &[("/customers", "Customers"), (&path, &customer.id)],
        title: &format!("Edit {}", display_name(customer)),
        action: &format!("{path}/edit"),
        buttons: html! { button { "Save" } },
    };
    let fields = html! {
        (fields(form))
        p .hint { "A change of the contacts ends its login links." }
        (form.field("report", "Report by mail").select(&REPORTS))
        (form.hidden_saved_values())
    };
    form.page(session, &frame, &fields)
}

/// Handles `GET /customers/ID/edit`: shows the form with the customer's current values.
pub(super) async fn show_edit_form(session: Session, Path(id): Path<String>) -> PageResult {
    require_permission(&session, &set_call(CustomerArgs::default()))?;
    let customer = find_customer(&session, &id).await?;
    Ok(edit_page(&session, &customer, &saved_form(&customer)))
}

/// Handles `POST /customers/ID/edit`: saves the changes, or shows the form again with its errors.
pub(super) async fn save(session: Session, Path(id): Path<String>, request: Request) -> PageResult {
    require_permission(&session, &set_call(CustomerArgs::default()))?;
    let typed: SubmittedFields = session.parse_form(request).await?;
    let customer = find_customer(&session, &id).await?;
    let mut form = saved_form(&customer).with_submitted(&typed);
    if form.changed("contacts").is_some() {
        form.require_fields(&["contacts"]);
    }
    if form.is_valid() {
        let call = set_call(CustomerArgs {
            values: changed_values(&form, &id),
            id,
            ..CustomerArgs::default()
        });
        match session.caller.call::<Changed>(call, Some(customer.version)).await {
            Ok(changed) => {
                return Ok(Flash::saved(&changed, "The changes were saved.")
                    .redirect(&customer_path(&customer.id)));
            }
            Err(error) => form.refuse(&error),
        }
    }
    Ok(edit_page(&session, &customer, &form))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contacts_can_be_pasted_with_their_names() {
        let text =
            "Doe, Anna <anna@a.test>; b@a.test, \"c@a.test\" <c@a.test>\n o'hara@a.test oops";
        assert_eq!(
            addresses(text),
            ["anna@a.test", "b@a.test", "c@a.test", "o'hara@a.test", "oops"]
        );
    }
}
