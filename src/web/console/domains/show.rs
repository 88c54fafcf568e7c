//! The console page with the details of one domain.

use axum::extract::{Path, Query};
use axum::response::Redirect;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::domains::{DomainArgs, DomainValues};
use mxfleet_admin::pages::PageCall;
use mxfleet_admin::permission::Permission;
use mxfleet_admin::queue::Scope;
use mxfleet_admin::stats::StatsCall;
use mxfleet_service::mx::advice::MxCheck;
use mxfleet_state::domains::Domain;
use mxfleet_state::recipients::RecipientList;

use super::super::PageResult;
use super::super::links::{customer_link, domain_link};
use super::super::queue::retry_call;
use super::super::session::Session;
use super::super::snapshot::{
    FleetSnapshot, PageFilters, button_if_allowed, danger_if_allowed, domain_path, link_if_allowed,
};
use super::change::{remove_call, set_call};
use super::{find_domain, list, mail_path, maintenance, options, probe};
use crate::components::health::Health;
use crate::components::prose::unicode;
use crate::components::time_format::age;
use crate::components::{
    Level, alert, card, domain_search, empty_state, heading, mx_records, number, outages,
    percent_encode, pluralize, post_button, properties, readable, time, url,
};
use crate::console::healths::DomainHealthIndex;
use crate::shared::results;

/// The maximum number of alias domains that the page lists by name. The customer's page lists all
/// aliases.
const ALIASES_MAX: usize = 10;

/// Handles `GET /domains/NAME`: shows the domain's status, options, MX records, queue, traffic and
/// outages.
pub(super) async fn show(
    session: Session,
    Path(name): Path<String>,
    Query(chosen): Query<PageFilters>,
) -> PageResult {
    let state = &session.fleet.state;
    let domain = find_domain(&session, state, &name)?.clone();
    let (name, path) = (domain.name.clone(), domain_path(&domain.name));
    let of = StatsCall { domain: Some(name.clone()), ..StatsCall::default() };
    let scope = Scope { domain: Some(name.clone()), ..Scope::default() };
    let records = PageCall::MxRecords { domain: name.clone(), wait_max: MxCheck::SHORT_TIMEOUT };
    let (check, standing, traffic) = tokio::join!(
        session.ask::<MxCheck>(records),
        FleetSnapshot::load(&session, scope),
        chosen.traffic(&session, &path, of)
    );
    let check = check?;
    let content = move |standing: &FleetSnapshot, healths: &DomainHealthIndex<'_>| {
        let (state, now) = (&standing.state, standing.now.time());
        let records = html! {
            (mx_records::render(state.names(), &check))
            div .actions { a .button .quiet href={ (path) "/dns" } { "All DNS records" } }
        };
        let health = healths.delivery_health_of(&domain).min(Health::from_mx_status(check.status));
        let beside = html! { (health.status()) (buttons(&standing.session, &domain)) };
        html! {
            (heading(&[("/domains", "Domains")], &readable(&domain.name), &beside))
            (standing.missing_queues_alert())
            (mx_records::dead_mx_alert(&check))
            (standing.delay_alert(healths, &domain, true))
            (announcements(standing, &domain))
            div .columns {
                (card("Details", &details(standing, &domain)))
                div {
                    (card("Queue", &queue(standing, &domain)))
                    div #dns { (card("MX records", &records)) }
                }
            }
            (card("Outages", &outages(&state.outages().of_routes(&domain), now)))
            (traffic)
        }
    };
    standing?.page(&name, "/domains", content).await
}

fn buttons(session: &Session, domain: &Domain) -> Markup {
    let to = |page: &str| format!("{}/{page}", domain_path(&domain.name));
    let maintain = maintenance::call(&domain.name, None, None);
    html! {
        (button_if_allowed(session, &Call::Probe(probe::call(&domain.name)), &to("test"), "Test server"))
        (button_if_allowed(session, &set_call(DomainArgs::default()), &to("edit"), "Edit"))
        @if domain.alias_of().is_none() {
            (button_if_allowed(session, &maintain, &to("maintenance"), "Maintenance"))
        }
        (danger_if_allowed(session, &remove_call(&domain.name), &to("remove"), "Remove"))
    }
}

