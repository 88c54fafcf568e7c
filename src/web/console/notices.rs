//! Notices on the status page: their list, and the forms that post, update and resolve them.

use axum::Router;
use axum::extract::{Path, Query, Request};
use axum::response::Response;
use axum::routing::get;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::notices::NoticeCall;
use mxfleet_admin::protocol::{ApiError, Changed, word};
use mxfleet_cluster::{Notice, NoticeKind, NoticeStatus, UnixTime};

use super::done::{self, Done};
use super::forms::{Form, Frame, Typed, minute, require};
use super::session::Session;
use super::{Console, Failure, Shown, page};
use crate::components::{
    Level, Listing, Table, card, heading, mark, paragraphs, properties, status, time,
};

const NEW: &[&str] = &["kind", "title", "text", "component", "starts", "ends"];
const TRAIL: &[(&str, &str)] = &[("/notices", "Notices")];

pub(super) fn router() -> Router<Console> {
    Router::new()
        .route("/notices", get(list))
        .route("/add-notice", get(blank).post(post))
        .route("/notices/{id}", get(show).post(update))
}

fn state(notice: &Notice, now: UnixTime) -> Markup {
    let state = notice.status(now);
    let level = match state {
        NoticeStatus::Resolved => Level::Good,
        NoticeStatus::Open if !notice.is_planned() => Level::Issue,
        NoticeStatus::Open | NoticeStatus::Planned => Level::Planned,
    };
    status(level, &word(state))
}

fn affected(notice: &Notice) -> Markup {
    let all = if notice.kind == NoticeKind::Information {
        "nothing: information"
    } else {
        "whole service"
    };
    html! { (notice.component.as_deref().unwrap_or(all)) }
}

fn end(notice: &Notice) -> Markup {
    notice.resolved_at.or(notice.ends_at).map(time).unwrap_or_default()
}

/// Handles `GET /notices`: lists the notices, unresolved ones first and then newest first.
async fn list(session: Session, Query(listing): Query<Listing>) -> Shown {
    let (view, now) = (session.admin.cluster.view(), session.admin.now().time());
    let (needle, listing) = (listing.needle(), listing.or_sorted("status"));
    let rows = view.notices().iter().filter(|row| {
        let mut texts = std::iter::once(&row.title).chain(&row.component);
        texts.any(|text| text.to_lowercase().contains(&needle))
    });
    let is_resolved = |row: &Notice| row.status(now) == NoticeStatus::Resolved;
    let if_empty = if needle.is_empty() { "There are no notices." } else { "No notice matches." };
    let table = Table::<&Notice>::new("Notices", if_empty)
        .column("Notice", |row| html! { a href={ "/notices/" (row.id) } { (row.title) } })
        .column("Status", |row| state(row, now))
        .sorted(|a, b| is_resolved(a).cmp(&is_resolved(b)))
        .column("Affects", |row| affected(row))
        .column("Start", |row| time(row.starts_at))
        .sorted(|a, b| a.starts_at.cmp(&b.starts_at))
        .column("End", |row| end(row));
    let may_post = session.may(&open_call(&mut Form::blank(NEW)));
    let post = html! { @if may_post { a .button href="/add-notice" { "Post a notice" } } };
    let content = html! {
        (heading(&[], "Notices", &post))
        (listing.search("/notices", "Title or affected part", &html! {}))
        (table.page(rows.collect(), "/notices", &listing))
    };
    Ok(page(&session, "Notices", "/notices", &content))
}

fn open_call(form: &mut Form) -> Call {
    Call::Notice(NoticeCall::Open {
        title: form.value("title").to_owned(),
        text: form.value("text").to_owned(),
        component: form.given("component"),
        starts_at: form.time("starts"),
        ends_at: form.time("ends"),
        information: form.value("kind") == "information",
    })
}

fn times(form: &Form) -> Markup {
    let starts = form.field("starts", "Start (UTC)").hint("A later time makes it planned work.");
    let ends = form.field("ends", "End (UTC)").hint("Optional. It is resolved at that time.");
    html! { div .fields { (starts.input_of("datetime-local")) (ends.input_of("datetime-local")) } }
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
        (times(form))
    };
    let (title, buttons) = ("Post a notice", html! { button { "Post notice" } });
    form.page(session, &Frame { trail: TRAIL, title, action: "/add-notice", buttons }, &fields)
}

/// Handles `GET /add-notice`: shows the empty form for a new notice.
async fn blank(session: Session) -> Shown {
    let mut form = Form::blank(NEW);
    require(&session, &open_call(&mut form))?;
    Ok(post_page(&session, &form))
}

