//! Customers search for their own mail. The query names the customer, and each host shows only
//! recipients in its domains.

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};

use super::super::{Shared, page, refusal};
use super::{Login, around, busy, login, no_link, turn};
use crate::interface::admin::protocol::ErrorKind;
use crate::interface::admin::trace::{self, FleetTrace, TraceCall};
use crate::interface::web::history;
use crate::interface::web::mail::MailForm;
use crate::service::customers::portal::holder;

/// The search form on the customer page.
pub(super) fn section(login: &Login) -> Markup {
    html! {
        section aria-labelledby="mail" {
            h2 #mail { "Find a message" }
            p { "You can see what happened to each message, and how your server replied." }
            (MailForm::default().render(&format!("{}/mail", login.path())))
        }
    }
}

/// `GET /customer/SECRET/mail`
pub(super) async fn search(
    State(shared): State<Shared>,
    Path(secret): Path<String>,
    form: Result<Query<MailForm>, QueryRejection>,
) -> Response {
    let Some(login) = login(&shared, &secret) else { return no_link(&shared) };
    let Ok(Query(form)) = form else {
        return refusal(&shared, StatusCode::BAD_REQUEST, "Please fill in the form again.");
    };
    let path = login.path();
    if let Some(id) = form.queue_id() {
        return Redirect::to(&format!("{path}/mail/{id}")).into_response();
    }
    let found = match ask(&shared, &login, &form.call()).await {
        Ok(found) => found,
        Err(response) => return response,
    };
    let content = html! {
        h1 { "Your mail" }
        p { a href=(path) { "Back to your page" } }
        (form.render(&format!("{path}/mail")))
        (form.results(&format!("{path}/mail"), &found, |row| {
            Some(format!("{path}/mail/{}", row.id.as_ref()?))
        }))
    };
    page(StatusCode::OK, around(&shared, "Your mail", &content))
}

/// `GET /customer/SECRET/mail/ID`
pub(super) async fn message(
    State(shared): State<Shared>,
    Path((secret, id)): Path<(String, String)>,
) -> Response {
    let Some(login) = login(&shared, &secret) else { return no_link(&shared) };
    let call = TraceCall { id: Some(id), ..TraceCall::default() };
    let found = match ask(&shared, &login, &call).await {
        Ok(found) => found,
        Err(response) => return response,
    };
    let Some(history) = history(&found) else {
        let problems = found.problems.join("; ");
        let (status, text) = match (problems.is_empty(), found.may_change()) {
            (true, _) => (StatusCode::NOT_FOUND, "Message not found.".to_owned()),
            (false, true) => (
                StatusCode::SERVICE_UNAVAILABLE,
                format!("Message not found, but {problems}. Please try again later."),
            ),
            (false, false) => (
                StatusCode::NOT_FOUND,
                format!("Message not found, but it may have existed: {problems}."),
            ),
        };
        return refusal(&shared, status, &text);
    };
    let content = html! {
        h1 { "Message" }
        p { a href={ (login.path()) "/mail" } { "Find another message" } }
        (history)
    };
    page(StatusCode::OK, around(&shared, "Message", &content))
}

async fn ask(shared: &Shared, login: &Login, call: &TraceCall) -> Result<FleetTrace, Response> {
    let Some(_one) = shared.work.open(&login.secret) else { return Err(busy(shared)) };
    let Some(_turn) = turn(&shared.work.pages).await else { return Err(busy(shared)) };
    let found = trace::search(&shared.traces, call, Some(&login.customer.id)).await;
    let actor = holder(&shared.cluster.view(), &login.secret, &login.customer);
    found.inspect(|found| shared.audit.traced(&actor, call, found)).map_err(|error| {
        tracing::debug!(%error, "a customer's search failed");
        match error.kind {
            ErrorKind::Invalid => refusal(shared, StatusCode::NOT_FOUND, "Message not found."),
            _ => busy(shared),
        }
    })
}