fn announcements(standing: &FleetSnapshot, domain: &Domain) -> Markup {
    let server = domain.target_name();
    html! {
        @if standing.is_suspended(&domain.customer) {
            (alert(Level::Reduced, &html! {
                "Its customer is suspended, so new mail is rejected temporarily."
            }))
        }
        @if let Some(window) = maintenance::window(&standing.state, server, standing.now.time()) {
            (alert(Level::Planned, &html! {
                "Maintenance from " (time(window.starts_at)) " to " (time(window.ends_at))
                ". Mail stays queued meanwhile."
            }))
        }
    }
}

fn details(standing: &FleetSnapshot, domain: &Domain) -> Markup {
    let (state, name) = (&standing.state, &domain.name);
    let target = state.domains().target(domain);
    let list = state.recipients().list(name).or(state.recipients().list(&target.name));
    let size = |list: Option<&RecipientList>| {
        html! {
            @match list {
                Some(list) => {
                    (pluralize(list.exact_len() as u64, "recipient"))
                    @let patterns = list.patterns_len() as u64;
                    @if patterns > 0 { ", " (pluralize(patterns, "pattern")) }
                }
                None => { "none" }
            }
        }
    };
    let second = state.domains().second_route(domain).map(|second| html! {
        div { (second.route) }
        small { "TLS: " (second.options.tls) "; moved: " (size(state.recipients().list(&second.name))) }
    });
    let aliases = state.domains().aliases_of(name);
    let aliases = html! {
        @for alias in aliases.iter().take(ALIASES_MAX) { div { (domain_link(alias)) } }
        @if aliases.len() > ALIASES_MAX { "and " (aliases.len() - ALIASES_MAX) " more" }
    };
    let mut rows = vec![
        ("In DNS", html! { @if unicode(name).is_some() { (name) } }),
        ("Customer", customer_link(&domain.customer)),
        ("Route", list::route(&domain.route)),
        ("Second route", second.unwrap_or_default()),
        ("Aliases", aliases),
        ("Recipient list", size(list)),
    ];
    // An alias domain uses the options of its target except for MTA-STS: each domain has its own MX
    // records, and so its own policy.
    let mta_sts = DomainValues::of(domain).mta_sts;
    let values = DomainValues { mta_sts, ..DomainValues::of(target) };
    rows.extend(options::properties(&values));
    let blacklist = url("/blacklist", &[("find", &domain_search(name))]);
    html! {
        (properties(&rows))
        div .actions {
            (link_if_allowed(&standing.session, Permission::Inspect, &mail_path(name), "Search mail"))
            (link_if_allowed(&standing.session, Permission::Inspect, &blacklist, "Blacklisted recipients"))
            (link_if_allowed(&standing.session, Permission::Audit, &format!("/audit?find={}", percent_encode(name)), "Audit log"))
        }
    }
}

fn queue(standing: &FleetSnapshot, domain: &Domain) -> Markup {
    let Some(queued) = standing.queued(domain) else {
        let is_known = standing.queues.problems.is_empty();
        return empty_state(if is_known {
            "No mail is queued."
        } else {
            "No queued mail is known."
        });
    };
    let messages = html! {
        @let count = pluralize(queued.messages, "message");
        @if standing.session.has(Permission::Inspect) {
            a href={ (mail_path(&queued.name)) "&result=waiting" } { (count) }
        } @else { (count) }
        @if queued.held > 0 { ", " (number(queued.held)) " held" }
    };
    html! {
        (properties(&[
            ("Queued", messages),
            ("Oldest", html! { @if let Some(seconds) = queued.oldest_seconds { (age(seconds)) } }),
            ("Hosts", html! { (queued.hosts.join(", ")) }),
        ]))
        @if standing.session.caller.may_call(&retry_call(queued.name.clone())) {
            @let action = format!("{}/deliver", domain_path(&domain.name));
            div .actions { (post_button(&action, &[], &html! { button { "Deliver now" } })) }
        }
    }
}

/// Handles `POST /domains/NAME/deliver`: retries the domain's queued mail now.
pub(super) async fn deliver(session: Session, Path(name): Path<String>) -> PageResult {
    let state = &session.fleet.state;
    let domain = find_domain(&session, state, &name)?;
    let call = retry_call(state.domains().target(domain).name.clone());
    Ok(results::retried(&session.call(call).await?).redirect(&domain_path(&domain.name)))
}

/// Redirects a GET of the form's URL to the domain's page, because a restarted browser repeats a
/// submitted form as a GET.
pub(super) async fn redirect_to_domain(Path(name): Path<String>) -> Redirect {
    Redirect::to(&domain_path(&name))
}
