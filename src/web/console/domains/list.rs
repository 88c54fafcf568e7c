//! The console page that lists all domains.

use std::cell::OnceCell;

use axum::extract::Query;
use maud::{Markup, html};
use mxfleet_admin::domains::DomainArgs;
use mxfleet_admin::queue::Scope;
use mxfleet_state::domains::Domain;
use mxfleet_state::{Route, State};

use super::super::PageResult;
use super::super::domain_search::DomainSearch;
use super::super::links::{customer_link, domain_link};
use super::super::session::Session;
use super::super::snapshot::{FleetSnapshot, PageFilters};
use super::change::add_call;
use crate::components::health::Health;
use crate::components::prose::unicode;
use crate::components::{Table, TableQuery, heading};
use crate::console::healths::DomainHealthIndex;

/// A row of the domain table. The domain's status is looked up only if the row is shown, or if a
/// filter or the sort order needs it.
pub(in super::super) struct DomainListRow<'a> {
    pub(in super::super) domain: &'a Domain,
    of: &'a FleetSnapshot,
    healths: &'a DomainHealthIndex<'a>,
    health: OnceCell<Health>,
    queued: OnceCell<u64>,
}

impl<'a> DomainListRow<'a> {
    pub(in super::super) fn new(
        of: &'a FleetSnapshot,
        healths: &'a DomainHealthIndex<'a>,
        domain: &'a Domain,
    ) -> Self {
        Self { domain, of, healths, health: OnceCell::new(), queued: OnceCell::new() }
    }

    pub(in super::super) fn health(&self) -> Health {
        *self.health.get_or_init(|| self.healths.health_of(self.domain))
    }

    pub(in super::super) fn queued(&self) -> u64 {
        *self.queued.get_or_init(|| self.of.queues.domains.messages(&self.domain.name))
    }
}

/// Handles `GET /domains`: shows a searchable table of domains.
pub(super) async fn show(
    session: Session,
    Query(listing): Query<TableQuery>,
    Query(chosen): Query<PageFilters>,
) -> PageResult {
    let listing = listing.with_default_sort("domain");
    let standing = if listing.sort == "domain" && !chosen.is_filtered() {
        FleetSnapshot::load_for_page(&session, listing.clone(), |state, needle| {
            search(state, needle).map(|domain| &domain.customer).collect()
        })
        .await?
    } else {
        FleetSnapshot::load(&session, Scope::default()).await?
    };
    let content = move |standing: &FleetSnapshot, healths: &DomainHealthIndex<'_>| {
        render(standing, healths, &listing, &chosen)
    };
    standing.page("Domains", "/domains", content).await
}

fn render(
    standing: &FleetSnapshot,
    healths: &DomainHealthIndex<'_>,
    listing: &TableQuery,
    chosen: &PageFilters,
) -> Markup {
    let (needle, candidates) = (listing.needle(), chosen.candidates(healths));
    let rows = search(&standing.state, &needle);
    let rows =
        rows.filter(|row| candidates.as_ref().is_none_or(|ids| ids.contains(&*row.customer)));
    let rows = rows.map(|domain| DomainListRow::new(standing, healths, domain));
    let rows = rows.filter(|row| {
        let is_suspended = || standing.is_suspended(&row.domain.customer);
        let records = || standing.state.names().mx_status(&row.domain.name).into_iter();
        !chosen.is_filtered() || chosen.matches_status(row.health(), is_suspended, records())
    });
    let is_all = needle.is_empty() && !chosen.is_filtered();
    let table = table(if is_all { "There are no domains yet." } else { "No domain matches." })
        .column("Customer", |row| customer_link(&row.domain.customer))
        .sortable_by(|a, b| a.domain.customer.cmp(&b.domain.customer));
    let may_add = standing.session.caller.may_call(&add_call(DomainArgs::default()));
    let add = html! { @if may_add { a .button href="/add-domain" { "Add domain" } } };
    html! {
        (heading(&[], "Domains", &add))
        (standing.missing_queues_alert())
        (listing.search_form("/domains", "Domain, customer or server", &chosen.filter()))
        (table.render_page(rows.collect(), &chosen.href("/domains"), listing))
    }
}

/// Returns the domains that a search finds, in order of name. A search for an address finds its
/// domain, and a search for a subdomain finds the wildcard that covers it.
pub(in super::super) fn search<'a>(
    state: &'a State,
    needle: &str,
) -> impl Iterator<Item = &'a Domain> {
    let search = DomainSearch::new(state, needle);
    state
        .domains()
        .iter()
        .filter(move |domain| search.finds(&domain.name) || matches(domain, needle))
}

fn matches(domain: &Domain, needle: &str) -> bool {
    let is_in_route = |route: &Route| match route {
        Route::Servers(_) if needle.contains(':') => route.to_string().contains(needle),
        Route::Servers(servers) => servers.iter().any(|server| server.host.contains(needle)),
        Route::MxOf { name, .. } | Route::Alias(name) => name.contains(needle),
        Route::Mx => false,
    };
    domain.customer.contains(needle)
        || [&domain.route].into_iter().chain(&domain.options.second_route).any(is_in_route)
}

/// Creates a table with the columns that every list of domains has: name, status, queued mail and
/// route.
pub(in super::super) fn table<'a>(if_empty: &'a str) -> Table<'a, DomainListRow<'a>> {
    Table::<DomainListRow<'_>>::new("Domains", if_empty)
        .column("Domain", |row| {
            html! {
                (domain_link(&row.domain.name))
                @if unicode(&row.domain.name).is_some() { small { (row.domain.name) } }
            }
        })
        .sortable_by(|a, b| a.domain.name.cmp(&b.domain.name))
        .column("Status", |row| row.health().status())
        .sortable_by(|a, b| a.health().cmp(&b.health()).then(b.queued().cmp(&a.queued())))
        .count_column("Queued", |row| row.queued())
        .text_column("Route", |row| {
            html! {
                (route(&row.domain.route))
                @if let Some(second) = &row.domain.options.second_route { small { "and " (second) } }
            }
        })
}

pub(super) fn route(route: &Route) -> Markup {
    html! {
        @match route {
            Route::Alias(target) => { "alias of " (domain_link(target)) }
            Route::Mx => { "mx (backup MX)" }
            Route::Servers(_) | Route::MxOf { .. } => { (route) }
        }
    }
}
