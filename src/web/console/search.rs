//! The box in the console's header, which finds a customer, a domain, an address, a host or a
//! message.

use axum::Router;
use axum::extract::Query;
use axum::response::{IntoResponse as _, Redirect};
use axum::routing::get;
use maud::{Markup, html};
use mxfleet_admin::permission::Permission::Inspect;
use mxfleet_admin::run_blocking;
use mxfleet_admin::trace::is_queue_id;
use mxfleet_base::smtp::pasted_address;
use mxfleet_state::State;
use serde::Deserialize;

use super::domain_search::DomainSearch;
use super::links::{customer_link, domain_link};
use super::session::Session;
use super::snapshot::{customer_path, domain_path, link_if_allowed};
use super::{Console, PageResult, customers, domains, hosts, page};
use crate::components::{card, empty_state, heading, number, url};
use crate::shared::Visit as _;

const PATH: &str = "/search";
/// The most results of one kind. A link leads to the list that has all.
const RESULTS_MAX: usize = 8;

pub(super) fn router() -> Router<Console> {
    Router::new().route(PATH, get(search))
}

pub(super) fn header_form() -> Markup {
    html! {
        form .everything role="search" aria-label="Everything" action=(PATH) method="get" {
            input type="search" name="q" maxlength="320" autocapitalize="off" spellcheck="false"
                aria-label="Find a customer, domain, address, host or queue ID"
                placeholder="Customer, domain, address, host or queue ID";
        }
    }
}

#[derive(Deserialize)]
struct SearchQuery {
    #[serde(default)]
    q: String,
}

/// Handles `GET /search`: opens what the text names, or lists what it may mean.
async fn search(session: Session, Query(SearchQuery { q }): Query<SearchQuery>) -> PageResult {
    if let [path] = &exact_paths(&session.fleet.state, q.trim())[..] {
        return Ok(Redirect::to(path).into_response());
    }
    let visitor = session.clone();
    let content = run_blocking(move || results(&visitor, pasted_address(&q))).await;
    Ok(page(&session, "Search", "", &content.map_err(|error| session.failed_read(&error))?))
}

/// Returns the pages of everything whose name is exactly `text`.
fn exact_paths(state: &State, text: &str) -> Vec<String> {
    let name = text.to_lowercase();
    let domain = DomainSearch::new(state, text).row.filter(|_| !text.contains('@'));
    let mut paths = Vec::from_iter(domain.map(|row| domain_path(&row.name)));
    paths.extend(state.customers().get(&name).map(|row| customer_path(&row.id)));
    paths.extend(state.hosts().named(&name).map(|host| hosts::path(&host.name)));
    // A word can have the form of a queue ID, but hardly its digits.
    let is_id = is_queue_id(text) && text.contains(|c: char| c.is_ascii_digit());
    paths.extend((is_id && paths.is_empty()).then(|| format!("/mail/{text}")));
    paths
}

fn results(session: &Session, text: &str) -> Markup {
    let (state, needle) = (&session.fleet.state, text.to_lowercase());
    if text.is_empty() {
        let hint = empty_state("Enter a customer, a domain, an address, a host or a queue ID.");
        return html! { (heading(&[], "Search", &html! {})) (hint) };
    }
    let customers = customers::search(state, &needle).map(|row| (&row.id, &row.name));
    let domains = domains::search(state, &needle).map(|row| (&row.name, &row.customer));
    let hosts = state.hosts().iter().filter_map(|host| {
        let mut names = state.names().iter().filter(|row| row.desired_host() == Some(host.id));
        let name = names.find(|row| row.name.contains(&needle)).map(|row| &row.name);
        let has_address = host.addresses.iter().any(|address| address.to_string() == needle);
        // People paste the full name from a Received field.
        let is_full_name = needle.split('.').next() == Some(&host.name);
        let is_named = host.name.contains(&needle) || is_full_name || has_address;
        Some((&host.name, name.or(is_named.then_some(&host.version))?))
    });
    let all = |path| url(path, &[("find", text)]);
    let lists = html! {
        (list("Customers", &all("/customers"), customer_link, customers))
        (list("Domains", &all("/domains"), domain_link, domains))
        (list("Hosts", "/hosts", hosts::link, hosts))
    };
    html! {
        (heading(&[], &format!("Search for “{text}”"), &html! {}))
        @if session.has(Inspect) { (card("Mail", &mail_links(session, text))) }
        @if lists.0.is_empty() { (empty_state("No customer, domain or host matches.")) }
        div .columns { (lists) }
    }
}

/// Renders the first of `rows`, which have a name and a remark, with a link to `all` of them.
fn list<'a>(
    title: &str,
    all: &str,
    link: fn(&str) -> Markup,
    mut rows: impl Iterator<Item = (&'a String, &'a String)>,
) -> Markup {
    let first = Vec::from_iter(rows.by_ref().take(RESULTS_MAX));
    let total = first.len() + rows.count();
    let content = html! {
        ul .findings {
            @for (name, remark) in &first { li { (link(name)) span .aside { (remark) } } }
        }
        @if total > first.len() { p { a href=(all) { "All " (number(total as u64)) } } }
    };
    html! { @if total > 0 { (card(title, &content)) } }
}

fn mail_links(session: &Session, text: &str) -> Markup {
    let is_address = text.split_once('@').is_some_and(|(local, _)| !local.is_empty());
    let link =
        |path, field, label| link_if_allowed(session, Inspect, &url(path, &[(field, text)]), label);
    html! {
        div .actions {
            (link("/mail", "to", "Mail to it"))
            (link("/mail", "from", "Mail from it"))
            (link("/quarantine", "to", "Quarantined mail to it"))
            (link("/quarantine", "from", "Quarantined mail from it"))
            (link("/mail/failures", "to", "Failed mail"))
            @if is_address {
                (link("/recipients", "address", "Check this recipient"))
                (link("/mail", "message_id", "Use as Message-ID"))
            } @else { (link("/blacklist", "find", "Blacklist")) }
        }
    }
}
