//! The table of blacklisted recipients.

use axum::Router;
use axum::extract::Query;
use axum::routing::get;
use maud::{Markup, html};
use mxfleet_admin::run_blocking;
use mxfleet_base::system::clock::wall_time;
use mxfleet_state::domains::address_of_key;
use mxfleet_state::{State, domain_of};
use mxfleet_util::UnixTime;
use serde::Deserialize;

use super::queues::customer_link;
use super::session::Session;
use super::{Console, ErrorPage, PageResult, page};
use crate::components::{Level, Table, TableQuery, alert, heading, percent_encode, time};

pub(super) fn router() -> Router<Console> {
    Router::new().route("/blacklist", get(show))
}

#[derive(Deserialize)]
struct CustomerFilter {
    #[serde(default)]
    customer: String,
}

/// Handles `GET /blacklist`: shows a searchable table of blacklisted recipients.
async fn show(
    session: Session,
    Query(listing): Query<TableQuery>,
    Query(of): Query<CustomerFilter>,
) -> PageResult {
    let state = session.admin.cluster.view();
    let content = run_blocking(move || render(&state, listing, &of.customer)).await;
    let content = content.map_err(|error| ErrorPage::new(&session, &error))?;
    Ok(page(&session, "Blacklist", "/blacklist", &content))
}

/// Renders the blacklist page, which scans the whole blacklist. If `customer` is not empty, only
/// that customer's recipients are shown.
fn render(state: &State, listing: TableQuery, customer: &str) -> Markup {
    let (needle, listing, now) =
        (listing.needle(), listing.with_default_sort("-until"), wall_time());
    let customer_of = |key: &str| state.domains().get(domain_of(key)).map(|row| &*row.customer);
    let rows = state.blacklist().listed(now).filter(|(key, _)| {
        address_of_key(key).contains(&needle)
            && (customer.is_empty() || customer_of(key) == Some(customer))
    });
    let is_all = needle.is_empty() && customer.is_empty();
    let if_empty =
        if is_all { "No recipient is blacklisted." } else { "No blacklisted recipient matches." };
    let table = Table::<(&str, UnixTime)>::new("Blacklist", if_empty)
        .column("Recipient", |(key, _)| recipient_link(&address_of_key(key)))
        .sortable_by(|a, b| a.0.cmp(b.0))
        .column("Customer", |(key, _)| customer_of(key).map(customer_link).unwrap_or_default())
        .column("Last rejection", |(key, _)| {
            state.blacklist().last_rejection(key).map(time).unwrap_or_default()
        })
        .column("Until", |(_, until)| time(*until))
        .sortable_by(|a, b| a.1.cmp(&b.1));
    let (title, path) = match customer {
        "" => ("Blacklist".to_owned(), "/blacklist".to_owned()),
        id => (format!("Blacklist of {id}"), format!("/blacklist?customer={}", percent_encode(id))),
    };
    let keep = html! {
        @if !customer.is_empty() { input type="hidden" name="customer" value=(customer); }
    };
    let check = html! { a .button .quiet href="/recipients" { "Check a recipient" } };
    let frozen: Vec<&str> = state.blacklist().frozen(now).map(|row| row.domain).collect();
    html! {
        (heading(&[], &title, &check))
        @if !frozen.is_empty() {
            (alert(Level::Reduced, &html! {
                "No more recipients are blacklisted in these frozen domains: " (frozen.join(", "))
            }))
        }
        (listing.search_form("/blacklist", "Recipient or domain", &keep))
        (table.render_page(rows.collect(), &path, &listing))
    }
}

fn recipient_link(address: &str) -> Markup {
    html! { a href={ "/recipients?address=" (percent_encode(address)) } { (address) } }
}
