//! Groups the domains with delayed mail by their common cause, for the overview page. This module
//! does no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use mxfleet_state::Route;
use mxfleet_state::domains::Domain;
use mxfleet_state::incidents::{Cause, ProblemKind};

use super::links::{customer_link, domain_link};
use super::problem::{AttentionRow, FleetSignals, ResponsibleParty};
use super::snapshot::domain_path;
use crate::components::health::Health;
use crate::components::{percent_encode, pluralize, readable, reply, time};
use crate::console::healths::DomainHealthIndex;

/// The maximum number of causes that get a row; the most serious and those with the most mail come
/// first. The list of domains shows every problem.
const CAUSES_MAX: usize = 8;
/// The maximum number of domains that the row of one cause lists by name.
const NAMED_DOMAINS_MAX: usize = 3;
const PROBLEM_DOMAINS_PATH: &str = "/domains?status=problem";

/// The cause that the delayed domains of one row have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum CommonCause<'a> {
    /// These hosts of the fleet cannot deliver to many different servers.
    Hosts(Vec<&'a str>),
    /// One server has this problem. The server is identified by its route, or by the domain's name
    /// if the domain is routed by its own MX records.
    Server(String, Health),
}

/// Returns one problem for each cause of delayed mail, and one more that sums up the causes beyond
/// `CAUSES_MAX`.
pub(super) fn problems(signals: &FleetSignals<'_>) -> Vec<AttentionRow> {
    let FleetSignals { state, now, queues, .. } = *signals;
    let healths = DomainHealthIndex::new(state, now, queues.domains.deferred());
    let mut groups = BTreeMap::<_, Vec<&Domain>>::new();
    for domain in healths.delayed_domains() {
        let health = healths.delivery_health_of(domain);
        let shared = match (healths.incident(domain), &domain.route) {
            (Some(one), _) if one.cause == Cause::Host => CommonCause::Hosts(one.failing),
            // Whether a server is incompatible depends on the options of each domain, so such
            // domains are not grouped by route.
            (Some(one), _)
                if matches!(one.kind, ProblemKind::Incompatible | ProblemKind::Certificate) =>
            {
                CommonCause::Server(domain.name.clone(), health)
            }
            (Some(one), _) if one.route.is_second_route() => {
                CommonCause::Server(one.route.route.to_string(), health)
            }
            // Until an incident opens, it is not known which of two routes fails.
            (None, _) if domain.options.second_route.is_some() => {
                CommonCause::Server(domain.name.clone(), health)
            }
            (_, Route::Mx) => CommonCause::Server(domain.name.clone(), health),
            (_, route) => CommonCause::Server(route.to_string(), health),
        };
        groups.entry(shared).or_default().push(domain);
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    for (_, domains) in &mut groups {
        domains.sort_by_cached_key(|one| {
            (healths.delivery_health_of(one), Reverse(queues.domains.messages(&one.name)))
        });
    }
    // `domains[0]` is the worst domain of its group: no group is empty, and each was sorted above.
    groups.sort_by_cached_key(|(shared, domains)| {
        let is_minor = healths.delivery_health_of(domains[0]) == Health::Deferred;
        (
            matches!(shared, CommonCause::Server(..)),
            is_minor,
            Reverse(queued_messages(signals, &healths, domains)),
        )
    });
    let more = groups.split_off(groups.len().min(CAUSES_MAX));
    let rest = more.first().map(|(_, worst)| {
        let title = "More domains have problems".to_owned();
        AttentionRow {
            side: ResponsibleParty::Unknown,
            ..AttentionRow::new(
                healths.delivery_health_of(worst[0]).level(),
                title,
                PROBLEM_DOMAINS_PATH,
                "",
            )
        }
    });
    let rows = groups.iter().map(|(shared, domains)| row(signals, &healths, shared, domains));
    rows.chain(rest).collect()
}

fn queued_messages(
    signals: &FleetSignals<'_>,
    healths: &DomainHealthIndex<'_>,
    domains: &[&Domain],
) -> u64 {
    let queues = &signals.queues.domains;
    let delayed = |domain: &&Domain| match healths.incident(domain) {
        Some(incident) => queues.delayed_by(&incident),
        None => queues.messages(&domain.name),
    };
    domains.iter().map(delayed).sum()
}

fn row(
    signals: &FleetSignals<'_>,
    healths: &DomainHealthIndex<'_>,
    shared: &CommonCause<'_>,
    domains: &[&Domain],
) -> AttentionRow {
    let worst = domains[0];
    let (health, incident) = (healths.delivery_health_of(worst), healths.incident(worst));
    let incident = incident.as_ref();
    let (title, href) = match (shared, domains) {
        (CommonCause::Hosts(hosts), _) => (
            format!("{} cannot deliver to many servers", hosts.join(", ")),
            PROBLEM_DOMAINS_PATH.to_owned(),
        ),
        (CommonCause::Server(..), [one]) => {
            let second = incident.is_some_and(|it| it.route.is_second_route());
            let remark = if second { " (second route)" } else { "" };
            (format!("{}{remark}: {}", readable(&one.name), health.label()), domain_path(&one.name))
        }
        (CommonCause::Server(route, _), _) => {
            let href = format!(
                "{PROBLEM_DOMAINS_PATH}&find={}",
                percent_encode(&first_server(&incident.map_or(worst, |it| it.route).route))
            );
            (format!("{route}: {}", health.label()), href)
        }
    };
    let side = match incident.map(|one| one.cause) {
        Some(_) if health == Health::Failing(ProblemKind::Forbidden) => ResponsibleParty::Ours,
        Some(Cause::Host) => ResponsibleParty::Ours,
        Some(Cause::Server) => ResponsibleParty::Customer,
        Some(Cause::Path) | None => ResponsibleParty::Unknown,
    };
    let last_reply = signals.queues.domains.get(&worst.name).and_then(|row| row.reply());
    let since = domains.iter().filter_map(|one| Some(healths.incident(one)?.since)).min();
    let detail = html! {
        (pluralize(queued_messages(signals, healths, domains), "message")) " queued for " (render_affected(domains))
        @if let Some(since) = since { " since " (time(since)) }
        @if let Some(one) = incident.filter(|one| one.cause == Cause::Path) {
            ", only on " (one.failing.join(", "))
        }
        "."
        @if health == Health::Failing(ProblemKind::Forbidden) {
            " " code { "mxfleet doctor" } " names the option that allows it."
        }
        @if let Some(text) = incident.map(|one| one.reply).or(last_reply) { div { (reply(text)) } }
    };
    AttentionRow { level: health.level(), side, title, href, detail }
}

/// Returns the first server of `route`, as a search text that finds the domains with this route in
/// the list of domains.
fn first_server(route: &Route) -> String {
    match route {
        Route::Servers(servers) => servers.first().map(ToString::to_string).unwrap_or_default(),
        Route::MxOf { name, .. } | Route::Alias(name) => name.clone(),
        Route::Mx => String::new(),
    }
}

fn render_affected(domains: &[&Domain]) -> Markup {
    let customers: BTreeSet<&str> = domains.iter().map(|one| one.customer.as_str()).collect();
    let more = domains.len().saturating_sub(NAMED_DOMAINS_MAX) as u64;
    html! {
        @if domains.len() > 1 {
            @for (at, one) in domains.iter().take(NAMED_DOMAINS_MAX).enumerate() {
                @if at > 0 { ", " }
                (domain_link(&one.name))
            }
            @if more > 0 { " and " (pluralize(more, "more domain")) }
            " of "
        }
        @match customers.first().filter(|_| customers.len() == 1) {
            Some(id) => { "customer " (customer_link(id)) },
            None => { (pluralize(customers.len() as u64, "customer")) },
        }
    }
}
