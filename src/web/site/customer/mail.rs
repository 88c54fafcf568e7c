//! The pages on which customers search for their own mail. The query names the customer, and each
//! host returns only recipients in that customer's domains.

use axum::extract::{Path, Request};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use mxfleet_admin::audit::Event;
use mxfleet_admin::permission::Permission;
use mxfleet_admin::protocol::ErrorKind;
use mxfleet_admin::trace::{self, FleetTrace, TraceCall};

use super::super::page;
use super::visit::{CustomerRequest, ErrorPage, PageResult};
use super::{failures, queued};
use crate::components::kept::{KeptForm, KeptListContext, deliver_again_button};
use crate::components::mail::{ALL_MAIL_TAB, FAILURES_TAB, MailForm, tabs};
use crate::components::quarantine::{QuarantineContext, QuarantineForm, quarantine_link};
use crate::components::{heading, history};

/// Handles `GET /customer/SECRET/mail`: searches the trace for the customer's mail.
pub(super) async fn search(visit: CustomerRequest) -> PageResult {
    let (form, path) = (visit.query::<MailForm>(), visit.login.mail_path());
    if let Some(id) = form.queue_id() {
        return Ok(Redirect::to(&format!("{path}/{id}")).into_response());
    }
    let found = search_trace(&visit, &form.to_trace_call()).await?;
    let results = form.results(&path, &found, |row| Some(format!("{path}/{}", row.id.as_ref()?)));
    Ok(tabbed_page(&visit, ALL_MAIL_TAB, &html! { (form.render(&path)) (results) }))
}

/// Handles `GET /customer/SECRET/mail/failures`: lists the customer's mail that failed without a
/// bounce.
pub(super) async fn list_failures(visit: CustomerRequest) -> PageResult {
    let _turn = visit.page_turn().await?;
    let CustomerRequest { shared, login, .. } = &visit;
    let (form, actor) = (visit.query::<KeptForm>(), visit.actor());
    let kept = async {
        visit
            .fleet_queues(&actor)
            .kept_summary(form.selection(Some(login.owner()))?.conditions)
            .await
    };
    let (kept, replies) = tokio::join!(kept, queued::query_summaries(shared, login, false));
    let what = format!("trace --status failed (mail of customer {})", login.customer.id);
    shared.audit.record(&actor, Event::Search { what });
    let may_deliver = login.may_change(Permission::Support);
    let place = KeptListContext { mail: &login.mail_path(), may_deliver, state: &login.tables };
    let has_kept = kept.as_ref().is_ok_and(|kept| kept.result.messages > 0);
    let content = html! { (form.render(&place, &kept)) (failures::render(&replies, !has_kept)) };
    Ok(tabbed_page(&visit, FAILURES_TAB, &content))
}

/// Handles `POST /customer/SECRET/mail/failures`: queues the selected kept mail again.
pub(super) async fn requeue(visit: CustomerRequest, request: Request) -> PageResult {
    visit.require_active()?;
    let (form, actor): (KeptForm, _) = (visit.parse_form(request).await?, visit.actor());
    let _turn = visit.change_turn().await?;
    let retry = async {
        visit.fleet_queues(&actor).retry(form.selection(Some(visit.login.owner()))?).await
    };
    let done = retry.await.map_err(|error| {
        visit.error_page(error.kind.status(), &format!("Nothing was delivered: {error}."))
    })?;
    Ok(Redirect::to(&form.result_url(&visit.login.mail_path(), &done)).into_response())
}

/// Handles `GET /customer/SECRET/quarantine`: lists the customer's mail that was rejected after its
/// text.
pub(super) async fn list_quarantine(visit: CustomerRequest) -> PageResult {
    let _turn = visit.page_turn().await?;
    let (form, actor, login) = (visit.query::<QuarantineForm>(), visit.actor(), &visit.login);
    let found = visit.fleet_queues(&actor).kept_summary(form.search(Some(login.owner()))).await;
    let what = format!("queue list --quarantined (mail of customer {})", login.customer.id);
    visit.shared.audit.record(&actor, Event::Search { what });
    let (base, may_release) = (&login.path(), login.may_change(Permission::Support));
    let place = QuarantineContext { base, may_release, is_operator: false, state: &login.tables };
    Ok(visit.page("Quarantine", "/quarantine", &form.render(&place, &found)))
}

/// Handles `POST /customer/SECRET/quarantine`: releases one message.
pub(super) async fn release(visit: CustomerRequest, request: Request) -> PageResult {
    visit.require_active()?;
    let (form, actor): (QuarantineForm, _) = (visit.parse_form(request).await?, visit.actor());
    let _turn = visit.change_turn().await?;
    let done = visit.fleet_queues(&actor).retry(form.selection(Some(visit.login.owner()))).await;
    let done = done.map_err(|error| {
        visit.error_page(error.kind.status(), &format!("Nothing was released: {error}."))
    })?;
    Ok(Redirect::to(&form.result_url(&visit.login.path(), &done)).into_response())
}

fn tabbed_page(visit: &CustomerRequest, chosen: (&str, &str), content: &Markup) -> Response {
    let head = heading(&[], "Mail", &tabs(&visit.login.mail_path(), chosen));
    page(StatusCode::OK, visit.render_page(chosen.1, "/mail", &head, content))
}

/// Handles `GET /customer/SECRET/mail/ID`: shows the history of one message.
pub(super) async fn message(
    visit: CustomerRequest,
    Path((_, id)): Path<(String, String)>,
) -> PageResult {
    let found = search_trace(&visit, &TraceCall { id: Some(id), ..TraceCall::default() }).await?;
    let Some(history) = history(&found) else {
        let problems = found.problems.join("; ");
        let (status, text) = match (problems.is_empty(), found.retry_may_find_more()) {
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
        return Err(visit.error_page(status, &text));
    };
    let (path, may_deliver) =
        (visit.login.mail_path(), visit.login.may_change(Permission::Support));
    let button = html! {
        @if may_deliver { (deliver_again_button(&path, &found)) }
        (quarantine_link(&visit.login.path(), &found))
    };
    let head = heading(&[(&path, "Mail")], "Message", &button);
    Ok(page(StatusCode::OK, visit.render_page("Message", "/mail", &head, &history)))
}

async fn search_trace(visit: &CustomerRequest, call: &TraceCall) -> Result<FleetTrace, ErrorPage> {
    let CustomerRequest { shared, login, .. } = visit;
    let _turn = visit.page_turn().await?;
    let found = trace::search(&shared.traces, call, Some(login.owner())).await;
    let actor = visit.actor();
    found.inspect(|found| shared.audit.record_trace_search(&actor, call, found)).map_err(|error| {
        tracing::debug!(%error, "a customer's search failed");
        match error.kind {
            ErrorKind::Invalid => visit.error_page(StatusCode::NOT_FOUND, "Message not found."),
            _ => visit.busy_page(),
        }
    })
}
