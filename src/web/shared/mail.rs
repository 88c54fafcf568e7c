//! The pages that search for mail, show what happened to a message, and deliver kept mail.

use std::collections::BTreeSet;

use axum::extract::{Path, Query, Request};
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use mxfleet_admin::Answer;
use mxfleet_admin::call::Call;
use mxfleet_admin::pages::PageCall;
use mxfleet_admin::permission::Permission;
use mxfleet_admin::protocol::{ApiError, ErrorKind};
use mxfleet_admin::queue::{FromHosts, QueueCall, Selection};
use mxfleet_admin::trace::{FleetTrace, TraceCall, is_queue_id};
use mxfleet_delivery::kept::KeptSummary;
use mxfleet_reports::trace::TraceRow;
use serde::Deserialize;

use super::{ErrorPage, PageResult, Visit, failures};
use crate::components::kept::{KeptForm, KeptListContext, deliver_again_button};
use crate::components::mail::{ALL_MAIL_TAB, FAILURES_TAB, MailForm, tabs};
use crate::components::quarantine::{QuarantineContext, QuarantineForm, quarantine_link};
use crate::components::{Level, alert, heading, history, percent_encode};

fn mail_path(visit: &impl Visit) -> String {
    format!("{}/mail", visit.base())
}

/// Returns whether the visitor may queue kept mail again, and release mail from the quarantine.
fn may_deliver(visit: &impl Visit) -> bool {
    visit.caller().identity().has(Permission::Support)
}

/// Keeps an error in what was typed, so that it is shown below the form. Any other error gets a
/// page of its own.
fn below_form<T>(visit: &impl Visit, found: Answer<T>) -> Result<Answer<T>, ErrorPage> {
    match found {
        Err(error) if error.kind != ErrorKind::Invalid => Err(visit.failed_read(&error)),
        found => Ok(found),
    }
}

fn tabbed_page(visit: &impl Visit, chosen: (&str, &str), content: &Markup) -> Response {
    let head = heading(&[], "Mail", &tabs(&mail_path(visit), chosen));
    visit.page(chosen.1, "/mail", &head, content)
}

/// Handles `GET /mail`: shows the search results, or the newest mail if the search is empty.
pub(super) async fn search<V: Visit>(visit: V, Query(form): Query<MailForm>) -> PageResult {
    let path = mail_path(&visit);
    if let Some(id) = form.queue_id() {
        return Ok(Redirect::to(&format!("{path}/{id}")).into_response());
    }
    let found = visit.try_call::<FleetTrace>(Call::Trace(form.to_trace_call())).await;
    let found = below_form(&visit, found)?;
    let results = match &found {
        Ok(found) => {
            let rejected = rejected_recipients(&visit, found).await?;
            form.results(&path, found, |row| detail_path(&path, &rejected, row))
        }
        Err(error) => alert(Level::Issue, &html! { (error.error) }),
    };
    let mut response = tabbed_page(&visit, ALL_MAIL_TAB, &html! { (form.render(&path)) (results) });
    if let Err(error) = found {
        *response.status_mut() = error.kind.status();
    }
    Ok(response)
}

/// Returns the recipients in `found` whose rejection the console can explain. Other rejections have
/// no page, since it would state that the recipient is accepted.
async fn rejected_recipients(
    visit: &impl Visit,
    found: &FleetTrace,
) -> Result<BTreeSet<String>, ErrorPage> {
    if visit.is_customer() {
        return Ok(BTreeSet::new());
    }
    let rejections = found.rows.iter().filter(|found| found.row.id.is_none());
    let call = PageCall::Rejected(rejections.filter_map(|found| found.row.to.clone()).collect());
    visit.caller().ask(call).await.map_err(|error| visit.failed_read(&error))
}

/// Returns the path that a search result links to: the message's page, or the page that explains
/// why the recipient is rejected.
fn detail_path(mail: &str, rejected: &BTreeSet<String>, row: &TraceRow) -> Option<String> {
    if let Some(id) = &row.id {
        return Some(format!("{mail}/{id}"));
    }
    let to = row.to.as_ref().filter(|to| rejected.contains(*to))?;
    Some(format!("/recipients?address={}", percent_encode(to)))
}

