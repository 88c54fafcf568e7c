//! The page of the blacklist. Operators see the blacklisted recipients of all customers. A customer
//! also sees those on their way there, and can remove them.

use std::cmp::Reverse;

use axum::extract::Query;
use maud::{Markup, html};
use mxfleet_admin::blacklist::BlacklistView;
use mxfleet_admin::pages::PageCall;
use mxfleet_admin::permission::Permission;
use mxfleet_admin::run_blocking;
use mxfleet_state::blacklist::RejectedRecipient;
use mxfleet_state::domains::address_of_key;
use serde::Deserialize;

use super::{PageResult, Visit};
use crate::components::{
    Level, Table, TableQuery, alert, domain_search, heading, percent_encode, pluralize,
    post_button, readable, status, time,
};

/// The maximum number of rejected recipients that the page of one domain shows.
const DOMAIN_PAGE_ROWS_MAX: usize = 5;
const NONE_FOUND: &str = "No blacklisted recipient matches.";
/// Explains why a search can list another address than the one that was typed.
const APPLIES: &str = "An entry also applies to the same address in an alias domain, and with an \
    extension such as +shop.";
const NONE_LISTED: &str = "No recipient is blacklisted.";

#[derive(Deserialize)]
pub(super) struct CustomerFilter {
    #[serde(default)]
    customer: String,
}

/// The rejected recipients of a customer, with the URL path of its pages.
pub(crate) struct CustomerList {
    view: BlacklistView,
    base: String,
    may_remove: bool,
}

/// Handles `GET /blacklist`: shows a searchable table of recipients.
pub(super) async fn show<V: Visit>(
    visit: V,
    Query(listing): Query<TableQuery>,
    Query(CustomerFilter { customer }): Query<CustomerFilter>,
) -> PageResult {
    let _turn = visit.page_turn().await?;
    let view = visit
        .caller()
        .ask(PageCall::Blacklist { domain: None, find: Some(listing.find.clone()) })
        .await;
    let view = view.map_err(|error| visit.failed_read(&error))?;
    let rendered = if visit.is_customer() {
        let list = CustomerList::new(&visit, view);
        run_blocking(move || list.render(&listing)).await
    } else {
        run_blocking(move || render_for_operator(&view, listing, &customer)).await
    };
    let (head, content) = rendered.map_err(|error| visit.failed_read(&error))?;
    Ok(visit.page("Blacklist", "/blacklist", &head, &content))
}

/// Renders the heading and the body. If `customer` is not empty, only that customer's recipients
/// are shown.
fn render_for_operator(
    view: &BlacklistView,
    listing: TableQuery,
    customer: &str,
) -> (Markup, Markup) {
    let (needle, listing) = (listing.needle(), listing.with_default_sort("-until"));
    let rows = view.recipients().filter(|row| {
        row.listed_until.is_some()
            && (customer.is_empty() || view.customer_of(row) == Some(customer))
    });
    let is_all = needle.is_empty() && customer.is_empty();
    let if_empty = if is_all { NONE_LISTED } else { NONE_FOUND };
    let link =
        |path: &str, name: &str| html! { a href={ (path) (percent_encode(name)) } { (name) } };
    let table = Table::<RejectedRecipient<'_>>::new("Blacklist", if_empty)
        .column("Recipient", |row| {
            link("/recipients?address=", &readable(&address_of_key(row.address)))
        })
        .sortable_by(|a, b| a.address.cmp(b.address))
        .column("Customer", |row| {
            view.customer_of(row).map(|id| link("/customers/", id)).unwrap_or_default()
        })
        .column("Last rejection", |row| time(row.last_at))
        .column("Until", |row| row.listed_until.map(time).unwrap_or_default())
        .sortable_by(|a, b| a.listed_until.cmp(&b.listed_until));
    let (title, path) = match customer {
        "" => ("Blacklist".to_owned(), "/blacklist".to_owned()),
        id => (format!("Blacklist of {id}"), format!("/blacklist?customer={}", percent_encode(id))),
    };
    let keep = html! {
        @if !customer.is_empty() { input type="hidden" name="customer" value=(customer); }
    };
    let check = html! { a .button .quiet href="/recipients" { "Check a recipient" } };
    let frozen = view.frozen_domains();
    let content = html! {
        @if !frozen.is_empty() {
            (alert(Level::Reduced, &html! {
                "No more recipients are blacklisted in these frozen domains: " (frozen.join(", "))
            }))
        }
        p .aside { "We reject mail to these recipients, because their servers keep doing so. " (APPLIES) }
        (listing.search_form("/blacklist", "Recipient or domain", &keep))
        (table.render_page(rows.collect(), &path, &listing))
    };
    (heading(&[], &title, &check), content)
}

