//! The parts of a customer page about a failing server: the incident, and how mail waits. Pure.

use maud::{Markup, html};
use mxfleet_cluster::{Cause, Incident, round_duration, settings, spell_duration};

use super::Login;
use super::gather::Gathered;
use super::waiting::{HOURS, LIFETIMES};
use crate::interface::web::{Level, class, mark, time};
use crate::service::incidents::words;

/// The most urgent problem: mail cannot be delivered to the customer's server.
pub(super) fn banner(login: &Login, gathered: &Gathered) -> Markup {
    let tables = &login.tables;
    let mut open = tables.incidents().open(gathered.agreed);
    open.retain(|incident| incident.customer == login.customer.id);
    if open.is_empty() {
        return html! {};
    }
    let is_ours = open.iter().all(|incident| incident.cause == Cause::Host);
    html! {
        section .banner .(class(Level::Issue)) aria-labelledby="incident" {
            h2 #incident { (mark(Level::Issue)) " We are having problems delivering your mail" }
            ul .findings { @for incident in &open { (row(incident, gathered)) } }
            p {
                "We keep waiting messages for "
                (spell_duration(tables.settings().ms(settings::queue::LIFETIME)))
                ", or longer if you change that below, and deliver them as soon as your server \
                 accepts them. After that time they expire, and we notify their senders where \
                 possible."
            }
            @if is_ours {
                p { "The cause seems to be on our side. You do not have to do anything." }
            } @else {
                p {
                    "Please check your server, and that it and your firewall allow "
                    a href="#addresses" { "our addresses" } "."
                }
            }
        }
    }
}

fn row(incident: &Incident<'_>, gathered: &Gathered) -> Markup {
    let domain = gathered.domains.iter().find(|domain| domain.name == incident.domain);
    html! {
        li {
            strong { (incident.domain) }
            span {
                (words(incident.kind)) " since " (time(incident.since_ms))
                @if let Some(domain) = domain { ", " (domain.messages) " waiting" }
            }
            span .detail {
                "Details: " (incident.reply)
                @if incident.cause == Cause::Path {
                    " (only from " (incident.failing.join(", ")) ", not from "
                    (incident.working.join(", ")) ")"
                }
            }
        }
    }
}

/// Forms that change how mail waits.
pub(super) fn waiting(login: &Login, gathered: &Gathered) -> Markup {
    let path = login.path();
    let incidents = login.tables.incidents();
    let rules = gathered.domains.iter().map(|domain| (domain, incidents.waiting(&domain.name)));
    let rules: Vec<_> = rules.collect();
    html! {
        section aria-labelledby="waiting" {
            h2 #waiting { "Outages and maintenance" }
            p {
                "When your server is back after an outage, we notice within minutes. You can also \
                 start the delivery yourself."
            }
            form action={ (path) "/deliver" } method="post" {
                button name="domain" value="" { "Deliver waiting mail now" }
            }
            p {
                "If you schedule maintenance for your server, we keep your mail in our queue until \
                 it ends, and send no alerts."
            }
            ul .findings {
                @for (domain, rules) in &rules {
                    @if let Some(window) = rules.maintenance {
                        li {
                            (mark(Level::Planned)) strong { (domain.name) }
                            span {
                                "maintenance from " (time(window.starts_ms)) " to "
                                (time(window.ends_ms))
                            }
                        }
                    }
                    @if let Some(lifetime_ms) = rules.lifetime_ms {
                        li {
                            (mark(Level::Planned)) strong { (domain.name) }
                            span { "mail is kept for " (days(lifetime_ms)) }
                        }
                    }
                }
            }
            form action={ (path) "/maintenance" } method="post" {
                (domains(gathered, "maintained"))
                label for="starts" { "Start (UTC). Leave blank to start immediately." }
                input #starts name="starts" type="datetime-local";
                label for="hours" { "Duration" }
                select #hours name="hours" {
                    @for hours in HOURS { option value=(hours) { (days(hours * 3_600_000)) } }
                    option value="0" { "Maintenance is over: deliver now" }
                }
                button { "Save" }
            }
            form action={ (path) "/lifetime" } method="post" {
                (domains(gathered, "kept"))
                label for="days" { "Keep undelivered mail for" }
                select #days name="days" {
                    option value="0" { "the usual time" }
                    @for days in LIFETIMES { option value=(days) { (days) " days" } }
                }
                button { "Save" }
            }
        }
    }
}

/// The choice of a domain; an empty value means all.
pub(super) fn domains(gathered: &Gathered, id: &str) -> Markup {
    html! {
        label for=(id) { "Domain" }
        select id=(id) name="domain" {
            option value="" { "all domains" }
            // An alias has the options of its target.
            @for domain in gathered.domains.iter().filter(|domain| domain.alias_of.is_none()) {
                option { (domain.name) }
            }
        }
    }
}

fn days(ms: u64) -> String {
    round_duration(ms).unwrap_or_default()
}
