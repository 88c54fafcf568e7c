//! Customers: their domains, incidents and blocked recipients.

use std::collections::HashMap;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Query};
use axum::response::{IntoResponse as _, Redirect};
use axum::routing::{get, post};
use maud::{Markup, html};
use mxfleet_cluster::{CustomerStatus, State, address_of_key, domain_of};
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::session::Session;
use super::{Console, Shown, page};
use crate::interface::admin::call::Call;
use crate::interface::admin::customers::{CustomerCall, CustomerFilter, CustomerRow, LinkRow};
use crate::interface::admin::domains::{DomainRow, rows_of_customer};
use crate::interface::admin::own::own;
use crate::interface::admin::page::Page;
use crate::interface::admin::protocol::word;
use crate::interface::admin::trace::{FleetTrace, TraceCall};
use crate::interface::web::{Level, mark, query_value, time};
use crate::reports::trace::Outcome;

/// Customers and domains that are shown.
const SHOWN_MAX: usize = 200;
/// Domains whose last delivery is looked up, and how long that may take.
const LOOKED_UP_MAX: usize = 10;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn router() -> Router<Console> {
    Router::new()
        .route("/customers", get(list))
        .route("/customers/{id}", get(show))
        .route("/customers/{id}/link", post(link).get(back))
}

#[derive(Deserialize)]
struct Wanted {
    #[serde(default)]
    find: String,
}

/// `GET /customers`
async fn list(session: Session, Query(Wanted { find }): Query<Wanted>) -> Shown {
    let find = find.trim().to_lowercase();
    // A domain or an address stands for its customer.
    let view = session.admin.cluster.view();
    if let Some(domain) = view.row_of(domain_of(&find)).or(view.row_of(&find)) {
        return Ok(Redirect::to(&format!("/customers/{}", domain.customer)).into_response());
    }
    let first = Page { after: None, limit: Some(SHOWN_MAX + 1) };
    let list = CustomerCall::List(CustomerFilter { contains: Some(find.clone()), page: first });
    let found: Vec<CustomerRow> = session.call(Call::Customer(list)).await?;
    let content = html! {
        h1 { "Customers" }
        form action="/customers" method="get" {
            label for="find" { "Name, domain or address" }
            div .field {
                input #find name="find" value=(find) maxlength="320" autocapitalize="off"
                    spellcheck="false";
                button { "Find" }
            }
        }
        ul .findings {
            @for row in found.iter().take(SHOWN_MAX) {
                li {
                    @let is_active = row.status == CustomerStatus::Active;
                    (mark(if is_active { Level::Good } else { Level::Issue }))
                    strong { a href={ "/customers/" (row.id) } { (row.id) } }
                    span .detail { (row.name) @if !is_active { ": " (word(row.status)) } }
                }
            }
        }
        @if found.len() > SHOWN_MAX { p .aside { "There are more. Search to find them." } }
    };
    Ok(page(&session, "Customers", "/customers", &content))
}

/// `GET /customers/ID`
async fn show(session: Session, Path(id): Path<String>) -> Shown {
    let show = CustomerCall::Show { id: id.clone() };
    let customer: CustomerRow = session.call(Call::Customer(show)).await?;
    let view = session.admin.cluster.view();
    let domains = rows_of_customer(&session.admin, &id, SHOWN_MAX);
    let delivered = last_deliveries(&session, &domains).await;
    let content = html! {
        h1 { (customer.name) }
        p .facts {
            span { (word(customer.status)) }
            span { "contacts: " (customer.contacts.join(", ")) }
            @if !customer.names.is_empty() { span { "MX names: " (customer.names.join(", ")) } }
        }
        h2 { "Domains" }
        ul .servers {
            @for (number, domain) in domains.iter().enumerate() {
                li { (domain_row(domain, delivered.get(&number))) }
            }
        }
        (blocked(&view, &id))
        h2 { "Customer page" }
        p { "A login link shows you what the customer sees." }
        form action={ "/customers/" (id) "/link" } method="post" { button { "Create a link" } }
    };
    Ok(page(&session, &customer.name, "/customers", &content))
}

