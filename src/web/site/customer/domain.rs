//! The page of one domain: its status, its mail, outages, DNS records, recipients and options.

use axum::extract::Path;
use axum::http::StatusCode;
use maud::{Markup, html};
use mxfleet_admin::permission::Permission;
use mxfleet_admin::stats::Period;
use mxfleet_base::system::clock::wall_time;
use mxfleet_state::domains::Domain;
use mxfleet_util::AgreedTime;
use serde::Deserialize;

use super::super::page;
use super::checks::Records;
use super::options::{self, FormInput};
use super::queued::{Queues, health};
use super::visit::{CustomerRequest, PageResult};
use super::{Login, blacklist, dns, figures, incidents, overview};
use crate::components::health::DomainHealthIndex;
use crate::components::time_format::age;
use crate::components::{
    TableQuery, card, heading, incomplete_alert, mx_records, outages, percent_encode, period_tabs,
    pluralize, properties, traffic,
};

#[derive(Default, Deserialize)]
struct PeriodQuery {
    period: Option<Period>,
}

/// Handles `GET /customer/SECRET/domains/NAME`: shows one of the customer's domains.
pub(super) async fn show(
    visit: CustomerRequest,
    Path((_, name)): Path<(String, String)>,
) -> PageResult {
    let Some(domain) = visit.login.domain(&name) else {
        return Err(visit.error_page(StatusCode::NOT_FOUND, "This is not one of your domains."));
    };
    show_with_form(&visit, domain.clone(), FormInput::default()).await
}

/// Builds the page of `domain`, with its forms filled in from `typed`.
pub(super) async fn show_with_form(
    visit: &CustomerRequest,
    domain: Domain,
    typed: FormInput,
) -> PageResult {
    let CustomerRequest { shared, login, .. } = visit;
    let period = visit.query::<PeriodQuery>().period.unwrap_or(Period::Month);
    // Mail for an alias domain is queued under its target, but the statistics count it under the
    // alias.
    let target = domain.alias_of().unwrap_or(&domain.name);
    let lookups = shared.work.checks.look_up(shared, &login.tables, &domain);
    let (_turn, records) = visit.page_turn_after(lookups).await?;
    let (stats, queues) = figures::load(shared, login, period, Some(&domain.name)).await;
    let mail = html! {
        @if stats.problems.is_empty() { (incomplete_alert(&queues.problems)) }
        (figures::totals(&stats, period, queues.domains.messages(target)))
        (card("Mail", &html! {
            (period_tabs(&login.domain_path(&domain.name), period))
            (traffic(&stats))
            p .aside {
                "Junk is the mail that we rejected for good, such as spam and mail for recipients \
                 that do not exist. It never reached your server. Mail that we accepted but did not \
                 deliver was rejected by your server, has expired, or was deleted."
            }
        }))
    };
    let (title, now) = (domain.name.clone(), shared.cluster.clock(wall_time()).agreed());
    let shown = DomainPage { domain, now, queues, mail, typed, listing: visit.query() };
    let (head, content) = visit.read_blocking(move |login| shown.render(login, &records)).await?;
    Ok(page(StatusCode::OK, visit.render_page(&title, "", &head, &content)))
}

/// The data from which the customer page of one domain is rendered.
pub(super) struct DomainPage {
    pub(super) domain: Domain,
    pub(super) now: AgreedTime,
    pub(super) queues: Queues,
    /// The rendered totals and graphs of the domain's mail.
    pub(super) mail: Markup,
    pub(super) typed: FormInput,
    /// The requested page of the table of sender rules.
    pub(super) listing: TableQuery,
}

impl DomainPage {
    /// Renders the page, and returns its heading and its body separately.
    pub(super) fn render(&self, login: &Login, records: &Records) -> (Markup, Markup) {
        let Self { domain, now, queues, mail, typed, listing } = self;
        let (path, name) = (login.path(), domain.name.as_str());
        let healths = DomainHealthIndex::new(&login.tables, *now, queues.domains.deferred());
        let open = Vec::from_iter(healths.incident(domain));
        let search = name.strip_prefix("*.").map_or_else(|| format!("@{name}"), str::to_owned);
        let beside = html! {
            (health(&healths, domain, records.mx.status).status())
            @if login.has_permission(Permission::Inspect) {
                a .button .quiet href={ (path) "/mail?to=" (search) } { "Find its mail" }
            }
            @if login.has_permission(Permission::Assist) {
                a .button .quiet href={ (path) "/tools/mx?domain=" (percent_encode(name)) } {
                    "Test your servers"
                }
            }
        };
        let content = html! {
            (typed.error_summary())
            (mx_records::dead_mx_alert(&records.mx))
            (incidents::banner(login, &open, queues, name))
            @if open.is_empty() { (self.queue(login)) }
            (mail)
            (card("Outages of your server", &outages(&login.tables, name, now.time())))
            div #dns { (card("DNS records", &dns::render_all(login, domain, records))) }
            @if let Some(target) = domain.alias_of() {
                (card("Blacklist and options", &html! {
                    p { "It has those of " a href=(login.domain_path(target)) { (target) } "." }
                }))
            } @else {
                @if login.has_permission(Permission::Inspect) {
                    (card("Blacklist", &blacklist::render_for_domain(login, name, now.time())))
                }
                (options::cards(login, Some(domain), typed, listing))
            }
        };
        let head = html! {
            (heading(&[(&path, "Domains")], name, &beside))
            p .aside { "Its mail is delivered to " (overview::route(domain)) "." }
        };
        (head, content)
    }

    /// Renders the card about the domain's queued mail, if there is any. During an incident, the
    /// page shows the incident banner instead.
    fn queue(&self, login: &Login) -> Markup {
        let target = self.domain.alias_of().unwrap_or(&self.domain.name);
        let Some(queued) = self.queues.domains.get(target) else { return html! {} };
        let amount = html! {
            (pluralize(queued.messages, "message"))
            @if let Some(oldest) = queued.oldest_seconds { ", the oldest for " (age(oldest)) }
        };
        let error = html! { (queued.error.as_deref().unwrap_or_default()) };
        let content = html! {
            (properties(&[("Queued", amount), ("Last error", error)]))
            @if login.may_change(Permission::Support) {
                (incidents::deliver_now_button(login, &self.domain.name))
            }
        };
        card("Queue", &content)
    }
}
