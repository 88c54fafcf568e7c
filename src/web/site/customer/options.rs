//! The forms that change the options of one domain, or of all domains of a customer.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::StatusCode;
use maud::{Markup, html};
use mxfleet_admin::permission::Permission;
use mxfleet_admin::senders::WHEN_ALLOWED;
use mxfleet_state::domains::Domain;
use mxfleet_state::senders::SenderRule;
use mxfleet_state::{Route, settings};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::{DAY, HOUR, days, round_duration, spell_duration};
use serde::Deserialize;

use super::Login;
use super::incidents::deliver_now_button;
use super::visit::CustomerRequest;
use crate::components::{
    Field, Level, Table, TableQuery, alert, card, heading, hidden_fields, name_list, number,
    post_button, post_form, readable, status, time,
};
use crate::shared::{PageResult, Visit as _};

/// The maintenance durations that a customer can choose, in hours.
const MAINTENANCE_HOURS: [u32; 8] = [1, 2, 4, 8, 12, 24, 48, 168];
/// The queue lifetimes that a customer can choose, in days.
const QUEUE_LIFETIME_DAYS: [u64; 3] = [10, 14, 30];
/// The maximum number of maintenance windows that are shown. The list of domains shows the window
/// of every domain.
const WINDOWS_SHOWN_MAX: usize = 5;
/// The maximum number of mailboxes on a second route that are named. The API lists all.
const MAILBOXES_SHOWN_MAX: usize = 300;

/// The fields that a customer has submitted in any of the options forms.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct FormInput {
    /// The domain to change. An empty string selects all of the customer's domains.
    pub(super) domain: Option<String>,
    /// The start of the maintenance as a `datetime-local` value in UTC. An empty string means now.
    pub(super) starts: String,
    /// The duration of the maintenance in hours. 0 ends the maintenance.
    pub(super) hours: String,
    /// The queue lifetime in days. 0 selects the fleet's setting.
    pub(super) days: String,
    pub(super) sender: String,
    pub(super) rule: String,
    pub(super) recipient: String,
    pub(super) report: String,
    /// The mailboxes to move, and the route that they move to: `first` or `second`.
    pub(super) mailboxes: String,
    pub(super) route: String,
    /// The name of the field that was refused, and why.
    #[serde(skip)]
    pub(super) error: Option<(&'static str, String)>,
}

impl FormInput {
    /// Renders the form's error as a link for the top of the page, because the refused field may be
    /// far below.
    pub(super) fn error_summary(&self) -> Markup {
        let Some((field, why)) = &self.error else { return html! {} };
        alert(Level::Issue, &html! { a href={ "#" (field) } { (why) } })
    }

    fn field<'a>(&'a self, name: &'a str, label: &'a str, value: &'a str) -> Field<'a> {
        let error = self.error.as_ref().filter(|(field, _)| *field == name);
        Field::new(name, label, value).error(error.map(|(_, why)| why.as_str()))
    }
}

/// Handles `GET /customer/SECRET/options`: shows the forms that change the `domain` in the query
/// string, or all of the customer's domains.
pub(super) async fn show(visit: CustomerRequest) -> PageResult {
    let name = visit.query::<FormInput>().domain.unwrap_or_default();
    let domain = visit.login.domain(&name).and_then(|row| visit.login.domain(row.target_name()));
    if domain.is_none() && !name.is_empty() {
        return Err(visit.error_page(StatusCode::NOT_FOUND, "This is not one of your domains."));
    }
    show_with_form(&visit, domain.cloned(), FormInput::default()).await
}

