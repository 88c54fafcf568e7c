//! The customer page that lists the recipients that the customer's server has rejected, and
//! unblocks them.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use axum::extract::Request;
use axum::http::StatusCode;
use maud::{Markup, html};
use mxfleet_admin::permission::Permission;
use mxfleet_admin::queue::Conditions;
use mxfleet_base::system::clock::wall_time;
use mxfleet_state::blacklist::RejectedRecipient;
use mxfleet_state::domain_of;
use mxfleet_state::domains::address_of_key;
use mxfleet_util::UnixTime;
use serde::Deserialize;

use super::Login;
use super::frame::Confirmation;
use super::visit::{CustomerRequest, PageResult};
use crate::components::{Level, Table, TableQuery, percent_encode, pluralize, status, time};

/// The maximum number of rejected recipients that the page of one domain shows.
const DOMAIN_PAGE_ROWS_MAX: usize = 5;

/// Handles `GET /customer/SECRET/blacklist`: lists the rejected recipients of all the customer's
/// domains.
pub(super) async fn show(visit: CustomerRequest) -> PageResult {
    let _turn = visit.page_turn().await?;
    let listing: TableQuery = visit.query();
    let content =
        visit.read_blocking(move |login| render_all(login, &listing, wall_time())).await?;
    Ok(visit.page("Blacklist", "/blacklist", &content))
}

pub(super) fn render_all(login: &Login, listing: &TableQuery, now: UnixTime) -> Markup {
    let names: BTreeSet<&str> = login.domains().map(|domain| domain.name.as_str()).collect();
    let (needle, path) = (listing.needle(), format!("{}/blacklist", login.path()));
    let mut rows = rejected(login, &names, now);
    let has_any = !rows.is_empty();
    rows.retain(|row| address_of_key(row.address).contains(&needle));
    let none = if has_any { "No recipient matches." } else { "No recipient is blacklisted." };
    html! {
        p .aside {
            "If your server repeatedly rejects a recipient as unknown, we reject its mail for some \
             days. Remove a recipient from the list to receive its mail again."
        }
        @if has_any { (listing.search_form(&path, "Recipient or domain", &html! {})) }
        (table(login, none, "/unblock".to_owned()).render_page(rows, &path, listing))
    }
}

/// Renders the first few rejected recipients of `domain`, with a link to the full list.
pub(super) fn render_for_domain(login: &Login, domain: &str, now: UnixTime) -> Markup {
    let names = BTreeSet::from([domain]);
    let rows = rejected(login, &names, now);
    let first = rows.get(..DOMAIN_PAGE_ROWS_MAX).unwrap_or(&rows);
    let action = format!("/unblock?domain={}", percent_encode(domain));
    let find = domain.strip_prefix('*').map_or_else(|| format!("@{domain}"), str::to_owned);
    html! {
        (table(login, "No recipient is blacklisted.", action).render_all(first))
        @if rows.len() > first.len() {
            p {
                a href={ (login.path()) "/blacklist?find=" (percent_encode(&find)) } {
                    "All " (pluralize(rows.len() as u64, "recipient"))
                }
            }
        }
    }
}

/// Returns the rejected recipients of `domains`: blacklisted recipients first, and then the most
/// recently rejected.
fn rejected<'a>(
    login: &'a Login,
    domains: &'a BTreeSet<&str>,
    now: UnixTime,
) -> Vec<RejectedRecipient<'a>> {
    let mut rows: Vec<_> = login.tables.blacklist().rejected_in(domains, now).collect();
    rows.sort_unstable_by_key(|row| (Reverse((row.listed_until, row.last_at)), row.address));
    rows
}

/// Creates the table of rejected recipients. Its "Remove" buttons post to `action`, which is
/// relative to the path of the login link.
fn table<'a>(login: &'a Login, none: &'a str, action: String) -> Table<'a, RejectedRecipient<'a>> {
    let table = Table::<RejectedRecipient<'a>>::new("Blacklist", none)
        .column("Recipient", |row| html! { (address_of_key(row.address)) })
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
    if !login.may_change(Permission::Support) {
        return table;
    }
    table.actions(move |row| {
        html! {
            form action={ (login.path()) (action) } method="post" {
                button .quiet .small name="address" value=(row.address)
                    aria-label={ "Remove " (address_of_key(row.address)) } { "Remove" }
            }
        }
    })
}

#[derive(Deserialize)]
struct UnblockForm {
    address: String,
}

/// The query parameter that names the domain page on which "Remove" was pressed, so that the
/// browser can return there.
#[derive(Default, Deserialize)]
struct ReturnToQuery {
    domain: String,
}

/// Handles `POST /customer/SECRET/unblock`: removes a recipient from the blacklist. If mail is kept
/// for the recipient, the next page offers to deliver that mail.
pub(super) async fn unblock(visit: CustomerRequest, request: Request) -> PageResult {
    let UnblockForm { address } = visit.parse_form(request).await?;
    let CustomerRequest { shared, login, .. } = &visit;
    if login.domain(domain_of(&address)).is_none() {
        let why = "This recipient is not in one of your domains.";
        return Err(visit.error_page(StatusCode::NOT_FOUND, why));
    }
    // Skip the change of the replicated state if the recipient has no recorded rejections.
    if login.tables.blacklist().has_rejections(&address) {
        let _turn = visit.change_turn().await?;
        let unblocked =
            shared.portal.links.unblock(&login.secret, &login.customer, address.clone()).await;
        unblocked.map_err(|error| visit.failed_change_page(&error))?;
    }
    let to = address_of_key(&address).into_owned();
    let its_mail =
        Conditions { to: Some(to.clone()), owner: Some(login.owner()), ..Conditions::kept() };
    let kept = visit.fleet_queues(&visit.actor()).kept_summary(its_mail).await;
    let back = match login.domain(&visit.query::<ReturnToQuery>().domain) {
        _ if kept.is_ok_and(|kept| kept.result.messages > 0) => {
            format!("{}/failures?to={}", login.mail_path(), percent_encode(&to))
        }
        Some(domain) => login.domain_path(&domain.name),
        None => format!("{}/blacklist", login.path()),
    };
    Ok(visit.confirm_change(&back, Confirmation::Unblocked))
}
