//! The page of one domain: its status, DNS records, blacklist, mail and outages.

use axum::extract::Path;
use axum::http::StatusCode;
use maud::{Markup, html};
use mxfleet_admin::pages::{DnsRecords, PageCall};
use mxfleet_admin::permission::Permission;
use mxfleet_admin::stats::Period;
use mxfleet_state::domains::Domain;
use serde::Deserialize;

use super::visit::CustomerRequest;
use super::{Login, dns, figures, incidents, options, overview};
use crate::components::queued::Queues;
use crate::components::time_format::age;
use crate::components::{
    Level, alert, card, domain_search, heading, incomplete_alert, mx_records, outages,
    percent_encode, period_tabs, pluralize, properties, readable, reply, time, traffic, url,
};
use crate::shared::blacklist::CustomerList;
use crate::shared::{PageResult, Visit as _};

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
    let domain = domain.clone();
    let CustomerRequest { shared, caller, login, .. } = &visit;
    let period = visit.query::<PeriodQuery>().period.unwrap_or(Period::Month);
    // Mail for an alias domain is queued under its target, but the statistics count it under the
    // alias.
    let target = domain.target_name();
    let lookups = shared.work.checks.look_up(caller, &domain);
    let (_turn, records) = visit.page_turn_after(lookups).await?;
    let records = records.map_err(|error| visit.failed_read(&error))?;
    let (stats, queues) = figures::load(&visit, period, Some(domain.name.clone())).await?;
    // Without the permission, or a state that is recent enough for it, the rest is still shown.
    let blacklist = match login.has(Permission::Inspect) {
        true => caller
            .ask(PageCall::Blacklist { domain: Some(domain.name.clone()), find: None })
            .await
            .ok(),
        false => None,
    };
    let blacklist = blacklist.map(|view| CustomerList::new(&visit, view));
    let mail = html! {
        @if stats.problems.is_empty() { (incomplete_alert(&queues.problems)) }
        (figures::totals(&stats, period, queues.domains.messages(target)))
        (card("Mail", &html! {
            (period_tabs(&login.domain_path(&domain.name), period))
            (traffic(&stats))
            p .aside {
                "Junk is spam, and mail for recipients that do not exist. We rejected it, so it never \
                reached your server. “Not delivered” is mail that your server rejected, or that \
                expired or was deleted."
            }
        }))
    };
    let title = readable(&domain.name);
    let shown = DomainPage { domain, blacklist, queues, mail };
    let (head, content) = visit.read_blocking(move |login| shown.render(login, &records)).await?;
    Ok(visit.page(&title, "", &head, &content))
}

/// The data from which the customer page of one domain is rendered.
pub(super) struct DomainPage {
    pub(super) domain: Domain,
    pub(super) blacklist: Option<CustomerList>,
    pub(super) queues: Queues,
    /// The rendered totals and graphs of the domain's mail.
    pub(super) mail: Markup,
}

impl DomainPage {
    /// Renders the page, and returns its heading and its body separately.
    pub(super) fn render(&self, login: &Login, records: &DnsRecords) -> (Markup, Markup) {
        let Self { domain, blacklist, queues, mail } = self;
        let (path, name) = (&login.path, domain.name.as_str());
        let open = login.incidents(domain);
        let beside = html! {
            (login.health(domain, queues, records.mx.status).status())
            @if login.has(Permission::Inspect) {
                a .button .quiet href=(url(&format!("{path}/mail"), &[("to", &domain_search(name))])) {
                    "Search mail"
                }
            }
            @if login.may_test(name) {
                a .button .quiet href={ (path) "/tools/mx?domain=" (percent_encode(name)) } {
                    "Test your servers"
                }
            }
            a .button .quiet href=(login.options_path(domain.target_name())) { "Options" }
        };
        let content = html! {
            (mx_records::dead_mx_alert(&records.mx))
            (incidents::banner(login, &open, queues, name))
            @if let Some(window) = login.maintenance(domain).filter(|it| it.ends_at > login.now.time()) {
                (alert(Level::Planned, &html! {
                    "Maintenance from " (time(window.starts_at)) " to " (time(window.ends_at))
                    ". We hold your mail meanwhile."
                    (options::end_maintenance_button(login, domain.target_name()))
                }))
            }
            @if open.is_empty() { (self.queue(login)) }
            div #dns { (card("DNS records", &dns::render_all(login, domain, records))) }
            @if let Some(list) = blacklist.as_ref().filter(|list| !list.is_empty()) {
                (card("Blacklist", &list.render_first(name)))
            }
            (mail)
            (card("Outages of your server", &outages(&login.outages(domain), login.now.time())))
        };
        let head = html! {
            (heading(&[(path, "Domains")], &readable(name), &beside))
            p .aside {
                "We deliver its mail to " (overview::route(domain)) "."
                @if login.domain(domain.target_name()).is_some_and(|it| it.options.require_tls) {
                    " Senders must use TLS."
                }
            }
        };
        (head, content)
    }

    /// Renders the card about the domain's queued mail, if there is any. During an incident, the
    /// page shows the incident banner instead.
    fn queue(&self, login: &Login) -> Markup {
        let target = self.domain.target_name();
        let Some(queued) = self.queues.domains.get(target) else { return html! {} };
        let amount = html! {
            (pluralize(queued.messages, "message"))
            @if let Some(oldest) = queued.oldest_seconds { ", the oldest for " (age(oldest)) }
        };
        let error = reply(queued.reply().unwrap_or_default());
        let content = html! {
            (properties(&[("Queued", amount), ("Reason", error)]))
            @if login.has(Permission::Support) {
                (incidents::deliver_now_button(login, &self.domain.name))
            }
        };
        card("Queue", &content)
    }
}