/// Builds the options page of `domain` or of all domains, with its forms filled in from `typed`.
pub(super) async fn show_with_form(
    visit: &CustomerRequest,
    domain: Option<Domain>,
    typed: FormInput,
) -> PageResult {
    let (_turn, login) = (visit.page_turn().await?, &visit.login);
    let (listing, name) = (visit.query::<TableQuery>(), domain.as_ref().map(|it| it.name.clone()));
    let content = visit.read_blocking(move |login| {
        html! {
            @if domain.is_none() {
                p .aside {
                    "Changes here apply to all of your domains. To change only one, open it in the "
                    a href=(login.path) { "list of domains" } "."
                }
            }
            (typed.error_summary())
            (cards(login, domain.as_ref(), &typed, &listing))
        }
    });
    let content = content.await?;
    let Some(name) = name else { return Ok(visit.titled_page("Options", "/options", &content)) };
    let (own, title) = (login.domain_path(&name), format!("Options of {}", readable(&name)));
    let head = heading(&[(&login.path, "Domains"), (&own, &readable(&name))], &title, &html! {});
    Ok(visit.page(&title, "", &head, &content))
}

/// Renders the cards with the options of `domain`, or of all the customer's domains if `domain` is
/// `None`.
pub(super) fn cards(
    login: &Login,
    domain: Option<&Domain>,
    typed: &FormInput,
    listing: &TableQuery,
) -> Markup {
    let domains = domain.map_or_else(|| login.non_alias_domains().collect(), |domain| vec![domain]);
    let name = domain.map_or("", |domain| domain.name.as_str());
    let forms = Forms { login, name, domains, typed };
    let can_test = login.public.settings().get(settings::service::TEST_DOMAIN).is_some();
    html! {
        @if login.identity.is_of_report() {
            p { "With the link in a report, most options are read-only. To change them, " a href="/customer" { "request a login link" } "." }
        }
        @if domain.is_none() { (card("Report by mail", &forms.report())) }
        div .columns {
            (card("Maintenance", &forms.maintenance()))
            (card("Queue lifetime", &forms.lifetime()))
        }
        @if let Some(domain) = domain && let Some(second) = &domain.options.second_route {
            (card("Second route", &forms.second_route(domain, second)))
        } @else {
            (forms.second_route_links())
        }
        (card("Allowed and blocked senders", &forms.senders(listing)))
        @if can_test && login.has(Permission::Assist) {
            (card("Test message", &forms.test_message()))
        }
    }
}

/// Renders the button that ends the maintenance of `domain`, or of all domains if that is empty.
pub(super) fn end_maintenance_button(login: &Login, domain: &str) -> Markup {
    let (action, fields) =
        (format!("{}/maintenance", login.path), [("hours", "0"), ("domain", domain)]);
    let button = html! { button .quiet { "End maintenance now" } };
    html! { @if login.has(Permission::Provision) { (post_button(&action, &fields, &button)) } }
}

struct Forms<'a> {
    login: &'a Login,
    /// The name of the domain that the forms change, or an empty string for all domains.
    name: &'a str,
    domains: Vec<&'a Domain>,
    typed: &'a FormInput,
}