/// The last message that the servers of the first domains accepted, by position. What takes too
/// long is left out.
async fn last_deliveries(session: &Session, domains: &[DomainRow]) -> HashMap<usize, FleetTrace> {
    let mut searches = JoinSet::new();
    for (number, domain) in domains.iter().take(LOOKED_UP_MAX).enumerate() {
        let call = Call::Trace(TraceCall {
            to: Some(format!("@{}", domain.name)),
            status: vec![Outcome::Delivered],
            limit: 1,
            ..TraceCall::default()
        });
        let session = session.clone();
        searches.spawn(async move { (number, session.call::<FleetTrace>(call).await.ok()) });
    }
    let mut found = HashMap::new();
    let all = async {
        while let Some(Ok((number, trace))) = searches.join_next().await {
            found.extend(trace.map(|trace| (number, trace)));
        }
    };
    if timeout(LOOKUP_TIMEOUT, all).await.is_err() {
        tracing::debug!("the last deliveries of some domains are not shown: timeout");
    }
    found
}

fn domain_row(domain: &DomainRow, delivered: Option<&FleetTrace>) -> Markup {
    let last = delivered.and_then(|found| found.rows.first()).map(|found| &found.row);
    html! {
        div .line {
            h3 { (domain.name) }
            span { a href={ "/?to=" (query_value(&domain.name)) } { "Mail" } }
        }
        @if let Some(route) = own(&domain.values.route) {
            p .facts { span { "delivered to " code { (route) } } }
        }
        @if let Some(incident) = &domain.observed.incident {
            p {
                (mark(Level::Issue)) " Its server has had a problem since " (incident.since) " ("
                (word(incident.problem)) "): " (incident.reply)
            }
        }
        @if let Some(window) = &domain.observed.maintenance {
            p { (mark(Level::Planned)) " Maintenance from " (window.starts) " to " (window.ends) }
        }
        @match (delivered, last) {
            (None, _) => {}
            (Some(_), None) => p { "No accepted mail was found in the available records." },
            (Some(_), Some(row)) => p {
                (mark(Level::Good)) " Its server last accepted mail on "
                (time(row.updated_us.unwrap_or(row.at_us) / 1000)) ": "
                (row.reply.as_deref().unwrap_or_default())
            }
        }
    }
}

fn blocked(view: &State, customer: &str) -> Markup {
    let domains = view.domains().of_customer(customer).map(|domain| domain.name.as_str()).collect();
    let now_ms = crate::base::system::clock::wall_ms();
    let mut rows: Vec<_> = view.blacklist().rejected_in(&domains, now_ms).collect();
    rows.retain(|row| row.listed_until_ms.is_some());
    rows.sort_by_key(|row| std::cmp::Reverse(row.last_ms));
    html! {
        h2 { "Blocked recipients" }
        @if rows.is_empty() { p { (mark(Level::Good)) " None." } }
        ul .findings {
            @for row in rows.iter().take(SHOWN_MAX) {
                li {
                    @let address = address_of_key(row.address);
                    a href={ "/recipients?address=" (query_value(&address)) } { (address) }
                    span .detail { "last rejected on " (time(row.last_ms)) }
                }
            }
        }
        @if rows.len() > SHOWN_MAX { p .aside { "And " (rows.len() - SHOWN_MAX) " more." } }
    }
}

/// `POST /customers/ID/link`
async fn link(session: Session, Path(id): Path<String>) -> Shown {
    let row: LinkRow = session.call(Call::Customer(CustomerCall::Link { id })).await?;
    let content = html! {
        h1 { "Login link" }
        p { "Anyone with this link can see the page of " (row.customer) " until " (row.ends) "." }
        p { a href=(row.link) { (row.link) } }
    };
    Ok(page(&session, "Login link", "/customers", &content))
}

/// A restarted browser repeats a submitted form as GET.
async fn back(Path(id): Path<String>) -> Redirect {
    Redirect::to(&format!("/customers/{}", query_value(&id)))
}
