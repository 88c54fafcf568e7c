//! The console page that lists all customers.

use std::cell::LazyCell;

use axum::extract::Query;
use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use mxfleet_admin::customers::CustomerArgs;
use mxfleet_admin::domain_name;
use mxfleet_admin::queue::Scope;
use mxfleet_cluster::{Customer, CustomerStatus, State};

use super::super::Shown;
use super::super::done::Done;
use super::super::queues::{customer_link, domain_link};
use super::super::session::Session;
use super::super::standing::{Chosen, Standing, customer_path};
use super::change::add_call;
use crate::components::health::{Health, Healths};
use crate::components::{Level, Listing, Table, heading, status};

/// A row of the customer table. The customer's domains are looked up only if the row is shown, or
/// if a filter or the sort order needs them.
struct Row<'a> {
    customer: &'a Customer,
    sums: LazyCell<Sums<'a>, Box<dyn FnOnce() -> Sums<'a> + 'a>>,
}

/// A summary of one customer's domains: their worst health, their number and their queued mail.
pub(super) struct Sums<'a> {
    /// The health of the customer's worst domain.
    health: Health,
    /// The name of the domain that determines `health`, if a domain has a problem.
    worst: Option<&'a str>,
    domains: u64,
    queued: u64,
}

impl<'a> Sums<'a> {
    pub(super) fn new(of: &'a Standing, healths: &Healths<'_>, customer: &'a Customer) -> Self {
        let is_active = customer.status == CustomerStatus::Active;
        let health = if is_active { Health::Ok } else { Health::Suspended };
        let mut row = Self { health, worst: None, domains: 0, queued: 0 };
        for domain in of.state.domains().of_customer(&customer.id) {
            let health = healths.of(domain);
            if health < row.health {
                (row.health, row.worst) = (health, Some(domain.name.as_str()));
            }
            row.domains += 1;
            row.queued += of.queues.messages(&domain.name);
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
    done: Done,
    Query(listing): Query<Listing>,
    Query(chosen): Query<Chosen>,
) -> Shown {
    // A search for a known domain, or for an address in one, redirects to the customer of that
    // domain.
    let typed = domain_name(listing.needle().rsplit('@').next().unwrap_or_default()).ok();
    let state = session.admin.cluster.view();
    if let Some(domain) = typed.and_then(|name| state.row_of(&name)) {
        return Ok(Redirect::to(&customer_path(&domain.customer)).into_response());
    }
    let content = move |standing: &Standing, healths: &Healths<'_>| {
        render(standing, healths, &listing.or_sorted("customer"), &chosen, &done)
    };
    Standing::load(&session, Scope::default()).await?.page("Customers", "/customers", content).await
}

fn render(
    standing: &Standing,
    healths: &Healths<'_>,
    listing: &Listing,
    chosen: &Chosen,
    done: &Done,
) -> Markup {
    let (needle, state) = (listing.needle(), &standing.state);
    let rows = state.customers().iter().filter(|customer| matches(state, customer, &needle));
    let rows = rows.map(|customer| Row {
        customer,
        sums: LazyCell::new(Box::new(|| Sums::new(standing, healths, customer))),
    });
    let rows = rows.filter(|row| {
        !chosen.is_filtered()
            || chosen.admits(row.sums.health, || row.customer.status != CustomerStatus::Active)
    });
    let is_all = needle.is_empty() && !chosen.is_filtered();
    let if_empty = if is_all { "There are no customers yet." } else { "No customer matches." };
    let table = Table::<Row<'_>>::new("Customers", if_empty)
        .column("Customer", |row| customer_link(&row.customer.id))
        .sorted(|a, b| a.customer.id.cmp(&b.customer.id))
        .column("Name", |row| html! { (row.customer.name) })
        .sorted(|a, b| folded(&a.customer.name).cmp(folded(&b.customer.name)))
        .column("Status", |row| {
            html! {
                (row.sums.status())
                @if let Some(name) = row.sums.worst { small { (domain_link(name)) } }
            }
        })
        .sorted(|a, b| a.sums.health.cmp(&b.sums.health).then(b.sums.queued.cmp(&a.sums.queued)))
        .count("Domains", |row| row.sums.domains)
        .count("Queued", |row| row.sums.queued)
        .column("Contact", |row| html! { (row.customer.contacts.first().map_or("", |one| one)) });
    let may_add = standing.session.may(&add_call(CustomerArgs::default()));
    let add = html! { @if may_add { a .button href="/add-customer" { "Add customer" } } };
    html! {
        (heading(&[], "Customers", &add))
        (done.render())
        (standing.incomplete())
        (listing.search("/customers", "Name, domain or address", &chosen.filter()))
        (table.page(rows.collect(), &chosen.href("/customers"), listing))
    }
}

/// Returns the bytes of `name` in ASCII lowercase, for case-insensitive sorting without allocation.
fn folded(name: &str) -> impl Iterator<Item = u8> {
    name.bytes().map(|byte| byte.to_ascii_lowercase())
}

fn matches(state: &State, customer: &Customer, needle: &str) -> bool {
    let mut texts = std::iter::once(&customer.name).chain(&customer.contacts);
    customer.id.contains(needle)
        || texts.any(|text| text.to_lowercase().contains(needle))
        || state.domains().of_customer(&customer.id).any(|domain| domain.name.contains(needle))
}