impl Forms<'_> {
    /// Renders a form that posts `fields` to `action`, or nothing if the login link may not make
    /// that change.
    fn form(&self, action: &str, fields: &Markup, button: &str) -> Markup {
        let needed = match action {
            "test-message" | "report" => Permission::Assist,
            _ => Permission::Provision,
        };
        let content =
            html! { (hidden_fields(&[("domain", self.name)])) (fields) button { (button) } };
        html! { @if self.login.has(needed) { (post_form(Some("toolbar"), &self.path(action), &content)) } }
    }

    fn path(&self, action: &str) -> String {
        format!("{}/{action}", self.login.path)
    }

    fn report(&self) -> Markup {
        let reports = self.login.reports();
        let choices = [
            ("off", "Never"),
            ("daily", "Daily, if there is something to act on"),
            ("weekly", "Each Monday"),
        ];
        let present = reports.frequency().to_string();
        html! {
            p .aside {
                "A report shows your contacts which mail is in the quarantine or has failed."
                @if !reports.unsubscribed().is_empty() {
                    " These have unsubscribed, and can subscribe again with the same link: "
                    (reports.unsubscribed().join(", ")) "."
                }
            }
            (self.form("report", &self.typed.field("report", "Send a report", &present).select(&choices), "Save choice"))
        }
    }

    fn maintenance(&self) -> Markup {
        let (login, typed) = (self.login, self.typed);
        let mut windows = BTreeMap::<(UnixTime, UnixTime), Vec<&str>>::new();
        for domain in &self.domains {
            if let Some(window) =
                login.maintenance(domain).filter(|it| it.ends_at > login.now.time())
            {
                windows.entry((window.starts_at, window.ends_at)).or_default().push(&domain.name);
            }
        }
        let duration = |hours: u32| round_duration(hours * HOUR).unwrap_or_default();
        let choices = MAINTENANCE_HOURS.map(|hours| (hours.to_string(), duration(hours)));
        let fields = html! {
            (typed.field("starts", "Start (UTC), or empty for now", &typed.starts)
                .input_of_type("datetime-local"))
            (select(typed.field("hours", "Duration", &typed.hours), &choices))
        };
        html! {
            p .aside { "During maintenance of your server, we hold your mail and send no alerts." }
            @for ((starts_at, ends_at), names) in windows.iter().take(WINDOWS_SHOWN_MAX) {
                (alert(Level::Planned, &html! {
                    "Maintenance from " (time(*starts_at)) " to " (time(*ends_at)) (self.domains_suffix(names))
                }))
            }
            @if !windows.is_empty() { p .aside { "A new maintenance replaces the one above." } }
            (self.form("maintenance", &fields, if windows.is_empty() { "Announce" } else { "Replace" }))
            @if !windows.is_empty() { (end_maintenance_button(login, self.name)) }
        }
    }

    fn lifetime(&self) -> Markup {
        let (login, typed) = (self.login, self.typed);
        let mut lifetimes = BTreeMap::<Duration, Vec<&str>>::new();
        for domain in &self.domains {
            let lifetime = login.queue_lifetime(Some(domain));
            lifetimes.entry(lifetime).or_default().push(&domain.name);
        }
        let usual = login.queue_lifetime(None);
        let longer = QUEUE_LIFETIME_DAYS.into_iter().filter(|count| days(*count) > usual);
        let mut choices = vec![("0".to_owned(), format!("{} (usual)", spell_duration(usual)))];
        choices.extend(longer.map(|days| (days.to_string(), format!("{days} days"))));
        let present =
            (lifetimes.keys().next().map_or(0, Duration::as_secs) / DAY.as_secs()).to_string();
        let chosen = if typed.days.is_empty() { &present } else { &typed.days };
        let field = select(typed.field("days", "Keep undelivered mail for", chosen), &choices);
        html! {
            @for (lifetime, names) in &lifetimes {
                p .aside {
                    "Undelivered mail" (self.domains_suffix(names)) " expires after "
                    (spell_duration(*lifetime)) "."
                }
            }
            (self.form("lifetime", &field, "Save"))
            @if self.login.has(Permission::Support) && self.name.is_empty() {
                (deliver_now_button(self.login, ""))
            }
        }
    }

    fn senders(&self, listing: &TableQuery) -> Markup {
        type RuleRow<'a> = ((&'a str, bool), Vec<&'a str>);
        let (login, typed) = (self.login, self.typed);
        let mut rules = BTreeMap::<(&str, bool), Vec<&str>>::new();
        for domain in &self.domains {
            for (sender, rule) in &domain.senders {
                let key = (sender.as_str(), *rule == SenderRule::Allow);
                rules.entry(key).or_default().push(&domain.name);
            }
        }
        let mut table = Table::<RuleRow<'_>>::new("Senders", "No sender has a rule.")
            .column("Sender", |((sender, _), _)| html! { (sender) })
            .column("Rule", |((_, is_allowed), _)| match is_allowed {
                true => status(Level::Good, "allowed"),
                false => status(Level::Issue, "always rejected"),
            });
        if self.name.is_empty() {
            table = table.text_column("Domains", |(_, names)| html! { (name_list(names)) });
        }
        if login.has(Permission::Provision) {
            table = table.actions(|((sender, _), _)| self.remove_button(sender));
        }
        let path = login.options_path(self.name);
        let choices = [("allow", "Allow: skip the spam check"), ("block", "Block: always reject")];
        let fields = html! {
            (typed.field("sender", "Sender", &typed.sender).input())
            (typed.field("rule", "Rule", &typed.rule).select(&choices))
        };
        html! {
            p .aside {
                "If we reject legitimate mail as spam, allow its sender: an email address, a \
                 domain, *.example.org for subdomains, or the IP address of its server. "
                (WHEN_ALLOWED) "."
            }
            (table.render_page(rules.into_iter().collect(), &path, listing))
            (self.form("senders", &fields, "Add rule"))
        }
    }

    /// Renders the button that removes the rule for `sender`.
    fn remove_button(&self, sender: &str) -> Markup {
        let button = html! {
            button .quiet .small .danger name="rule" value="forget"
                aria-label={ "Remove the rule for " (sender) } { "Remove" }
        };
        post_button(&self.path("senders"), &[("domain", self.name), ("sender", sender)], &button)
    }

    /// Renders links to the domains with a second route. A mailbox belongs to only one of them.
    fn second_route_links(&self) -> Markup {
        let has_second = |domain: &&&Domain| domain.options.second_route.is_some();
        let domains = Vec::from_iter(self.domains.iter().filter(has_second));
        let links = html! {
            @for domain in &domains {
                p { a href={ (self.path("options")) "?domain=" (domain.name) } {
                    "Move mailboxes of " (readable(&domain.name))
                } }
            }
        };
        html! { @if !domains.is_empty() { (card("Second route", &links)) } }
    }

    fn second_route(&self, domain: &Domain, second: &Route) -> Markup {
        let moved = Vec::from_iter(self.login.second_list(domain).iter().flat_map(|it| it.iter()));
        let (shown, more) = moved.split_at(moved.len().min(MAILBOXES_SHOWN_MAX));
        let (typed, choices) =
            (self.typed, [("second", "the second route"), ("first", "the first route")]);
        let fields = html! {
            (typed.field("mailboxes", "Mailboxes, one per line", &typed.mailboxes).textarea())
            (typed.field("route", "Move to", &typed.route).select(&choices))
        };
        html! {
            p .aside {
                "Move a mailbox here as soon as it exists on its new server. Its queued mail follows it."
            }
            p {
                @if shown.is_empty() {
                    "No mailbox has moved to " (second) " yet"
                } @else {
                    "We deliver the mail of these mailboxes to " (second) ": " (shown.join(", "))
                }
                @if !more.is_empty() { " and " (number(more.len() as u64)) " more" }
                "."
            }
            (self.form("mailboxes", &fields, "Move"))
        }
    }

    fn test_message(&self) -> Markup {
        let field = self.typed.field("recipient", "Recipient", &self.typed.recipient);
        html! {
            p .aside {
                "We send one message from a sender whose SPF record allows no server, and show you \
                 how your server replies."
            }
            (self.form("test-message", &field.input_of_type("email"), "Send one test message"))
        }
    }

    /// Returns a suffix such as " for a.test, b.test", or an empty string if `names` are all the
    /// domains that the forms cover.
    fn domains_suffix(&self, names: &[&str]) -> String {
        match names.len() == self.domains.len() {
            true => String::new(),
            false => format!(" for {}", name_list(names)),
        }
    }
}

fn select(field: Field<'_>, choices: &[(String, String)]) -> Markup {
    let choices: Vec<_> = choices.iter().map(|(value, label)| (&**value, &**label)).collect();
    field.select(&choices)
}
