//! The customer page. Pure.

use maud::{Markup, html};
use mxfleet_cluster::{
    CustomerStatus, Migration, MigrationStage, MigrationStep, NameStage, NameStatus, Need,
    Notified, Route, State as Tables, Survey, settings,
};

use super::super::board::Board;
use super::super::delivery;
use super::super::layout::Page;
use super::Login;
use super::gather::Gathered;
use super::parts::{domains, failures, recipients};
use super::test_message;
use super::{incidents, mail, senders};
use crate::interface::web::when::ago;
use crate::interface::web::{Level, class, mark, time};
use crate::service::customers::onboarding::DeliveryHosts;
use crate::service::mx::mta_sts::ask_to_wait;
use crate::service::mx::records::preferences;

pub(super) fn render(board: &Board, login: &Login, gathered: &Gathered) -> Markup {
    let (customer, now_ms) = (&login.customer, gathered.now_ms);
    let is_suspended = customer.status == CustomerStatus::Suspended;
    let content = html! {
        h1 { "Mail for " (customer.name) }
        p .aside {
            "As seen by " strong { (board.snapshot.from) } " at " (time(now_ms))
            ". This link is valid until " (time(login.ends_ms))
            ". Anyone with the link can see this page."
        }
        @if is_suspended { (suspended(&login.tables)) }
        @if let Some(stale) = board.stale() {
            p .stale role="note" {
                "This server cannot reach most other servers. This page was " strong { (stale) }
                ", and nothing can be changed at the moment."
            }
        }
        (incidents::banner(login, gathered))
        (to_do(login, now_ms))
        (mail::section(login))
        (names(login, now_ms))
        (domains(login, gathered))
        @if !is_suspended { (incidents::waiting(login, gathered)) }
        (recipients(login, gathered, !is_suspended))
        @if !is_suspended { (senders::section(login, gathered)) }
        (failures(gathered))
        (addresses(login, now_ms))
        section aria-labelledby="link" {
            h2 #link { "This link" }
            p { "If somebody else has this link, revoke it and request a new one." }
            form action={ (login.path()) "/end" } method="post" {
                button .quiet { "Revoke this link" }
            }
        }
    };
    Page { service: &board.title, title: "Customer page", place: "/customer" }.around(&content)
}

fn suspended(tables: &Tables) -> Markup {
    let ask = tables.settings().get(settings::service::ADDRESS);
    html! {
        section .banner .(class(Level::Issue)) aria-labelledby="suspended" {
            h2 #suspended { (mark(Level::Issue)) " Your service is suspended" }
            p {
                "We defer new mail for your domains: senders keep it and try again. Mail that is \
                 already waiting here is still delivered. You can view this page, but you cannot \
                 change anything. "
                @match ask {
                    Some(address) => {
                        "Please contact " a href={ "mailto:" (address) } { (address) } "."
                    }
                    None => "Please contact the operators of this service.",
                }
            }
        }
    }
}

/// The addresses that the customer's mail server must accept mail from, and a test of that.
fn addresses(login: &Login, now_ms: u64) -> Markup {
    html! {
        section aria-labelledby="addresses" {
            h2 #addresses { "Our addresses" }
            p {
                "Your mail server must accept mail from these addresses. "
                a href=(delivery::PAGE) { "See the steps for common servers" } "."
            }
            (delivery::addresses(&DeliveryHosts::of(&login.tables, now_ms)))
            (test_message::form(login))
        }
    }
}

/// The announced migration, if it concerns a customer or did so.
fn open_step<'a>(tables: &'a Tables, id: &str) -> Option<(&'a Migration, &'a MigrationStep)> {
    let (migration, step) = tables.migrations().newest().zip(tables.migrations().step(id))?;
    let is_announced = matches!(migration.stage, MigrationStage::Announced { .. });
    let has_changed = step.is_notified() || !step.disallowed_by.is_empty();
    let is_concerned = has_changed || tables.migrations().need(id) != Need::Nothing;
    (is_announced && is_concerned).then_some((migration, step))
}

