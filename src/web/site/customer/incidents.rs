//! Renders the banner that warns a customer that mail cannot be delivered to its server. This
//! module does no I/O.

use maud::{Markup, html};
use mxfleet_admin::permission::Permission;
use mxfleet_service::incidents::describe_problem;
use mxfleet_state::incidents::{Cause, Incident, ProblemKind};
use mxfleet_util::duration::spell_duration;

use super::Login;
use crate::components::queued::Queues;
use crate::components::{
    Level, css_class, pluralize, post_button, readable, reply, status_icon, time,
};

/// The maximum number of incidents that the banner describes. A customer's domains often share a
/// server, and the list of domains shows every incident.
const SHOWN_MAX: usize = 3;

/// Renders the banner about the `open` incidents, or nothing if there are none. `page` is the
/// domain whose page shows the banner, or empty for the overview.
pub(super) fn banner(login: &Login, open: &[Incident<'_>], queues: &Queues, page: &str) -> Markup {
    let lifetimes = open.iter().map(|one| login.queue_lifetime(login.domain(one.domain)));
    let Some(lifetime) = lifetimes.min() else { return html! {} };
    let is_ours = open.iter().all(|incident| incident.cause == Cause::Host);
    let more = open.len().saturating_sub(SHOWN_MAX) as u64;
    html! {
        section .banner .incident .(css_class(Level::Issue)) aria-labelledby="incident" {
            h2 #incident { (status_icon(Level::Issue)) " We are having problems delivering your mail" }
            ul .findings {
                @for incident in open.iter().take(SHOWN_MAX) { (row(login, incident, queues)) }
                @if more > 0 { li { "And " (pluralize(more, "more domain")) "." } }
            }
            p {
                "We hold waiting mail for " (spell_duration(lifetime))
                ", and deliver it as soon as your server accepts it. After that time it expires, \
                 and we notify the senders where possible. "
                @if open.iter().any(|incident| incident.kind == ProblemKind::RejectsRecipients) {
                    "Mail that your server rejects permanently does not wait, but "
                    a href={ (login.path) "/mail/failures" } { "fails at once" } ". "
                }
                @if is_ours {
                    "The cause seems to be on our side. You do not have to do anything."
                } @else {
                    "Please check your server, and that it and your firewall allow "
                    a href={ (login.path) "/setup#addresses" } { "our addresses" } "."
                }
            }
            @if login.has(Permission::Support) && !is_ours { (deliver_now_button(login, page)) }
        }
    }
}

/// Renders the button that retries all queued mail of the customer, and then returns to the page of
/// `domain`.
pub(super) fn deliver_now_button(login: &Login, domain: &str) -> Markup {
    let button = html! { button .quiet name="domain" value=(domain) { "Deliver queued mail now" } };
    post_button(&format!("{}/deliver", login.path), &[], &button)
}

fn row(login: &Login, incident: &Incident<'_>, queues: &Queues) -> Markup {
    html! {
        li {
            strong { a href=(login.domain_path(incident.domain)) { (readable(incident.domain)) } }
            span {
                @if incident.route.is_second_route() { "second route " (incident.route.route) ": " }
                (describe_problem(incident.kind)) " since " (time(incident.since)) ", "
                (pluralize(queues.domains.delayed_by(incident), "message")) " queued"
            }
            div .detail {
                (reply(incident.reply))
                @if incident.cause == Cause::Path {
                    " Only from " (incident.failing.join(", ")) ", not from "
                    (incident.working.join(", ")) "."
                }
            }
        }
    }
}
