//! The console pages that search for mail and show what happened to a message.

use axum::Router;
use axum::extract::{Path, Query, Request};
use axum::response::{IntoResponse as _, Redirect};
use axum::routing::{get, post};
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::explain;
use mxfleet_admin::protocol::ApiError;
use mxfleet_admin::queue::{FromHosts, QueueCall, QueueChanged, QueuesCall, Selection};
use mxfleet_admin::trace::{FleetTrace, TraceCall, is_queue_id};
use mxfleet_reports::trace::TraceRow;

use super::session::Session;
use super::{Console, ErrorPage, PageResult, page};
use crate::components::kept::{KeptForm, KeptListContext, deliver_again_button};
use crate::components::mail::{ALL_MAIL_TAB, FAILURES_TAB, MailForm, tabs};
use crate::components::quarantine::{QuarantineContext, QuarantineForm, quarantine_link};
use crate::components::{Level, alert, heading, history, percent_encode};

pub(super) fn router() -> Router<Console> {
    Router::new()
        .route("/mail", get(search))
        .route("/mail/failures", get(list_kept).post(requeue))
        .route("/quarantine", get(list_quarantine).post(release))
        .route("/mail/{id}", get(message))
        .route("/mail/{id}/{action}", post(change_message).get(redirect_to_message))
}

/// Handles `GET /mail`: shows the search results, or the newest mail if the search is empty.
async fn search(session: Session, Query(form): Query<MailForm>) -> PageResult {
    if let Some(id) = form.queue_id() {
        return Ok(Redirect::to(&format!("/mail/{id}")).into_response());
    }
    let found = session.try_call::<FleetTrace>(Call::Trace(form.to_trace_call())).await;
    let content = html! {
        (heading(&[], "Mail", &tabs("/mail", ALL_MAIL_TAB)))
        (form.render("/mail"))
        @match &found {
            Ok(found) => (form.results("/mail", found, |row| detail_path(&session, row))),
            Err(error) => (alert(Level::Issue, &html! { (error.error) })),
        }
    };
    let mut response = page(&session, "Mail", "/mail", &content);
    if let Err(error) = found {
        *response.status_mut() = error.kind.status();
    }
    Ok(response)
}

/// Handles `GET /mail/failures`: lists the mail that has failed and is kept.
async fn list_kept(session: Session, Query(form): Query<KeptForm>) -> PageResult {
    let find = async {
        session.try_call(on_all_hosts(QueueCall::Kept(form.selection(None)?.conditions))).await
    };
    let (found, state) = (find.await, session.admin.cluster.view());
    let may_deliver = session.may_call(&on_all_hosts(QueueCall::Retry(Selection::default())));
    let content = html! {
        (heading(&[], "Mail", &tabs("/mail", FAILURES_TAB)))
        (form.render(&KeptListContext { mail: "/mail", may_deliver, state: &state }, &found))
    };
    Ok(page(&session, FAILURES_TAB.1, "/mail", &content))
}

/// Handles `POST /mail/failures`: queues the selected kept mail again.
async fn requeue(session: Session, request: Request) -> PageResult {
    let form: KeptForm = session.parse_form(request).await?;
    let selection = form.selection(None).map_err(|error| ErrorPage::new(&session, &error))?;
    let done = session.call(on_all_hosts(QueueCall::Retry(selection))).await?;
    Ok(Redirect::to(&form.result_url("/mail", &done)).into_response())
}

/// Handles `GET /quarantine`: lists the mail that was rejected after its text.
async fn list_quarantine(session: Session, Query(form): Query<QuarantineForm>) -> PageResult {
    let found = session.try_call(on_all_hosts(QueueCall::Kept(form.search(None)))).await;
    let may_release = session.may_call(&on_all_hosts(QueueCall::Retry(Selection::default())));
    let state = &session.admin.cluster.view();
    let place = QuarantineContext { base: "", may_release, is_operator: true, state };
    let content = html! { (heading(&[], "Quarantine", &html! {})) (form.render(&place, &found)) };
    Ok(page(&session, "Quarantine", "/quarantine", &content))
}