/// Handles `POST /add-notice`: posts the notice, or shows the form again with its errors.
async fn post(session: Session, request: Request) -> Shown {
    let mut form = Form::blank(NEW).filled(&session.fields(request).await?);
    form.demand(&["title", "text"]);
    let call = open_call(&mut form);
    require(&session, &call)?;
    if form.is_valid() {
        match session.try_call::<Changed>(call).await {
            // For a new notice, `changed` holds the notice's ID rather than a number of rows.
            Ok(opened) => {
                let path = format!("/notices/{}", opened.changed);
                return Ok(done::redirect(&path, "The notice was posted.", &opened));
            }
            Err(error) => form.refuse(&error),
        }
    }
    Ok(post_page(&session, &form))
}

fn named(session: &Session, id: &str) -> Result<Notice, Failure> {
    let view = session.admin.cluster.view();
    let row = view.notices().iter().find(|row| id.parse::<u64>() == Ok(row.id)).cloned();
    row.ok_or_else(|| Failure::new(session, &ApiError::not_found("There is no such notice.")))
}

fn saved_form(notice: &Notice) -> Form {
    let ends = notice.ends_at.map(minute).unwrap_or_default();
    Form::new([("text", String::new()), ("starts", minute(notice.starts_at)), ("ends", ends)])
}

fn notice_page(session: &Session, notice: &Notice, form: &Form, done: &Done) -> Response {
    let now = session.admin.now().time();
    let updates = notice.updates.iter().map(|update| (update.at, &update.text));
    let history = html! {
        ol .timeline {
            @for (at, text) in std::iter::once((notice.opened_at, &notice.text)).chain(updates) {
                li { (mark(Level::Planned)) p .aside { (time(at)) } (paragraphs(text)) }
            }
        }
    };
    let facts =
        [("Affects", affected(notice)), ("Start", time(notice.starts_at)), ("End", end(notice))];
    let may_update = session.may(&Call::Notice(NoticeCall::Resolve { id: notice.id, text: None }));
    // Show a refused form even if the notice was resolved in the meantime, so that the operator's
    // text is not lost.
    let is_open = notice.status(now) != NoticeStatus::Resolved || !form.is_valid();
    let content = html! {
        (heading(TRAIL, &notice.title, &state(notice, now)))
        (done.render())
        (form.alert())
        div .columns {
            div { (card("Details", &properties(&facts))) (card("History", &history)) }
            @if may_update && is_open {
                div {
                    form .card action={ "/notices/" (notice.id) } method="post" {
                        h2 { "Update" }
                        (form.field("text", "Text").textarea())
                        (times(form))
                        (form.saved())
                        div .actions {
                            button { "Add update" }
                            button .quiet name="resolve" value="yes" { "Resolve" }
                        }
                    }
                }
            }
        }
    };
    let mut response = page(session, &notice.title, "/notices", &content);
    *response.status_mut() = form.status();
    response
}

/// Handles `GET /notices/ID`: shows the notice with its history and the form for an update.
async fn show(session: Session, done: Done, Path(id): Path<String>) -> Shown {
    let notice = named(&session, &id)?;
    Ok(notice_page(&session, &notice, &saved_form(&notice), &done))
}

/// Handles `POST /notices/ID`: adds an update to the notice, or resolves it.
async fn update(session: Session, Path(id): Path<String>, request: Request) -> Shown {
    let typed: Typed = session.fields(request).await?;
    let notice = named(&session, &id)?;
    let (id, mut form) = (notice.id, saved_form(&notice).filled(&typed));
    let (call, what) = if typed.contains_key("resolve") {
        (NoticeCall::Resolve { id, text: form.given("text") }, "The notice was resolved.")
    } else {
        form.demand(&["text"]);
        for name in ["starts", "ends"] {
            if form.changed(name) == Some("") {
                form.mark(name, "This time can be changed, but not removed.");
            }
        }
        let (starts_at, ends_at) = (form.time("starts"), form.time("ends"));
        let text = form.value("text").to_owned();
        (NoticeCall::Update { id, text, starts_at, ends_at }, "The update was added.")
    };
    let call = Call::Notice(call);
    require(&session, &call)?;
    if form.is_valid() {
        match session.try_call::<Changed>(call).await {
            Ok(changed) => return Ok(done::redirect(&format!("/notices/{id}"), what, &changed)),
            Err(error) => form.refuse(&error),
        }
    }
    Ok(notice_page(&session, &notice, &form, &Done::default()))
}