impl CustomerList {
    pub(crate) fn new(visit: &impl Visit, view: BlacklistView) -> Self {
        let may_remove = visit.caller().identity().has(Permission::Support);
        Self { view, base: visit.base().to_owned(), may_remove }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.view.recipients().next().is_none()
    }

    /// Renders the heading and the body.
    fn render(&self, listing: &TableQuery) -> (Markup, Markup) {
        let (rows, path) = (self.rows(), format!("{}/blacklist", self.base));
        let is_search = !listing.needle().is_empty();
        let (has_any, none) =
            (is_search || !rows.is_empty(), if is_search { NONE_FOUND } else { NONE_LISTED });
        let content = html! {
            p .aside {
                "If your server repeatedly rejects a recipient as unknown, we reject its mail for \
                 some days. Unblock a recipient to receive its mail again. " (APPLIES)
            }
            @if has_any { (listing.search_form(&path, "Recipient or domain", &html! {})) }
            (self.table(none, "/unblock".to_owned()).render_page(rows, &path, listing))
        };
        (heading(&[], "Blacklist", &html! {}), content)
    }

    /// Renders the first few recipients for the page of their `domain`, with a link to all.
    pub(crate) fn render_first(&self, domain: &str) -> Markup {
        let rows = self.rows();
        let first = rows.get(..DOMAIN_PAGE_ROWS_MAX).unwrap_or(&rows);
        let action = format!("/unblock?domain={}", percent_encode(domain));
        let find = domain_search(domain);
        html! {
            (self.table(NONE_LISTED, action).render_all(first))
            @if rows.len() > first.len() {
                p {
                    a href={ (self.base) "/blacklist?find=" (percent_encode(&find)) } {
                        "All " (pluralize(rows.len() as u64, "recipient"))
                    }
                }
            }
        }
    }

    /// Returns the blacklisted recipients first, and then the most recently rejected.
    fn rows(&self) -> Vec<RejectedRecipient<'_>> {
        let mut rows: Vec<_> = self.view.recipients().collect();
        rows.sort_unstable_by_key(|row| (Reverse((row.listed_until, row.last_at)), row.address));
        rows
    }

    /// Creates the table. Its "Unblock" buttons post to `action` below the customer's path.
    fn table<'a>(&'a self, none: &'a str, action: String) -> Table<'a, RejectedRecipient<'a>> {
        let table = Table::<RejectedRecipient<'a>>::new("Blacklist", none)
            .column("Recipient", |row| html! { (readable(&address_of_key(row.address))) })
            .sortable_by(|a, b| a.address.cmp(b.address))
            .column("Status", |row| match row.listed_until {
                Some(until) => html! {
                    (status(Level::Issue, "blacklisted")) small { "until " (time(until)) }
                },
                None => status(Level::Reduced, "not blacklisted yet"),
            })
            .column("Last rejection", |row| time(row.last_at))
            .sortable_by(|a, b| a.last_at.cmp(&b.last_at))
            .count_column("Rejections", |row| row.times as u64);
        if !self.may_remove {
            return table;
        }
        table.actions(move |row| {
            let button = html! {
                button .quiet .small name="address" value=(row.address)
                    aria-label={ "Unblock " (address_of_key(row.address)) } { "Unblock" }
            };
            post_button(&format!("{}{action}", self.base), &[], &button)
        })
    }
}