/// Handles `POST /quarantine`: releases one message.
async fn release(session: Session, request: Request) -> PageResult {
    let form: QuarantineForm = session.parse_form(request).await?;
    let done = session.call(on_all_hosts(QueueCall::Retry(form.selection(None)))).await?;
    Ok(Redirect::to(&form.result_url("", &done)).into_response())
}

pub(super) fn on_all_hosts(call: QueueCall) -> Call {
    Call::Queues(QueuesCall { host: None, call })
}

/// Returns the path that a search result links to: the message's page, or the page that explains
/// why the recipient is rejected. Other rejections have no page, since it would state that the
/// recipient is accepted.
fn detail_path(session: &Session, row: &TraceRow) -> Option<String> {
    if let Some(id) = &row.id {
        return Some(format!("/mail/{id}"));
    }
    let to = row.to.as_ref().filter(|to| explain::is_rejected(&session.admin, to))?;
    Some(format!("/recipients?address={}", percent_encode(to)))
}

/// Handles `GET /mail/ID`: shows the history of one message.
async fn message(session: Session, Path(id): Path<String>) -> PageResult {
    if !is_queue_id(&id) {
        let error = ApiError::not_found(format!("{} is not a queue ID", id.escape_debug()));
        return Err(ErrorPage::new(&session, &error));
    }
    let call = TraceCall { id: Some(id.clone()), ..TraceCall::default() };
    let found: FleetTrace = session.call(Call::Trace(call)).await?;
    let Some(history) = history(&found) else {
        return Err(ErrorPage::new(&session, &found.no_history_error(&id)));
    };
    let waits = found.histories.iter().flat_map(|host| &host.row.next);
    let (waits, holds): (Vec<_>, Vec<_>) = waits.partition(|next| !next.is_held);
    let one = || Selection { ids: vec![id.clone()], ..Selection::default() };
    let may = |call| session.may_call(&on_all_hosts(call));
    let buttons = html! {
        @if !waits.is_empty() && may(QueueCall::Retry(one())) {
            (action_button(&id, "retry", "Deliver now"))
            (action_button(&id, "hold", "Hold"))
        }
        @if may(QueueCall::Retry(one())) { (deliver_again_button("/mail", &found)) }
        (quarantine_link("", &found))
        @if !holds.is_empty() && may(QueueCall::Release(one())) {
            (action_button(&id, "release", "Release"))
        }
    };
    let title = format!("Message {id}");
    let content = html! { (heading(&[("/mail", "Mail")], &title, &buttons)) (history) };
    Ok(page(&session, &title, "/mail", &content))
}

fn action_button(id: &str, action: &str, label: &str) -> Markup {
    html! {
        form action={ "/mail/" (id) "/" (action) } method="post" { button .quiet { (label) } }
    }
}

/// Handles `POST /mail/ID/ACTION`: retries, holds or releases the message.
async fn change_message(
    session: Session,
    Path((id, action)): Path<(String, String)>,
) -> PageResult {
    let selection = Selection { ids: vec![id.clone()], ..Selection::default() };
    let call = match action.as_str() {
        "retry" => QueueCall::Retry(selection),
        "hold" => QueueCall::Hold(selection),
        "release" => QueueCall::Release(selection),
        _ => {
            return Err(ErrorPage::new(&session, &ApiError::not_found("There is no such action.")));
        }
    };
    session.call::<FromHosts<QueueChanged>>(on_all_hosts(call)).await?;
    Ok(redirect_to_message(Path((id, action))).await.into_response())
}

/// Redirects a GET of the form's URL to the message's page, because a restarted browser repeats a
/// submitted form as a GET.
async fn redirect_to_message(Path((id, _)): Path<(String, String)>) -> Redirect {
    Redirect::to(&format!("/mail/{}", percent_encode(&id)))
}
