//! Shows the audit log as a table, and offers it as a CSV download.

use axum::Router;
use axum::extract::Query;
use axum::http::header;
use axum::response::IntoResponse as _;
use axum::routing::get;
use maud::{Markup, html};
use mxfleet_admin::audit::{AuditCall, parse_kind};
use mxfleet_admin::pages::{AuditView, PageCall};
use mxfleet_admin::protocol::ApiError;
use mxfleet_admin::{Answer, run_blocking};
use mxfleet_base::system::clock::timestamp;
use mxfleet_state::AuditKind;
use mxfleet_state::audit::{AuditEntry, AuditRecord};
use serde::Deserialize;

use super::session::Session;
use super::{Console, ErrorPage, PageResult, page};
use crate::components::{
    Field, Level, Table, TableQuery, exact_time, heading, percent_encode, status,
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
    let file = read(&session, move |log| {
        let entries = log.find(&audit_call(&listing, &of))?;
        to_csv(&entries).map_err(|error| ApiError::unavailable(error.to_string()))
    });
    let headers = [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8"),
        (header::CONTENT_DISPOSITION, "attachment; filename=\"audit.csv\""),
    ];
    Ok((headers, file.await?).into_response())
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

fn to_csv(entries: &[&AuditEntry]) -> std::io::Result<Vec<u8>> {
    let mut file = csv::Writer::from_writer(Vec::new());
    file.write_record(["id", "at", "kind", "actor", "host", "what", "refused", "before"])?;
    for AuditEntry { id, kind, record } in entries {
        let AuditRecord { at, actor, host, what, refused, before, .. } = record.clone();
        let at = format!("{:.3}", timestamp(at));
        let [host, refused, before] = [host, refused, before].map(Option::unwrap_or_default);
        let cells =
            [id.to_string(), at, kind.as_str().to_owned(), actor, host, what, refused, before];
        file.write_record(cells.map(|cell| escape_formulas(&cell)))?;
    }
    file.into_inner().map_err(csv::IntoInnerError::into_error)
}

/// Escapes `cell` so that a spreadsheet does not run it as a formula. Text after a semicolon is
/// escaped too, because many spreadsheets split cells there.
fn escape_formulas(cell: &str) -> String {
    let mut text = String::with_capacity(cell.len());
    let mut is_start = true;
    for character in cell.chars() {
        if is_start && matches!(character, '=' | '+' | '-' | '@') {
            text.push('\'');
        }
        is_start = matches!(character, ';' | '\t' | '\r' | '\n') || is_start && character == '"';
        text.push(character);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_is_a_formula() {
        assert_eq!(escape_formulas("=1+1"), "'=1+1");
        assert_eq!(escape_formulas("trace --to a@b;=1+1"), "trace --to a@b;'=1+1");
    }
}
