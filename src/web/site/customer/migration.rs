//! Renders the changes that an announced migration of MX names requires of a customer. This module
//! does no I/O.

use maud::{Markup, html};
use mxfleet_service::mx::mta_sts::customer_wait_text;
use mxfleet_state::migrations::{
    Migration, MigrationStage, MigrationStep, MxChangeNeed, NotificationResult, Notified, Survey,
};

use super::Login;
use crate::components::mx_records::works_until;
use crate::components::time_format::ago;
use crate::components::{Level, alert, status_icon, time};

/// Returns whether `migration` is announced, and affects or has affected the customer.
fn is_concerned((migration, step, need): &(&Migration, &MigrationStep, MxChangeNeed)) -> bool {
    let has_changed = step.is_notified() || !step.disallowed_by.is_empty();
    matches!(migration.stage, MigrationStage::Announced { .. })
        && (has_changed || *need != MxChangeNeed::Nothing)
}

/// Renders the changes that the current migration requires, or the reason why the customer must not
/// make any yet.
pub(super) fn required_changes(login: &Login) -> Markup {
    if let Some(wait) = login.mta_sts_wait() {
        return alert(Level::Planned, &html! { (customer_wait_text(wait)) });
    }
    let Some((migration, step, need)) = login.migration().filter(is_concerned) else {
        return html! {};
    };
    let now = login.now.time();
    let needs_change = (need == MxChangeNeed::Change && migration.retire.is_empty())
        || login.public.names().has_wrong_records(&login.customer().id);
    let ending: Vec<&String> =
        step.before.iter().filter(|name| migration.retire.contains(name)).collect();
    let last = |name: &str| login.public.names().last_use(&login.customer().id, name);
    let names = login.advised_names();

    let used = ending.iter().filter_map(|name| Some((name, last(name)?)));
    html! {
        section .card aria-labelledby="to-do" {
            h2 #to-do { (if need == MxChangeNeed::Change { "Action required" } else { "MX names" }) }
            p {
                "Some of " (if step.before == step.after { "our" } else { "your" })
                " MX names are changing. "
                @if need != MxChangeNeed::Nothing || step.is_notified() { (notification_status(step)) }
            }
            ul .findings {
                @for name in &ending {
                    li {
                        (status_icon(Level::Reduced)) code { (name) }
                        span { (works_until(migration.ends_at, now)) }
                    }
                }
                @for name in names.iter().filter(|name| !step.before.contains(name)) {
                    li { (status_icon(Level::Planned)) code { (name) } span { "is new" } }
                }
            }
            (mta_sts_warning(step))
            @match step.survey {
                Survey::Moved { .. } if needs_change => p {
                    "Open each domain for the changes."
                },
                Survey::Moved { at } => {
                    p {
                        (status_icon(Level::Good)) " Your MX records are up to date, checked "
                        (ago(now - at)) "."
                    }
                    @for (name, at) in used {
                        p .aside {
                            "You last received mail through " code { (name) } " "
                            (ago(now - at))
                            ". Senders follow your new records within a few days."
                        }
                    }
                }
                Survey::Old { at } => p {
                    (status_icon(Level::Reduced)) " Some of your MX records still contain a name that \
                     will be removed, checked " (ago(now - at))
                    ". Open each domain for the changes."
                },
                Survey::Elsewhere { at } => p {
                    (status_icon(Level::Reduced)) " Your MX records contain none of our names, checked "
                    (ago(now - at))
                    ". Open each domain for the changes."
                },
                Survey::Unknown => p {
                    (status_icon(Level::Reduced)) " Your MX records are not known yet. Open each \
                     domain for the changes."
                },
            }
        }
    }
}

fn mta_sts_warning(step: &MigrationStep) -> Markup {
    html! {
        @if !step.disallowed_by.is_empty() {
            p {
                (status_icon(Level::Issue)) " The MTA-STS policy of " (step.disallowed_by.join(", "))
                " does not allow all of your MX names, or cannot be read. Senders that \
                 enforce it will not deliver mail to your domain. Add the names to the policy, \
                 then change the id in the " code { "_mta-sts" } " record."
            }
        }
    }
}

fn notification_status(step: &MigrationStep) -> Markup {
    html! {
        @match step.notified {
            Notified::Yes { at } if matches!(step.result(), Some(NotificationResult::Failed(_))) => {
                "Our message of " (time(at)) " about it could not be delivered to your contacts."
            }
            Notified::Yes { at } => { "We wrote to you about it " (time(at)) "." }
            Notified::NoContact => "We could not notify you: we have no contact address of yours.",
            Notified::No => "We will send you a message about it.",
        }
    }
}
