//! The console page that shows the fleet's settings.

use axum::Router;
use axum::extract::Query;
use axum::routing::get;
use maud::html;
use mxfleet_admin::call::Call;
use mxfleet_admin::settings::{SettingRow, SettingsCall};

use super::session::Session;
use super::{Console, PageResult, page};
use crate::components::prose::sentence;
use crate::components::{Table, TableQuery, heading, prose};

pub(super) const PATH: &str = "/settings";

pub(super) fn router() -> Router<Console> {
    Router::new().route(PATH, get(show))
}

/// Handles `GET /settings`: lists the settings, those that differ from their defaults first.
async fn show(session: Session, Query(listing): Query<TableQuery>) -> PageResult {
    let mut rows: Vec<SettingRow> = session.call(Call::Settings(SettingsCall::List)).await?;
    let needle = listing.needle();
    rows.retain(|row| row.name.contains(&needle) || row.about.to_lowercase().contains(&needle));
    rows.sort_by_key(|row| row.value == row.default);
    let value = |text: &str| html! { @if text.is_empty() { "not set" } @else { code { (text) } } };
    let table = Table::<SettingRow>::new("Settings", "No setting matches.")
        .column("Setting", |row| html! { code { (row.name) } })
        .sortable_by(|a, b| a.name.cmp(&b.name))
        .column("Value", |row| {
            html! { (value(&row.value)) @if row.value != row.default { small { "default: " (value(&row.default)) } } }
        })
        .text_column("Purpose", |row| prose(&sentence(&row.about)));
    let content = html! {
        (heading(&[], "Settings", &html! {}))
        p .aside { "They apply to all hosts. To change one, run " code { "mxfleet settings set" } "." }
        (listing.search_form(PATH, "Name or purpose", &html! {}))
        (table.render_page(rows, PATH, &listing))
    };
    Ok(page(&session, "Settings", PATH, &content))
}
