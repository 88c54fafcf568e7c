//! The pages that search for mail, and show what happened to a message.

use std::collections::BTreeSet;

use axum::extract::{Path, Query};
use axum::response::{IntoResponse as _, Redirect};
use maud::html;
use mxfleet_admin::call::Call;
use mxfleet_admin::pages::PageCall;
use mxfleet_admin::protocol::{ApiError, ErrorKind};
use mxfleet_admin::queue::{QueueCall, Selection};
use mxfleet_admin::trace::{FleetTrace, TraceCall, is_queue_id};
use mxfleet_reports::trace::TraceRow;
use serde::Deserialize;

use super::kept::deliver_again_button;
use super::quarantine::quarantine_link;
use super::{ErrorPage, PageResult, Visit};
use crate::components::mail::{ALL_MAIL_TAB, MailForm};
use crate::components::{Level, alert, heading, history, percent_encode, post_button};

fn mail_path(visit: &impl Visit) -> String {
    format!("{}/mail", visit.base())
}

/// Handles `GET /mail`: shows the search results, or the newest mail if the search is empty.
pub(super) async fn search<V: Visit>(visit: V, Query(form): Query<MailForm>) -> PageResult {
    let path = mail_path(&visit);
    if let Some(id) = form.queue_id() {
        return Ok(Redirect::to(&format!("{path}/{id}")).into_response());
    }
    let found = visit.try_call::<FleetTrace>(Call::Trace(form.to_trace_call())).await;
    let results = match &found {
        Err(error) if error.kind != ErrorKind::Invalid => return Err(visit.failed_read(error)),
        Ok(found) => {
            let rejected = rejected_recipients(&visit, found).await?;
            form.results(&path, found, |row| detail_path(&path, &rejected, row))
        }
        Err(error) => alert(Level::Issue, &html! { (error.error) }),
    };
    let mut response = visit.mail_page(ALL_MAIL_TAB, &html! { (form.render(&path)) (results) });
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
        let error = ApiError::not_found(format!("“{}” is not a queue ID", id.escape_debug()));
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
        post_button(&format!("{mail}/{id}/{action}"), &[], &html! { button .quiet { (label) } })
    };
    let buttons = html! {
        @if !waits.is_empty() && may(QueueCall::Retry(one())) {
            (button("retry", "Deliver now"))
            (button("hold", "Hold"))
        }
        @if visit.may_deliver() { (deliver_again_button(visit.base(), &id, &found)) }
        (quarantine_link(&visit, &found))
        @if !holds.is_empty() && may(QueueCall::Release(one())) { (button("release", "Release")) }
    };
    let title = format!("Message {id}");
    Ok(visit.page(&title, "/mail", &heading(&[(&mail, "Mail")], &title, &buttons), &history))
}
