//! The customer's home page: what needs attention, and a row for each domain.

use std::time::Duration;

use maud::{Markup, html};
use mxfleet_admin::stats::Period;
use mxfleet_state::Route;
use mxfleet_state::domains::Domain;
use tokio::time::timeout;

use super::checks::DnsCheckCache;
use super::visit::CustomerRequest;
use super::{Login, dns, figures, incidents, migration};
use crate::components::health::Health;
use crate::components::queued::Queues;
use crate::components::{Table, TableQuery, card, heading, incomplete_alert, readable, time};
use crate::shared::{PageResult, Visit as _};

/// A customer with at most this many domains gets no search field, and sees its DNS advice on the
/// overview.
const FEW_DOMAINS_MAX: usize = 10;
/// How long the overview waits for DNS lookups if some domain has no cached result.
const UNCACHED_DNS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the overview waits for fresh DNS lookups if every domain has a cached result.
const CACHED_DNS_TIMEOUT: Duration = Duration::from_millis(100);

/// The data from which the customer's home page is rendered.
pub(super) struct Overview {
    pub(super) queues: Queues,
    pub(super) checks: DnsCheckCache,
    pub(super) totals: Markup,
    pub(super) listing: TableQuery,
}

/// Handles `GET /customer/SECRET`: shows the customer's domains with their status.
pub(super) async fn show(visit: CustomerRequest) -> PageResult {
    let CustomerRequest { shared, caller, login, .. } = &visit;
    let checks = &shared.work.checks;
    let few: Vec<Domain> = few_domains(login).into_iter().flatten().cloned().collect();
    let is_known = few.iter().all(|domain| checks.get(domain).is_some());
    let lookups = async {
        let lookups = checks.refresh(caller, few)?;
        timeout(if is_known { CACHED_DNS_TIMEOUT } else { UNCACHED_DNS_TIMEOUT }, lookups)
            .await
            .ok()
    };
    let _turn = visit.page_turn_after(lookups).await?;
    let (stats, mut queues) = figures::load(&visit, Period::Month, None).await?;
    let totals = figures::totals(&stats, Period::Month, queues.total.messages);
    if queues.problems.is_empty() {
        queues.problems = stats.problems;
    }
    let overview = Overview { queues, checks: checks.clone(), totals, listing: visit.query() };
    let content = visit.read_blocking(move |login| overview.render(login)).await?;

    let head = heading(&[], &format!("Mail for {}", login.customer().name), &html! {});
    Ok(visit.page("Domains", "", &head, &content))
}

/// Returns all domains of the customer, or `None` if it has more than `FEW_DOMAINS_MAX`.
fn few_domains(login: &Login) -> Option<Vec<&Domain>> {
    let first: Vec<_> = login.domains().take(FEW_DOMAINS_MAX + 1).collect();
    (first.len() <= FEW_DOMAINS_MAX).then_some(first)
}

impl Overview {
    /// Renders the body of the overview. A domain without a cached DNS check gets the MX status of
    /// the last survey.
    pub(super) fn render(&self, login: &Login) -> Markup {
        let Self { queues, checks, totals, listing } = self;
        let (needle, few) = (listing.needle(), few_domains(login));
        let open: Vec<_> =
            login.non_alias_domains().flat_map(|domain| login.incidents(domain)).collect();
        let found = login.domains().filter(|domain| {
            domain.name.contains(&needle) || readable(&domain.name).contains(&needle)
        });
        let records = |domain: &Domain| match checks.get(domain) {
            Some(records) => records.mx.status,
            None => login.public.names().mx_status(&domain.name),
        };
        let rows: Vec<_> =
            found.map(|domain| (domain, login.health(domain, queues, records(domain)))).collect();
        let none =
            if needle.is_empty() { "You have no domains yet." } else { "No domain matches." };
        let table = Table::<(&Domain, Health)>::new("Domains", none)
            .column("Domain", |(domain, _)| {
                html! { a href=(login.domain_path(&domain.name)) { (readable(&domain.name)) } }
            })
            .sortable_by(|a, b| a.0.name.cmp(&b.0.name))
            .column("Status", |(domain, health)| {
                html! { (health.status()) (maintenance(login, domain)) }
            })
            .sortable_by(|a, b| (a.1, &a.0.name).cmp(&(b.1, &b.0.name)))
            .text_column("Delivered to", |(domain, _)| route(domain))
            .count_column("Queued", |(domain, _)| queues.domains.messages(&domain.name));
        let path = &login.path;
        html! {
            (incidents::banner(login, &open, queues, ""))
            (migration::required_changes(login))
            (incomplete_alert(&queues.problems))
            (dns_advice(login, checks, few.as_deref().unwrap_or_default()))
            @if few.is_none() { (listing.search_form(path, "Domain", &html! {})) }
            (table.render_page(rows, path, &listing.clone().with_default_sort("status")))
            (totals)
        }
    }
}

/// Describes for the customer where the mail of `domain` is delivered.
pub(super) fn route(domain: &Domain) -> Markup {
    html! {
        @if let Some(target) = domain.alias_of() {
            "the same recipients at " (target)
        } @else if domain.route == Route::Mx {
            "your own MX hosts (we are the backup MX)"
        } @else {
            (domain.route)
        }
        @if let Some(second) = domain.options.second_route.as_ref().filter(|_| domain.alias_of().is_none()) {
            ", and for moved mailboxes to " (second)
        }
    }
}

fn maintenance(login: &Login, domain: &Domain) -> Markup {
    let now = login.now.time();
    match login.maintenance(domain).filter(|window| now < window.ends_at) {
        Some(window) if now < window.starts_at => {
            html! { small { "maintenance from " (time(window.starts_at)) } }
        }
        Some(window) => html! { small { "until " (time(window.ends_at)) } },
        None => html! {},
    }
}

/// Renders the card with the DNS records that `domains` must change, or nothing if no change is
/// needed.
fn dns_advice(login: &Login, checks: &DnsCheckCache, domains: &[&Domain]) -> Markup {
    let changes = domains.iter().filter_map(|domain| {
        let changes = dns::render_changes(&*checks.get(domain)?);
        (!changes.0.is_empty()).then_some((&domain.name, changes))
    });
    let changes: Vec<_> = changes.collect();
    let list = html! {
        @for (name, lines) in &changes {
            details open[changes.len() == 1] {
                summary { (readable(name)) }
                (lines)
                p { a href={ (login.domain_path(name)) "#dns" } { "All records of " (name) } }
            }
        }
    };
    html! { @if !changes.is_empty() { (card("DNS records to change", &list)) } }
}
