//! The console page that lists queued mail by domain.

use axum::Router;
use axum::extract::{Query, Request};
use axum::response::{IntoResponse as _, Redirect};
use axum::routing::get;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::permission::Permission;
use mxfleet_admin::queue::{Conditions, FromHosts, QueueCall, QueueChanged, Scope, Selection};
use mxfleet_base::smtp::AddressSearch;
use mxfleet_state::domains::Domain;
use serde::Deserialize;

use super::domain_search::DomainSearch;
use super::links::{customer_link, domain_link};
use super::session::Session;
use super::snapshot::link_if_allowed;
use super::{Console, PageResult, page};
use crate::components::health::Health;
use crate::components::queued::DomainQueue;
use crate::components::time_format::age;
use crate::components::{
    Table, TableQuery, domain_search, heading, incomplete_alert, number, percent_encode,
    post_button, reply, tiles, url,
};
use crate::console::healths::DomainHealthIndex;
use crate::shared::{Visit as _, results};

pub(super) fn router() -> Router<Console> {
    Router::new().route("/queue", get(show).post(retry))
}

struct Row<'a> {
    queued: &'a DomainQueue,
    domain: Option<&'a Domain>,
    health: Health,
}

impl Row<'_> {
    fn customer(&self) -> &str {
        self.domain.map_or("", |domain| &domain.customer)
    }
}

/// Handles `GET /queue`: shows the queued mail of all hosts by domain.
async fn show(session: Session, Query(listing): Query<TableQuery>) -> PageResult {
    let (needle, listing) = (listing.needle(), listing.with_default_sort("-messages"));
    // The rows are whole domains, so they cannot say whether mail waits for one address.
    let messages = url("/mail", &[("result", "waiting"), ("to", &needle)]);
    let is_address = matches!(
        AddressSearch::new(&needle, ""),
        AddressSearch::Mailbox { .. } | AddressSearch::Unfinished { .. }
    );
    if is_address {
        return Ok(Redirect::to(&messages).into_response());
    }
    let (queues, state) = (session.queues(Scope::default()).await?, &session.fleet.state);
    let healths = DomainHealthIndex::new(state, session.fleet.now, queues.domains.deferred());
    let rows = queues.domains.iter().map(|queued| {
        let domain = state.domains().get(&queued.name).filter(|_| !queued.is_generated);
        let own = if queued.is_deferred { Health::Deferred } else { Health::Ok };
        Row {
            queued,
            domain,
            health: domain.map_or(own, |domain| healths.delivery_health_of(domain)),
        }
    });
    let search = DomainSearch::new(state, &needle);
    let rows = rows.filter(|row| {
        search.finds_queue(state, &row.queued.name) || row.customer().contains(&needle)
    });
    let if_empty = if queues.total.messages == 0 {
        "The queue is empty."
    } else {
        "No domain or customer with queued mail matches."
    };
    let total = &queues.total;
    let content = html! {
        (heading(&[], "Queue", &html! {}))
        (incomplete_alert(&queues.problems))
        (tiles(&[
            ("Messages", total.messages),
            ("Domains", queues.domains.iter().len() as u64),
            ("Held by operators", total.held),
            ("Without a copy", total.whole.unwrap_or_default().without_copy),
        ]))
        (listing.search_form("/queue", "Domain, address or customer", &html! {}))
        (table(&session, &needle, if_empty).render_page(rows.collect(), "/queue", &listing))
        @if !needle.is_empty() && total.messages > 0 {
            p { (link_if_allowed(&session, Permission::Inspect, &messages, "Search the recipients instead")) }
        }
    };
    Ok(page(&session, "Queue", "/queue", &content))
}

fn table<'a>(session: &Session, find: &'a str, if_empty: &'a str) -> Table<'a, Row<'a>> {
    let shows_mail = session.has(Permission::Inspect);
    let table = Table::<Row<'_>>::new("Queue", if_empty)
        .column("Domain", move |row| domain_cell(row, shows_mail))
        .sortable_by(|a, b| a.queued.name.cmp(&b.queued.name))
        .column(
            "Customer",
            |row| html! { @if row.domain.is_some() { (customer_link(row.customer())) } },
        )
        .sortable_by(|a, b| a.customer().cmp(b.customer()))
        .column("Status", |row| row.health.status())
        .sortable_by(|a, b| a.health.cmp(&b.health))
        .count_column("Messages", |row| row.queued.messages)
        .column("Oldest", |row| html! { @if let Some(s) = row.queued.oldest_seconds { (age(s)) } })
        .sortable_by(|a, b| b.queued.oldest_seconds.cmp(&a.queued.oldest_seconds))
        .column("Hosts", |row| html! { (row.queued.hosts.join(", ")) })
        .text_column("Reason", |row| reply(row.queued.reply().unwrap_or_default()));
    if !session.caller.may_call(&retry_call(String::new())) {
        return table;
    }
    table.actions(move |row| {
        let button = html! {
            button .quiet .small name="domain" value=(row.queued.name) {
                "Deliver now" span .unseen { " to " (row.queued.name) }
            }
        };
        post_button("/queue", &[("find", find)], &button)
    })
}

fn domain_cell(row: &Row<'_>, shows_mail: bool) -> Markup {
    let DomainQueue { name, held, .. } = row.queued;
    let to = domain_search(name);
    html! {
        @if row.domain.is_some() {
            (domain_link(name))
            @if shows_mail {
                small {
                    a href={ "/mail?result=waiting&to=" (percent_encode(&to)) } {
                        "messages" span .unseen { " to " (name) }
                    }
                    @if *held > 0 { ", " (number(*held)) " held" }
                }
            }
        } @else { (name) }
    }
}

pub(super) fn retry_call(domain: String) -> Call {
    let selection = Selection { conditions: Conditions::domain(domain), ..Selection::default() };
    Call::Queues(QueueCall::Retry(selection).into())
}

#[derive(Deserialize)]
struct RetryForm {
    domain: String,
    /// The search to return to.
    #[serde(default)]
    find: String,
}

/// Handles `POST /queue`: retries the queued mail of one domain now.
async fn retry(session: Session, request: Request) -> PageResult {
    let RetryForm { domain, find } = session.parse_form(request).await?;
    let done: FromHosts<QueueChanged> = session.call(retry_call(domain)).await?;
    Ok(results::retried(&done).redirect(&url("/queue", &[("find", &find)])))
}
