//! Shows the audit log as a table, and offers it as a CSV download.

use axum::Router;
use axum::extract::Query;
use axum::routing::get;
use maud::{Markup, html};
use mxfleet_admin::audit::{AuditCall, parse_kind};
use mxfleet_admin::pages::{AuditView, PageCall};
use mxfleet_admin::{Answer, run_blocking};
use mxfleet_base::system::clock::timestamp;
use mxfleet_state::AuditKind;
use mxfleet_state::audit::{AuditEntry, AuditRecord};
use serde::Deserialize;

use super::session::Session;
use super::{Console, ErrorPage, PageResult, page};
use crate::components::{
    Field, Level, Table, TableQuery, csv_file, exact_time, heading, percent_encode, status,
};
use crate::shared::Visit as _;

pub(super) const PATH: &str = "/audit";

pub(super) fn router() -> Router<Console> {
    Router::new().route(PATH, get(show)).route("/audit.csv", get(download))
}

#[derive(Deserialize)]
struct KindFilter {
    #[serde(default)]
    kind: String,
}

/// Handles `GET /audit`: shows a searchable table of audit records.
async fn show(
    session: Session,
    Query(listing): Query<TableQuery>,
    Query(of): Query<KindFilter>,
) -> PageResult {
    let content = read(&session, move |log| render(log, listing, &of)).await?;
    Ok(page(&session, "Audit log", PATH, &content))
}

/// Handles `GET /audit.csv`: returns all matching audit records as a CSV file.
async fn download(
    session: Session,
    Query(listing): Query<TableQuery>,
    Query(of): Query<KindFilter>,
) -> PageResult {
    let header = ["id", "at", "kind", "actor", "host", "what", "refused", "before"];
    let file = read(&session, move |log| {
        let rows = log.find(&audit_call(&listing, &of))?.into_iter().map(cells);
        csv_file("audit.csv", [header.map(str::to_owned).to_vec()].into_iter().chain(rows))
    });
    file.await
}

/// Runs `work` on the audit log in a blocking thread.
async fn read<T: Send + 'static>(
    session: &Session,
    work: impl FnOnce(&AuditView) -> Answer<T> + Send + 'static,
) -> Result<T, ErrorPage> {
    let log = session.ask(PageCall::AuditLog).await?;
    run_blocking(move || work(&log)).await.flatten().map_err(|error| session.failed_read(&error))
}

/// Builds the audit search from the URL parameters. An unknown kind in a hand-edited URL selects
/// all kinds.
fn audit_call(listing: &TableQuery, of: &KindFilter) -> AuditCall {
    let kind = parse_kind(&of.kind).into_iter().collect();
    AuditCall { kind, contains: Some(listing.needle()), ..AuditCall::default() }
}

fn label(kind: AuditKind) -> &'static str {
    match kind {
        AuditKind::Change => "Change",
        AuditKind::Login => "Login",
        AuditKind::FailedLogin => "Failed login",
        AuditKind::Denied => "Denied",
        AuditKind::LinkRequest => "Link request",
        AuditKind::Search => "Search",
    }
}

fn render(log: &AuditView, listing: TableQuery, of: &KindFilter) -> Answer<Markup> {
    let listing = listing.with_default_sort("-time");
    let table = Table::<&AuditEntry>::new("Audit log", "No record matches.")
        .column("Time", |entry| exact_time(entry.record.at))
        .sortable_by(|a, b| (a.record.at, a.id).cmp(&(b.record.at, b.id)))
        .column("Kind", |entry| html! { (label(entry.kind)) })
        .sortable_by(|a, b| label(a.kind).cmp(label(b.kind)))
        .column("Actor", |entry| html! { (entry.record.actor) })
        .sortable_by(|a, b| a.record.actor.cmp(&b.record.actor))
        .column("Host", |entry| html! { (entry.record.host.as_deref().unwrap_or_default()) })
        .sortable_by(|a, b| a.record.host.cmp(&b.record.host))
        .text_column("Action", |entry| {
            html! {
                (entry.record.what)
                @if let Some(values) = &entry.record.before { div { "Before: " (values) } }
                @if let Some(why) = &entry.record.refused {
                    div { (status(Level::Issue, "Refused")) " " (why) }
                }
            }
        });
    let kinds = AuditKind::ALL.map(|kind| (kind.as_str(), label(kind)));
    let kinds: Vec<_> = [("", "All")].into_iter().chain(kinds).collect();
    let kind = percent_encode(&of.kind);
    let file = format!("/audit.csv?kind={kind}&find={}", percent_encode(&listing.find));
    let rows = log.find(&audit_call(&listing, of))?;
    let filter = Field::new("kind", "Kind", &of.kind).select(&kinds);
    Ok(html! {
        (heading(&[], "Audit log", &html! { a .button .quiet href=(file) { "Download CSV" } }))
        (listing.search_form(PATH, "Actor, domain or action", &filter))
        (table.render_page(rows, &format!("{PATH}?kind={kind}"), &listing))
    })
}

fn cells(AuditEntry { id, kind, record }: &AuditEntry) -> Vec<String> {
    let AuditRecord { at, actor, host, what, refused, before, .. } = record.clone();
    let at = format!("{:.3}", timestamp(at));
    let [host, refused, before] = [host, refused, before].map(Option::unwrap_or_default);
    vec![id.to_string(), at, kind.as_str().to_owned(), actor, host, what, refused, before]
}
