//! Notices on the status page: their list, and the forms that post, update and resolve them.

use axum::Router;
use axum::extract::{Path, Query, Request};
use axum::response::Response;
use axum::routing::get;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::notices::NoticeCall;
use mxfleet_admin::protocol::{ApiError, Changed, serialized_name};
use mxfleet_state::notices::{Notice, NoticeKind, NoticeStatus};
use mxfleet_util::UnixTime;

use super::forms::{Form, FormLayout, SubmittedFields, datetime_local, require_permission};
use super::session::Session;
use super::{Console, ErrorPage, PageResult, hosts, page};
use crate::components::Flash;
use crate::components::{
    Level, Table, TableQuery, card, heading, paragraphs, post_form, properties, status,
    status_icon, time,
};
use crate::shared::Visit as _;

const ADD_FORM_FIELDS: &[&str] = &["kind", "title", "text", "component", "starts", "ends"];
const BREADCRUMBS: &[(&str, &str)] = &[("/notices", "Notices")];

pub(super) fn router() -> Router<Console> {
    Router::new()
        .route("/notices", get(list))
        .route("/add-notice", get(show_add_form).post(post))
        .route("/notices/{id}", get(show).post(update))
}

fn state(notice: &Notice, now: UnixTime) -> Markup {
    let state = notice.status(now);
    let level = match state {
        NoticeStatus::Resolved => Level::Good,
        NoticeStatus::Open if !notice.is_planned() => Level::Issue,
        NoticeStatus::Open | NoticeStatus::Planned => Level::Planned,
    };
    status(level, &serialized_name(state))
}

fn affected(notice: &Notice) -> Markup {
    let all = if notice.kind == NoticeKind::Information { "nothing" } else { "whole service" };
    html! { (notice.component.as_deref().unwrap_or(all)) }
}

fn end_time(notice: &Notice) -> Markup {
    notice.resolved_at.or(notice.ends_at).map(time).unwrap_or_default()
}

/// Handles `GET /notices`: lists the notices, unresolved ones first and then newest first.
async fn list(session: Session, Query(listing): Query<TableQuery>) -> PageResult {
    let (view, now) = (&session.fleet.state, session.fleet.now.time());
    let (needle, listing) = (listing.needle(), listing.with_default_sort("status"));
    let rows = view.notices().iter().filter(|row| {
        let mut texts = std::iter::once(&row.title).chain(&row.component);
        texts.any(|text| text.to_lowercase().contains(&needle))
    });
    let is_resolved = |row: &Notice| row.status(now) == NoticeStatus::Resolved;
    let if_empty = if needle.is_empty() { "There are no notices." } else { "No notice matches." };
    let table = Table::<&Notice>::new("Notices", if_empty)
        .column("Notice", |row| html! { a href={ "/notices/" (row.id) } { (row.title) } })
        .column("Status", |row| state(row, now))
        .sortable_by(|a, b| is_resolved(a).cmp(&is_resolved(b)))
        .column("Affects", |row| affected(row))
        .column("Start", |row| time(row.starts_at))
        .sortable_by(|a, b| a.starts_at.cmp(&b.starts_at))
        .column("End", |row| end_time(row));
    let may_post = session.caller.may_call(&open_call(&mut Form::blank(ADD_FORM_FIELDS)));
    let post = html! { @if may_post { a .button href="/add-notice" { "Post a notice" } } };
    let content = html! {
        (heading(&[], "Notices", &post))
        (listing.search_form("/notices", "Title or affected part", &html! {}))
        (table.render_page(rows.collect(), "/notices", &listing))
    };
    Ok(page(&session, "Notices", "/notices", &content))
}

fn open_call(form: &mut Form) -> Call {
    Call::Notice(NoticeCall::Open {
        title: form.value("title").to_owned(),
        text: form.value("text").to_owned(),
        component: form.non_empty("component"),
        starts_at: form.changed_time("starts"),
        ends_at: form.changed_time("ends"),
        information: form.value("kind") == "information",
    })
}

fn time_fields(form: &Form) -> Markup {
    let starts = form.field("starts", "Start (UTC)").hint("A later time makes it planned work.");
    let ends = form.field("ends", "End (UTC)").hint("Optional. It is resolved at that time.");
    html! { div .fields { (starts.input_of_type("datetime-local")) (ends.input_of_type("datetime-local")) } }
}

fn post_page(session: &Session, form: &Form) -> Response {
    let component = "A host, an MX name or a domain. Empty for the whole service.";
    let kinds =
        [("", "Issue or planned work"), ("information", "Information: status stays as it is")];
    let fields = html! {
        (form.field("kind", "Kind").select(&kinds))
        (form.field("title", "Title").input())
        (form.field("text", "Text").hint("Everybody can read it on the status page.").textarea())
        (form.field("component", "Affects").hint(component).input())
        (time_fields(form))
    };
    let (title, buttons) = ("Post a notice", html! { button { "Post notice" } });
    form.page(
        session,
        &FormLayout { trail: BREADCRUMBS, title, action: "/add-notice", buttons },
        &fields,
    )
}

