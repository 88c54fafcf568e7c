//! The page that shows the plan or the progress of the newest migration.

use axum::extract::Query;
use maud::{Markup, html};
use mxfleet_admin::migrations::{
    MigrationCustomerRow as Customer, MigrationRow, MigrationState, MxRecords, NotificationState,
};
use mxfleet_admin::protocol::serialized_name;
use mxfleet_admin::run_blocking;
use serde::Deserialize;

use super::plan::{PLAN_PATH, any_plan};
use super::{PATH, load, obstacles, steps, summary};
use crate::components::prose::capitalized;
use crate::components::{
    Field, Level, Table, TableQuery, card, empty_state, heading, live, properties, reply, status,
    time_from_rfc3339, url,
};
use crate::console::hosts::loads_table;
use crate::console::links::customer_link;
use crate::console::session::Session;
use crate::console::snapshot::button_if_allowed;
use crate::console::{PageResult, page};
use crate::shared::Visit as _;

#[derive(Deserialize)]
pub(super) struct Shown {
    /// `all`, or empty for the customers that are still missing.
    #[serde(default)]
    show: String,
}

/// Handles `GET /migration`.
pub(super) async fn show(
    session: Session,
    Query(listing): Query<TableQuery>,
    Query(Shown { show }): Query<Shown>,
) -> PageResult {
    let (row, visitor) = (load(&session).await?, session.clone());
    let content = run_blocking(move || match &row {
        Some(row) => render(&visitor, row, &listing, &show),
        None => html! {
            (heading(&[], "Migration", &plan_button(&visitor)))
            (empty_state("There is no migration. One asks customers to replace MX names in their DNS."))
        },
    });
    let content = content.await.map_err(|error| session.failed_read(&error))?;
    Ok(page(&session, "Migration", PATH, &content))
}

fn plan_button(session: &Session) -> Markup {
    button_if_allowed(session, &any_plan(session), PLAN_PATH, "Plan a migration")
}

fn render(session: &Session, row: &MigrationRow, listing: &TableQuery, show: &str) -> Markup {
    let level = if row.state == MigrationState::Finished { Level::Good } else { Level::Planned };
    let open = summary(&session.fleet.state);
    let beside = html! {
        (status(level, &serialized_name(row.state)))
        @if open.is_some() { (steps::buttons(session, row)) } @else { (plan_button(session)) }
    };
    let names = || {
        let list = |names: &[String]| html! { (names.join(", ")) };
        properties(&[("Old names", list(&row.retire)), ("New names", list(&row.introduce))])
    };
    let content = html! {
        (heading(&[], &format!("Migration {}", row.id), &beside))
        (obstacles(row))
        div .columns {
            (card("Progress", &open.clone().unwrap_or_else(names)))
            @if open.is_some() { (card("Load", &loads_table(&row.loads))) }
        }
        @if row.state != MigrationState::Canceled { (card("Customers", &customers(row, listing, show))) }
    };
    live(row.state == MigrationState::Announced, &content)
}

/// Returns why `customer` is still missing, or `None` if it has nothing left to do.
fn reason(customer: &Customer) -> Option<String> {
    let records = match customer.records {
        _ if !customer.disallowed_by.is_empty() => Some(format!(
            "the MTA-STS policy of {} lacks a name",
            customer.disallowed_by.join(", ")
        )),
        MxRecords::Wrong if customer.notified_at.is_some() => {
            Some("its MX records have changed, but are not right".to_owned())
        }
        _ if customer.must_act == Some(false) => None,
        MxRecords::Old => Some("its MX records still have an old name".to_owned()),
        MxRecords::Moved | MxRecords::Wrong => Some("its MX records lack a new name".to_owned()),
        MxRecords::Elsewhere => Some("its MX records have none of our names".to_owned()),
        MxRecords::Unknown => Some("its MX records are not known".to_owned()),
    };
    customer.why.clone().or(records)
}

fn customers(row: &MigrationRow, listing: &TableQuery, show: &str) -> Markup {
    let needle = listing.needle();
    let is_shown = |one: &&Customer| {
        one.customer.contains(&needle) && (show == "all" || reason(one).is_some())
    };
    let none = if needle.is_empty() { "No customer is missing." } else { "No customer matches." };
    let table = Table::<&Customer>::new("Customers", none)
        .column("Customer", |one| customer_link(&one.customer))
        .sortable_by(|a, b| a.customer.cmp(&b.customer))
        .text_column("Status", |one| progress(one))
        .sortable_by(|a, b| b.would_break.cmp(&a.would_break))
        .column("MX names afterward", |one| html! { @for name in &one.after { div { (name) } } })
        .column("Last notification", |one| notification(one));
    let filter = Field::new("show", "Show", show).select(&[("", "still missing"), ("all", "all")]);
    let rows = row.customers.iter().filter(is_shown).collect();
    html! {
        (listing.search_form(PATH, "Customer", &filter))
        (table.render_page(rows, &url(PATH, &[("show", show)]), listing))
    }
}

fn progress(customer: &Customer) -> Markup {
    let reason = reason(customer);
    let (level, words) = match &reason {
        None if customer.notified_at.is_some() => (Level::Good, "moved"),
        None => (Level::Good, "nothing to do"),
        Some(_) if customer.suspended => (Level::Reduced, "suspended"),
        Some(_) => (Level::Reduced, "missing"),
    };
    html! { (status(level, words)) @if let Some(why) = reason { small { (capitalized(&why)) "." } } }
}

fn notification(customer: &Customer) -> Markup {
    let words = match customer.notified {
        NotificationState::NotNeeded | NotificationState::NotYet if customer.suspended => {
            html! { "none while it is suspended" }
        }
        NotificationState::NotNeeded => html! { "none needed" },
        NotificationState::NotYet => html! { "not sent yet" },
        NotificationState::NoContact => status(Level::Issue, "no contact"),
        NotificationState::Queued => status(Level::Planned, "queued"),
        NotificationState::Deferred => status(Level::Reduced, "deferred"),
        NotificationState::Failed => status(Level::Issue, "failed"),
        NotificationState::Sent => status(Level::Good, "delivered"),
    };
    html! {
        (words)
        @if let Some(at) = &customer.notified_at { small { (time_from_rfc3339(at)) } }
        @if let Some(text) = &customer.reply { (reply(text)) }
    }
}
