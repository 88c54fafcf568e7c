//! Customers search for their own mail. The query names the customer, and each host shows only
//! recipients in its domains.

use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use mxfleet_admin::audit::Event;
use mxfleet_admin::protocol::ErrorKind;
use mxfleet_admin::trace::{self, FleetTrace, TraceCall};
use mxfleet_service::customers::portal::holder;

use super::super::page;
use super::visit::{Shown, Stop, Visit};
use super::{failures, queued};
use crate::components::mail::MailForm;
use crate::components::{heading, history};

/// The views of the mail: the path after that of the link, and the label.
const SEARCH: (&str, &str) = ("/mail", "All mail");
const FAILURES: (&str, &str) = ("/mail/failures", "Failed without a bounce");

/// `GET /customer/SECRET/mail`
pub(super) async fn search(visit: Visit) -> Shown {
    let (form, path) = (visit.query::<MailForm>(), format!("{}/mail", visit.login.path()));
    if let Some(id) = form.queue_id() {
        return Ok(Redirect::to(&format!("{path}/{id}")).into_response());
    }
    let found = ask(&visit, &form.call()).await?;
    let results = form.results(&path, &found, |row| Some(format!("{path}/{}", row.id.as_ref()?)));
    Ok(view(&visit, SEARCH, &html! { (form.render(&path)) (results) }))
}

/// `GET /customer/SECRET/mail/failures`
pub(super) async fn failed(visit: Visit) -> Shown {
    let _turn = visit.page_turn().await?;
    let Visit { shared, login, .. } = &visit;
    let replies = queued::ask(shared, login, false).await;
    let actor = holder(&shared.cluster.view(), &login.secret, &login.customer);
    let what = format!("trace --status failed (mail of customer {})", login.customer.id);
    shared.audit.record(&actor, Event::Search { what });
    Ok(view(&visit, FAILURES, &failures::render(&replies)))
}

fn view(visit: &Visit, chosen: (&str, &str), content: &Markup) -> Response {
    let tabs = html! {
        nav .tabs aria-label="Mail" {
            @for (path, label) in [SEARCH, FAILURES] {
                a href={ (visit.login.path()) (path) }
                    aria-current=[(path == chosen.0).then_some("true")] { (label) }
            }
        }
    };
    page(StatusCode::OK, visit.around(chosen.1, SEARCH.0, &heading(&[], "Mail", &tabs), content))
}

/// `GET /customer/SECRET/mail/ID`
pub(super) async fn message(visit: Visit, Path((_, id)): Path<(String, String)>) -> Shown {
    let found = ask(&visit, &TraceCall { id: Some(id), ..TraceCall::default() }).await?;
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
        return Err(visit.stop(status, &text));
    };
    let head = heading(&[(&format!("{}/mail", visit.login.path()), "Mail")], "Message", &html! {});
    Ok(page(StatusCode::OK, visit.around("Message", SEARCH.0, &head, &history)))
}

async fn ask(visit: &Visit, call: &TraceCall) -> Result<FleetTrace, Stop> {
    let Visit { shared, login, .. } = visit;
    let _turn = visit.page_turn().await?;
    let found = trace::search(&shared.traces, call, Some(login.owner())).await;
    let actor = holder(&shared.cluster.view(), &login.secret, &login.customer);
    found.inspect(|found| shared.audit.traced(&actor, call, found)).map_err(|error| {
        tracing::debug!(%error, "a customer's search failed");
        match error.kind {
            ErrorKind::Invalid => visit.stop(StatusCode::NOT_FOUND, "Message not found."),
            _ => visit.busy(),
        }
    })
}