/// Handles `GET /add-notice`: shows the empty form for a new notice.
async fn show_add_form(session: Session) -> PageResult {
    let mut form = Form::blank(ADD_FORM_FIELDS);
    require_permission(&session, &open_call(&mut form))?;
    Ok(post_page(&session, &form))
}

/// Handles `POST /add-notice`: posts the notice, or shows the form again with its errors.
async fn post(session: Session, request: Request) -> PageResult {
    let mut form = Form::blank(ADD_FORM_FIELDS).with_submitted(&session.parse_form(request).await?);
    form.require_fields(&["title", "text"]);
    let call = open_call(&mut form);
    require_permission(&session, &call)?;
    if form.is_valid() {
        match session.try_call::<Changed>(call).await {
            // For a new notice, `changed` holds the notice's ID rather than a number of rows.
            Ok(opened) => {
                let path = format!("/notices/{}", opened.changed);
                return Ok(Flash::saved(&opened, "The notice was posted.").redirect(&path));
            }
            Err(error) => form.refuse(&error),
        }
    }
    Ok(post_page(&session, &form))
}

fn find_notice(session: &Session, id: &str) -> Result<Notice, ErrorPage> {
    let view = &session.fleet.state;
    let row = view.notices().iter().find(|row| id.parse::<u64>() == Ok(row.id)).cloned();
    row.ok_or_else(|| session.failed_read(&ApiError::not_found("There is no such notice.")))
}

fn saved_form(notice: &Notice) -> Form {
    let ends = notice.ends_at.map(datetime_local).unwrap_or_default();
    Form::new([
        ("text", String::new()),
        ("starts", datetime_local(notice.starts_at)),
        ("ends", ends),
    ])
}

fn notice_page(session: &Session, notice: &Notice, form: &Form) -> Response {
    let now = session.fleet.now.time();
    let updates = notice.updates.iter().map(|update| (update.at, &update.text));
    let history = html! {
        ol .timeline {
            @for (at, text) in std::iter::once((notice.opened_at, &notice.text)).chain(updates) {
                li { (status_icon(Level::Planned)) p .aside { (time(at)) } (paragraphs(text)) }
            }
        }
    };
    let drained = session.fleet.state.host_of_notice(notice.id);
    let facts = [
        ("Affects", affected(notice)),
        ("Start", time(notice.starts_at)),
        ("End", end_time(notice)),
        ("Drain of", drained.map(|host| hosts::link(&host.name)).unwrap_or_default()),
    ];
    let may_update =
        session.caller.may_call(&Call::Notice(NoticeCall::Resolve { id: notice.id, text: None }));
    // Show a refused form even if the notice was resolved in the meantime, so that the operator's
    // text is not lost.
    let is_open = notice.status(now) != NoticeStatus::Resolved || !form.is_valid();
    let content = html! {
        (heading(BREADCRUMBS, &notice.title, &state(notice, now)))
        (form.alert())
        div .columns {
            div { (card("Details", &properties(&facts))) (card("History", &history)) }
            @if may_update && is_open {
                div {
                    (post_form(Some("card"), &format!("/notices/{}", notice.id), &html! {
                        h2 { "Update" }
                        (form.field("text", "Text").textarea())
                        (time_fields(form))
                        (form.hidden_saved_values())
                        div .actions {
                            button { "Add update" }
                            @if drained.is_none() { button .quiet name="resolve" value="yes" { "Resolve" } }
                        }
                    }))
                }
            }
        }
    };
    let mut response = page(session, &notice.title, "/notices", &content);
    *response.status_mut() = form.status();
    response
}

/// Handles `GET /notices/ID`: shows the notice with its history and the form for an update.
async fn show(session: Session, Path(id): Path<String>) -> PageResult {
    let notice = find_notice(&session, &id)?;
    Ok(notice_page(&session, &notice, &saved_form(&notice)))
}

/// Handles `POST /notices/ID`: adds an update to the notice, or resolves it.
async fn update(session: Session, Path(id): Path<String>, request: Request) -> PageResult {
    let typed: SubmittedFields = session.parse_form(request).await?;
    let notice = find_notice(&session, &id)?;
    let (id, mut form) = (notice.id, saved_form(&notice).with_submitted(&typed));
    let (call, what) = if typed.contains_key("resolve") {
        (NoticeCall::Resolve { id, text: form.non_empty("text") }, "The notice was resolved.")
    } else {
        form.require_fields(&["text"]);
        for name in ["starts", "ends"] {
            if form.changed(name) == Some("") {
                form.add_error(name, "This time can be changed, but not removed.");
            }
        }
        let (starts_at, ends_at) = (form.changed_time("starts"), form.changed_time("ends"));
        let text = form.value("text").to_owned();
        (NoticeCall::Update { id, text, starts_at, ends_at }, "The update was added.")
    };
    let call = Call::Notice(call);
    require_permission(&session, &call)?;
    if form.is_valid() {
        match session.try_call::<Changed>(call).await {
            Ok(changed) => {
                return Ok(Flash::saved(&changed, what).redirect(&format!("/notices/{id}")));
            }
            Err(error) => form.refuse(&error),
        }
    }
    Ok(notice_page(&session, &notice, &form))
}