/// The changes that the current migration requires.
fn to_do(login: &Login, now_ms: u64) -> Markup {
    let tables = &login.tables;
    let Some((migration, step)) = open_step(tables, &login.customer.id) else { return html! {} };
    if tables.mta_sts().wait_of_customer(&login.customer.id, now_ms).is_some() {
        return html! {}; // no action is required yet
    }
    let need = tables.migrations().need(&login.customer.id);
    let ending: Vec<&String> =
        step.before.iter().filter(|name| migration.retire.contains(name)).collect();
    let last = |name: &str| tables.names().last_use(&login.customer.id, name);
    let new = if need == Need::Nothing { "new" } else { "new: add it" };
    let used = ending.iter().filter_map(|name| Some((name, last(name)?)));
    html! {
        section aria-labelledby="to-do" {
            h2 #to-do { (if need == Need::Change { "Action required" } else { "MX names" }) }
            p {
                "Some of " (if step.before == step.after { "our" } else { "your" })
                " MX names are changing. "
                @if need != Need::Nothing || step.is_notified() { (notified(step)) }
            }
            ul .findings {
                @for name in &ending {
                    li {
                        (mark(Level::Reduced)) code { (name) }
                        span { "works until " (time(migration.ends_ms)) }
                    }
                }
                @for name in step.after.iter().filter(|name| !step.before.contains(name)) {
                    li { (mark(Level::Planned)) code { (name) } span { (new) } }
                }
            }
            (policy(step))
            @match step.survey {
                Survey::Moved { .. } if need == Need::Change && migration.retire.is_empty() => p {
                    "See each domain below for the changes."
                },
                Survey::Moved { at_ms } => {
                    p {
                        (mark(Level::Good)) " Your MX records are up to date, checked "
                        (ago(now_ms.saturating_sub(at_ms))) "."
                    }
                    @for (name, at_ms) in used {
                        p .aside {
                            "You last received mail through " code { (name) } " "
                            (ago(now_ms.saturating_sub(at_ms)))
                            ". Senders follow your new records within a few days."
                        }
                    }
                }
                Survey::Old { at_ms } => p {
                    (mark(Level::Reduced)) " Some of your MX records still contain a name that \
                     will be removed, checked " (ago(now_ms.saturating_sub(at_ms)))
                    ". See each domain below for the changes."
                },
                Survey::Elsewhere { at_ms } => p {
                    (mark(Level::Reduced)) " Your MX records contain none of our names, checked "
                    (ago(now_ms.saturating_sub(at_ms)))
                    ". See each domain below for the changes."
                },
                Survey::Unknown => p {
                    (mark(Level::Reduced)) " We have not checked your MX records yet. See each \
                     domain below for the changes."
                },
            }
        }
    }
}

fn policy(step: &MigrationStep) -> Markup {
    html! {
        @if !step.disallowed_by.is_empty() {
            p {
                (mark(Level::Issue)) " The MTA-STS policy of " (step.disallowed_by.join(", "))
                " does not allow all of your MX names, or cannot be read. Senders that \
                 enforce it will not deliver mail to your domain. Add the names to the policy, \
                 then change the id in the " code { "_mta-sts" } " record."
            }
        }
    }
}

fn notified(step: &MigrationStep) -> Markup {
    html! {
        @match step.notified {
            Notified::Yes { at_ms } => { "We sent you a message about it on " (time(at_ms)) "." }
            Notified::NoContact => "We could not notify you: we have no contact address of yours.",
            Notified::No => "We will send you a message about it.",
        }
    }
}

/// The assigned MX names, and earlier ones that still work.
fn names(login: &Login, now_ms: u64) -> Markup {
    let tables = &login.tables;
    let given = tables.names().of_customer(&login.customer.id);
    let before = tables.migrations().step(&login.customer.id).map_or(&[][..], |step| &step.before);
    let is_left = |name: &&String| {
        let is_gone = |row: &mxfleet_cluster::MxName| row.status() == NameStatus::Removed;
        !given.contains(name) && tables.names().get(name).is_some_and(|row| !is_gone(row))
    };
    // The preferences of a backup MX depend on the other records of each domain.
    let has_backup =
        tables.domains().of_customer(&login.customer.id).any(|row| row.route == Route::Mx);
    let wait = tables.mta_sts().wait_of_customer(&login.customer.id, now_ms);
    let place = |preference: u16| match has_backup {
        true => "see each domain for the preference".to_owned(),
        false => format!("preference {preference}"),
    };
    html! {
        section aria-labelledby="names" {
            h2 #names { "Your MX names" }
            @if let Some((wait, _)) = wait {
                p { (mark(Level::Planned)) " " (ask_to_wait(wait)) }
            } @else if given.is_empty() {
                p { "No MX names are assigned to you yet. Please contact us." }
            } @else {
                ul .findings {
                    @for (preference, name) in preferences().zip(given) {
                        (name_row(login, name, &place(preference), now_ms))
                    }
                    @for name in before.iter().filter(is_left) {
                        (name_row(login, name, "no longer assigned to you", now_ms))
                    }
                }
            }
        }
    }
}

fn name_row(login: &Login, name: &str, place: &str, now_ms: u64) -> Markup {
    let row = login.tables.names().get(name);
    let last = login.tables.names().last_use(&login.customer.id, name);
    let (level, words) = match row.map(|row| (row.stage, row.status())) {
        Some((NameStage::Retiring { at_ms }, _)) => {
            (Level::Reduced, html! { "works until " (time(at_ms)) })
        }
        Some((_, NameStatus::Active)) => (Level::Good, html! { "active" }),
        Some((_, NameStatus::Redirected)) => {
            (Level::Planned, html! { "active, temporarily on another server" })
        }
        Some((_, NameStatus::Planned)) => (Level::Planned, html! { "not active yet" }),
        _ => (Level::Issue, html! { "removed" }),
    };
    html! {
        li {
            (mark(level)) code { (name) } span { (words) }
            span .detail {
                (place)
                @if let Some(at_ms) = last {
                    "; last used " (ago(now_ms.saturating_sub(at_ms)))
                }
            }
        }
    }
}