/// Handles `GET /mail/failures`: lists the mail that has failed and is kept. A customer also sees
/// the failures that are no longer kept.
pub(super) async fn list_kept<V: Visit>(visit: V, Query(form): Query<KeptForm>) -> PageResult {
    let find = async {
        let call = visit.queue_call(QueueCall::Kept(form.selection()?.conditions));
        visit.try_call::<FromHosts<KeptSummary>>(call).await
    };
    let found = below_form(&visit, find.await)?;
    let (mail, settings) = (&mail_path(&visit), visit.settings());
    let kept =
        form.render(&KeptListContext { mail, may_deliver: may_deliver(&visit), settings }, &found);
    if !visit.is_customer() {
        return Ok(tabbed_page(&visit, FAILURES_TAB, &kept));
    }
    let all = visit.caller().ask(PageCall::Failures).await;
    let all = all.map_err(|error| visit.failed_read(&error))?;
    let has_kept = found.is_ok_and(|kept| kept.result.messages > 0);
    Ok(tabbed_page(&visit, FAILURES_TAB, &html! { (kept) (failures::render(&all, !has_kept)) }))
}

/// Handles `POST /mail/failures`: queues the selected kept mail again.
pub(super) async fn requeue<V: Visit>(visit: V, request: Request) -> PageResult {
    let form: KeptForm = visit.parse_form(request).await?;
    let retry =
        async { visit.try_call(visit.queue_call(QueueCall::Retry(form.selection()?))).await };
    let done = retry.await.map_err(|error| visit.failed_change(&error))?;
    Ok(Redirect::to(&form.result_url(&mail_path(&visit), &done)).into_response())
}

/// Handles `GET /quarantine`: lists the mail that was rejected after its text.
pub(super) async fn list_quarantine<V: Visit>(
    visit: V,
    Query(form): Query<QuarantineForm>,
) -> PageResult {
    let found = visit.try_call(visit.queue_call(QueueCall::Kept(form.search()))).await;
    let place = QuarantineContext {
        base: visit.base(),
        may_release: may_deliver(&visit),
        is_operator: !visit.is_customer(),
        settings: visit.settings(),
    };
    let content = form.render(&place, &below_form(&visit, found)?);
    Ok(visit.page("Quarantine", "/quarantine", &heading(&[], "Quarantine", &html! {}), &content))
}

/// Handles `POST /quarantine`: releases one message.
pub(super) async fn release<V: Visit>(visit: V, request: Request) -> PageResult {
    let form: QuarantineForm = visit.parse_form(request).await?;
    let done = visit.try_call(visit.queue_call(QueueCall::Retry(form.selection()))).await;
    let done = done.map_err(|error| visit.failed_change(&error))?;
    Ok(Redirect::to(&form.result_url(visit.base(), &done)).into_response())
}

#[derive(Deserialize)]
pub(super) struct MessagePath {
    id: String,
}

/// Handles `GET /mail/ID`: shows the history of one message.
pub(super) async fn message<V: Visit>(
    visit: V,
    Path(MessagePath { id }): Path<MessagePath>,
) -> PageResult {
    if !is_queue_id(&id) {
        let error = ApiError::not_found(format!("{} is not a queue ID", id.escape_debug()));
        return Err(visit.missing_message(&error));
    }
    let call = Call::Trace(TraceCall { id: Some(id.clone()), ..TraceCall::default() });
    let found: FleetTrace =
        visit.try_call(call).await.map_err(|error| visit.failed_read(&error))?;
    let history =
        history(&found).ok_or_else(|| visit.missing_message(&found.no_history_error(&id)))?;

    let waits = found.histories.iter().flat_map(|host| &host.row.next);
    let (waits, holds): (Vec<_>, Vec<_>) = waits.partition(|next| !next.is_held);
    let one = || Selection { ids: vec![id.clone()], ..Selection::default() };
    let may = |call| visit.caller().may_call(&visit.queue_call(call));
    let mail = mail_path(&visit);
    let button = |action: &str, label: &str| {
        html! { form action={ (mail) "/" (id) "/" (action) } method="post" { button .quiet { (label) } } }
    };
    let buttons = html! {
        @if !waits.is_empty() && may(QueueCall::Retry(one())) {
            (button("retry", "Deliver now"))
            (button("hold", "Hold"))
        }
        @if may_deliver(&visit) { (deliver_again_button(&mail, &found)) }
        (quarantine_link(visit.base(), &found))
        @if !holds.is_empty() && may(QueueCall::Release(one())) { (button("release", "Release")) }
    };
    let title = format!("Message {id}");
    Ok(visit.page(&title, "/mail", &heading(&[(&mail, "Mail")], &title, &buttons), &history))
}
