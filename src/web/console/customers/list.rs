//! The console page that lists all customers.

use std::cell::LazyCell;

use axum::extract::Query;
use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use mxfleet_admin::customers::CustomerArgs;
use mxfleet_admin::queue::Scope;
use mxfleet_base::smtp::pasted_address;
use mxfleet_state::State;
use mxfleet_state::customers::{Customer, CustomerStatus};

use super::super::PageResult;
use super::super::domain_search::DomainSearch;
use super::super::links::{customer_link, domain_link};
use super::super::session::Session;
use super::super::snapshot::{FleetSnapshot, PageFilters, customer_path};
use super::change::add_call;
use crate::components::health::Health;
use crate::components::{Level, Table, TableQuery, heading, status};
use crate::console::billing;
use crate::console::healths::DomainHealthIndex;

/// A row of the customer table. The customer's domains are looked up only if the row is shown, or
/// if a filter or the sort order needs them.
struct Row<'a> {
    customer: &'a Customer,
    sums: LazyCell<DomainsSummary<'a>, Box<dyn FnOnce() -> DomainsSummary<'a> + 'a>>,
}

/// A summary of one customer's domains: their worst health, their number and their queued mail.
pub(super) struct DomainsSummary<'a> {
    /// The health of the customer's worst domain.
    health: Health,
    /// The name of the domain that determines `health`, if a domain has a problem.
    worst: Option<&'a str>,
    domains: u64,
    queued: u64,
}

impl<'a> DomainsSummary<'a> {
    pub(super) fn new(
        of: &'a FleetSnapshot,
        healths: &DomainHealthIndex<'_>,
        customer: &'a Customer,
    ) -> Self {
        let is_active = customer.status == CustomerStatus::Active;
        let health = if is_active { Health::Ok } else { Health::Suspended };
        let mut row = Self { health, worst: None, domains: 0, queued: 0 };
        for domain in of.state.domains().of_customer(&customer.id) {
            let health = healths.health_of(domain);
            if health < row.health {
                (row.health, row.worst) = (health, Some(domain.name.as_str()));
            }
            row.domains += 1;
            row.queued += of.queues.domains.messages(&domain.name);
        }
        row
    }

    pub(super) fn status(&self) -> Markup {
        match (self.health, self.domains) {
            (Health::Ok, 0) => status(Level::Planned, "no domains"),
            (health, _) => health.status(),
        }
    }
}

/// Handles `GET /customers`: shows a searchable table of customers.
pub(super) async fn show(
    session: Session,
    Query(listing): Query<TableQuery>,
    Query(chosen): Query<PageFilters>,
) -> PageResult {
    // A search for a known domain, or for an address in one, redirects to the customer of that
    // domain.
    if let Some(domain) = DomainSearch::new(&session.fleet.state, &listing.find).row {
        return Ok(Redirect::to(&customer_path(&domain.customer)).into_response());
    }
    let listing = listing.with_default_sort("customer");
    let standing = if listing.sort == "customer" && !chosen.is_filtered() {
        FleetSnapshot::load_for_page(&session, listing.clone(), |state, needle| {
            search(state, needle).map(|customer| &customer.id).collect()
        })
        .await?
    } else {
        FleetSnapshot::load(&session, Scope::default()).await?
    };
    let content = move |standing: &FleetSnapshot, healths: &DomainHealthIndex<'_>| {
        render(standing, healths, &listing, &chosen)
    };
    standing.page("Customers", "/customers", content).await
}

fn render(
    standing: &FleetSnapshot,
    healths: &DomainHealthIndex<'_>,
    listing: &TableQuery,
    chosen: &PageFilters,
) -> Markup {
    let (needle, candidates) = (listing.needle(), chosen.candidates(healths));
    let rows = search(&standing.state, &needle).map(|customer| Row {
        customer,
        sums: LazyCell::new(Box::new(|| DomainsSummary::new(standing, healths, customer))),
    });
    let rows = rows.filter(|row| match &candidates {
        Some(ids) => ids.contains(&*row.customer.id),
        None if !chosen.is_filtered() => true,
        None => {
            let domains = standing.state.domains().of_customer(&row.customer.id);
            let records = domains.filter_map(|it| standing.state.names().mx_status(&it.name));
            let is_suspended = || row.customer.status != CustomerStatus::Active;
            chosen.matches_status(row.sums.health, is_suspended, records)
        }
    });
    let is_all = needle.is_empty() && !chosen.is_filtered();
    let if_empty = if is_all { "There are no customers yet." } else { "No customer matches." };
    let table = Table::<Row<'_>>::new("Customers", if_empty)
        .column("Customer", |row| customer_link(&row.customer.id))
        .sortable_by(|a, b| a.customer.id.cmp(&b.customer.id))
        .column("Name", |row| html! { (row.customer.name) })
        .sortable_by(|a, b| {
            lowercase_bytes(&a.customer.name).cmp(lowercase_bytes(&b.customer.name))
        })
        .column("Status", |row| {
            html! {
                (row.sums.status())
                @if let Some(name) = row.sums.worst { small { (domain_link(name)) } }
            }
        })
        .sortable_by(|a, b| {
            a.sums.health.cmp(&b.sums.health).then(b.sums.queued.cmp(&a.sums.queued))
        })
        .count_column("Domains", |row| row.sums.domains)
        .count_column("Queued", |row| row.sums.queued)
        .column("Contact", |row| html! { (row.customer.contacts.first().map_or("", |one| one)) });
    let may_add = standing.session.caller.may_call(&add_call(CustomerArgs::default()));
    let add = html! {
        a .button .quiet href=(billing::PATH) { "Billing" }
        @if may_add { a .button href="/add-customer" { "Add customer" } }
    };
    html! {
        (heading(&[], "Customers", &add))
        (standing.missing_queues_alert())
        (listing.search_form("/customers", "Name, domain or address", &chosen.filter()))
        (table.render_page(rows.collect(), &chosen.href("/customers"), listing))
    }
}

/// Returns the bytes of `name` in ASCII lowercase, for case-insensitive sorting without allocation.
fn lowercase_bytes(name: &str) -> impl Iterator<Item = u8> {
    name.bytes().map(|byte| byte.to_ascii_lowercase())
}

/// Returns the customers that a search finds, in order of ID.
pub(in super::super) fn search<'a>(
    state: &'a State,
    needle: &str,
) -> impl Iterator<Item = &'a Customer> {
    let (domains, needle) = (DomainSearch::new(state, needle), pasted_address(needle));
    state.customers().iter().filter(move |customer| {
        let mut texts = std::iter::once(&customer.name).chain(&customer.contacts);
        customer.id.contains(needle)
            || texts.any(|text| text.to_lowercase().contains(needle))
            || state.domains().of_customer(&customer.id).any(|domain| domains.finds(&domain.name))
    })
}
