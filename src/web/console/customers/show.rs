//! The console page with the details of one customer.

use axum::extract::{Path, Query};
use axum::response::Redirect;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::customers::{CustomerArgs, CustomerCall, CustomerRow, LinkRow};
use mxfleet_admin::domains::DomainArgs;
use mxfleet_admin::permission::Permission;
use mxfleet_admin::queue::Scope;
use mxfleet_admin::stats::StatsCall;
use mxfleet_state::customers::CustomerStatus;

use super::super::domain_search::DomainSearch;
use super::super::domains::{self, mail_path};
use super::super::session::Session;
use super::super::snapshot::{
    FleetSnapshot, PageFilters, button_if_allowed, customer_path, danger_if_allowed,
    link_if_allowed,
};
use super::super::{PageResult, page};
use super::change::set_call;
use super::status::Step;
use super::{display_name, find_customer, list};
use crate::components::health::Health;
use crate::components::{
    Level, TableQuery, alert, card, copyable, heading, pluralize, post_button, properties,
    time_from_rfc3339,
};
use crate::console::healths::DomainHealthIndex;

/// The maximum number of domain problems that are shown with the server's reply. The table of
/// domains shows every problem.
const PROBLEMS_MAX: usize = 5;
/// The number of domains from which a customer's table of domains gets a search field.
const SEARCH_ROWS_MIN: usize = 10;

/// Handles `GET /customers/ID`: shows the customer's problems, domains, details and traffic.
pub(super) async fn show(
    session: Session,
    Path(id): Path<String>,
    Query(listing): Query<TableQuery>,
    Query(chosen): Query<PageFilters>,
) -> PageResult {
    let (customer, path) = (find_customer(&session, &id).await?, customer_path(&id));
    let scope = Scope { customer: Some(id.clone()), ..Scope::default() };
    let of = StatsCall { customer: Some(id), ..StatsCall::default() };
    let (standing, traffic) =
        tokio::join!(FleetSnapshot::load(&session, scope), chosen.traffic(&session, &path, of));
    let name = display_name(&customer).to_owned();
    let content = move |standing: &FleetSnapshot, healths: &DomainHealthIndex<'_>| {
        let (session, id) = (&standing.session, &customer.id);
        let sums = standing.state.customers().get(id);
        let beside = html! {
            @if let Some(row) = sums { (list::DomainsSummary::new(standing, healths, row).status()) }
            (buttons(session, &customer))
        };
        let rows = standing.state.domains().of_customer(id);
        let rows: Vec<_> =
            rows.map(|row| domains::DomainListRow::new(standing, healths, row)).collect();
        html! {
            (heading(&[("/customers", "Customers")], display_name(&customer), &beside))
            (standing.missing_queues_alert())
            (problems(standing, healths, &rows, &path))
            @if customer.status == CustomerStatus::Suspended {
                (alert(Level::Reduced, &html! {
                    "Suspended: new mail is rejected temporarily. Queued mail is still delivered."
                }))
            }
            (card("Domains", &html! {
                (table(session, rows, &listing.with_default_sort("status"), &chosen.href(&path)))
                @if session.caller.may_call(&domains::add_call(DomainArgs::default())) {
                    div .actions {
                        a .button .quiet href={ "/add-domain?customer=" (id) } { "Add domain" }
                    }
                }
            }))
            (card("Details", &details(session, &customer)))
            (traffic)
        }
    };
    standing?.page(&name, "/customers", content).await
}

fn buttons(session: &Session, customer: &CustomerRow) -> Markup {
    let (id, path) = (&customer.id, customer_path(&customer.id));
    let toggle = match customer.status {
        CustomerStatus::Active => Step::Suspend,
        CustomerStatus::Suspended => Step::Resume,
    };
    html! {
        (button_if_allowed(session, &set_call(CustomerArgs::default()), &format!("{path}/edit"), "Edit"))
        (button_if_allowed(session, &toggle.call(id), &toggle.path(id), toggle.verb()))
        (danger_if_allowed(session, &Step::Remove.call(id), &Step::Remove.path(id), "Remove"))
    }
}

