//! The page `/help/delivery`, which lists the IP addresses that the fleet delivers from, with setup
//! steps for common mail servers. The addresses are also served as JSON and text.

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use maud::{Markup, html};
use mxfleet_service::customers::onboarding::{DeliveryHosts, Guide, guides};
use mxfleet_state::settings;
use mxfleet_util::duration::round_duration;

use super::board::StatusBoard;
use super::layout::Page;
use super::{SiteState, allow_any_origin};
use crate::components::{Level, status_icon, time_from_rfc3339};

pub(super) const PAGE_PATH: &str = "/help/delivery";
pub(super) const JSON_PATH: &str = "/api/v1/delivery";
pub(super) const TEXT_PATH: &str = "/api/v1/delivery.txt";
/// The placeholder domain in the setup guides.
const EXAMPLE_DOMAIN: &str = "example.org";

pub(super) async fn page(State(shared): State<SiteState>, asked: HeaderMap) -> Response {
    shared.pages.latest().delivery.answer(&asked)
}

pub(super) async fn json(State(shared): State<SiteState>, asked: HeaderMap) -> Response {
    allow_any_origin(shared.pages.latest().delivery_json.answer(&asked))
}

pub(super) async fn text(State(shared): State<SiteState>, asked: HeaderMap) -> Response {
    allow_any_origin(shared.pages.latest().delivery_text.answer(&asked))
}

/// Renders the delivery addresses as plain text, one per line, as firewalls read them.
pub(super) fn render_text(hosts: &DeliveryHosts) -> String {
    hosts.addresses.iter().map(|address| format!("{address}\n")).collect()
}

pub(super) fn render(board: &StatusBoard, hosts: &DeliveryHosts) -> Markup {
    let guides = guides(&hosts.addresses, EXAMPLE_DOMAIN, false);
    let notice =
        round_duration(board.snapshot.state.settings().get(settings::delivery::ADDRESS_NOTICE));
    let content = html! {
        h1 { "Let your mail server accept our mail" }
        p {
            "We deliver your mail to your mail server, which sees our addresses instead of the \
             sender's. Until it trusts them, it can reject legitimate mail, because SPF or DMARC \
             fails, or because of blocklists and rate limits."
        }
        section .card aria-labelledby="addresses" {
            h2 #addresses { "Our addresses" }
            (addresses(hosts))
            p .aside {
                @if let Some(notice) = &notice {
                    "New addresses are normally listed here " (notice) " before we use them. "
                }
                "Programs can read the list as " a href=(JSON_PATH) { "JSON" } " or "
                a href=(TEXT_PATH) { "text" } ". It last changed "
                (time_from_rfc3339(&hosts.changed)) "."
            }
        }
        @if !hosts.addresses.is_empty() {
            p {
                "Choose your mail server below. With other servers and firewalls, allow these addresses \
                 on port 25, and exempt them from SPF, DMARC, blocklists, greylisting, rate limits and automatic bans \
                 (fail2ban). Keep all checks of recipients and content, and do not allow relaying. \
                 We check DMARC for you: move mail with the field "
                code { "X-Spam-Flag: YES" } " to the junk folder."
            }
            div .card { @for guide in &guides { (render_guide(guide, false)) } }
        }
    };
    let title = "Let your mail server accept our mail";
    Page { service: &board.title, title, place: PAGE_PATH }.render(&content)
}

/// Renders the list of delivery addresses, each with its host.
pub(super) fn addresses(hosts: &DeliveryHosts) -> Markup {
    html! {
        @if hosts.addresses.is_empty() {
            p { "The addresses are not known yet. Please contact us." }
        } @else {
            ul .findings {
                @for host in &hosts.hosts {
                    @for address in &host.addresses {
                        li {
                            @if host.planned_for.is_some() { (status_icon(Level::Planned)) }
                            code { (address) } span { (host.name) }
                            @if let Some(from) = &host.planned_for {
                                span .detail {
                                    "new: in use from "
                                    (time_from_rfc3339(from))
                                    " at the earliest"
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Renders the numbered setup steps for one mail server product, folded unless `is_open`.
pub(super) fn render_guide(guide: &Guide, is_open: bool) -> Markup {
    html! {
        details .guide id=(guide.id) open[is_open] {
            summary { h2 { (guide.server) } }
            @for (number, step) in (1..).zip(&guide.steps) {
                h3 { (number) ". " (step.title) }
                p { (step.text) }
                @if !step.lines.is_empty() {
                    pre tabindex="0" aria-label=(step.title) { code { (step.lines.join("\n")) } }
                }
            }
        }
    }
}