fn problems(
    standing: &FleetSnapshot,
    healths: &DomainHealthIndex<'_>,
    rows: &[domains::DomainListRow<'_>],
    path: &str,
) -> Markup {
    // Alias domains are skipped, because an alias would only repeat the problem of its target.
    let failing =
        rows.iter().filter(|row| healths.delivery_health_of(row.domain) <= Health::Deferred);
    let mut failing: Vec<_> = failing.filter(|row| row.domain.alias_of().is_none()).collect();
    failing.sort_by_key(|row| (row.health(), std::cmp::Reverse(row.queued())));
    let more = failing.len().saturating_sub(PROBLEMS_MAX) as u64;
    html! {
        @for row in failing.iter().take(PROBLEMS_MAX) {
            (standing.delay_alert(healths, row.domain, false))
        }
        @if more > 0 {
            p {
                a href={ (path) "?sort=status" } { (pluralize(more, "more domain")) " with problems" }
            }
        }
    }
}

fn table(
    session: &Session,
    mut rows: Vec<domains::DomainListRow<'_>>,
    listing: &TableQuery,
    path: &str,
) -> Markup {
    let (needle, is_long) = (listing.needle(), rows.len() >= SEARCH_ROWS_MIN);
    let search = DomainSearch::new(&session.fleet.state, &needle);
    rows.retain(|row| search.finds(&row.domain.name));
    let if_empty = if needle.is_empty() { "It has no domains yet." } else { "No domain matches." };
    let mail = |row: &domains::DomainListRow<'_>| {
        html! {
            a .button .quiet .small href=(mail_path(&row.domain.name)) {
                "Mail" span .unseen { " to " (row.domain.name) }
            }
        }
    };
    let table = domains::table(if_empty);
    let table = if session.has(Permission::Inspect) { table.actions(mail) } else { table };
    html! {
        @if is_long { (listing.search_form(path, "Domain", &html! {})) }
        (table.render_page(rows, path, listing))
    }
}

fn details(session: &Session, customer: &CustomerRow) -> Markup {
    let id = &customer.id;
    let lines = |all: &[String]| {
        html! { @for one in all { div { (one) } } @if all.is_empty() { "none" } }
    };
    html! {
        (properties(&[
            ("ID", html! { (id) }),
            ("Contacts", lines(&customer.contacts)),
            ("MX names", lines(&customer.names)),
            ("Report by mail", html! {
                (session.fleet.state.reports(id).frequency())
                @for contact in &customer.unsubscribed { div { "not to " (contact) ", which has unsubscribed" } }
            }),
        ]))
        div .actions {
            @if session.caller.may_call(&link_call(id)) {
                @let button = html! { button .quiet { "Create a login link" } };
                (post_button(&format!("{}/link", customer_path(id)), &[], &button))
            }
            (link_if_allowed(session, Permission::Inspect, &format!("/blacklist?customer={id}"), "Blacklisted recipients"))
            (link_if_allowed(session, Permission::Audit, &format!("/audit?find={id}"), "Audit log"))
        }
    }
}

fn link_call(id: &str) -> Call {
    Call::Customer(CustomerCall::Link { id: id.to_owned() })
}

/// Handles `POST /customers/ID/link`: creates a login link and shows it. The handler does not
/// redirect, because the link can be obtained only once.
pub(super) async fn create_login_link(session: Session, Path(id): Path<String>) -> PageResult {
    let row: LinkRow = session.call(link_call(&id)).await?;
    let is_path = row.link.starts_with('/');
    let link = html! {
        p { (copyable(&row.link)) }
        p .aside {
            "It is valid until " (time_from_rfc3339(&row.ends)) ", or until you log out. It acts in your name and with your \
             rights, so do not pass it on: customers request their own on the status page."
            @if is_path { " Put the address of the status page before it: site.url is not set." }
        }
        @if !is_path { div .actions { a .button .quiet href=(row.link) { "Open" } } }
    };
    let path = customer_path(&id);
    let content = html! {
        (heading(&[("/customers", "Customers"), (&path, &id)], "Login link", &html! {}))
        (card(&format!("Customer page of {id}"), &link))
    };
    Ok(page(&session, "Login link", "/customers", &content))
}

/// Redirects a GET of the form's URL to the customer's page, because a restarted browser repeats a
/// submitted form as a GET.
pub(super) async fn redirect_to_customer(Path(id): Path<String>) -> Redirect {
    Redirect::to(&customer_path(&id))
}
