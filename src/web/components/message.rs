//! Renders the history of a message: its properties, and a timeline for each recipient.

use maud::{Markup, html};
use mxfleet_admin::trace::FleetTrace;
use mxfleet_admin::trace::story::{Event, MessageNarrative};
use mxfleet_reports::trace::MessageHistory;
use mxfleet_util::UnixTime;

use super::layout::{Level, exact_time, status_icon};
use super::mail::{level, sender_label};
use super::parts::{card, incomplete_alert, number, properties};
use super::prose::{link_queue_id, prose, readable};
use super::reply::reply;

/// Renders the timelines and details of the message in `found`, or returns `None` if no host has a
/// record of it.
pub(crate) fn history(found: &FleetTrace) -> Option<Markup> {
    let first = found.histories.first()?;
    let (host, message) =
        (first.row.accepted_by.as_ref().unwrap_or(&first.host), &first.row.history);
    let verb = if message.is_rejected() { "received" } else { "accepted" };
    let timeline = |events: &[Event]| {
        html! {
            ol .timeline {
                li {
                    (status_icon(Level::Planned))
                    p {
                        strong { (verb) } " "
                        span .aside { (exact_time(UnixTime::from_us(message.at_us))) }
                    }
                    p { (host) " " (verb) " message " (message.id) "." }
                }
                @for event in events { (timeline_item(event)) }
            }
        }
    };
    Some(html! {
        (incomplete_alert(&found.problems))
        div .columns {
            div {
                @for (address, events) in &MessageNarrative::new(found).recipients {
                    (card(&format!("For {}", readable(address)), &timeline(events)))
                }
            }
            div { (card("Details", &details(message))) }
        }
    })
}

fn timeline_item(event: &Event) -> Markup {
    html! {
        li {
            (status_icon(event.outcome.map_or(Level::Planned, level)))
            @if let Some(times) = event.times {
                p {
                    @if let Some(outcome) = event.outcome { strong { (outcome.as_str()) } " " }
                    span .aside {
                        @if times.count > 1 { (number(times.count)) " times from " }
                        (exact_time(UnixTime::from_us(times.first_us)))
                        @if times.count > 1 { " to " (exact_time(UnixTime::from_us(times.last_us))) }
                    }
                }
            }
            p {
                (link_queue_id(&event.what, "").unwrap_or(prose(&event.what)))
                @if event.reply.is_some() { ":" }
            }
            @if let Some(text) = &event.reply { div { (reply(text)) } }
        }
    }
}

fn details(message: &MessageHistory) -> Markup {
    let text = |text: &Option<String>| html! { (text.as_deref().unwrap_or_default()) };
    let client = message.client.map(|ip| ip.to_string());
    let tls = message.client.map(|_| message.tls.as_deref().unwrap_or("none").to_owned());
    let results = message.authentication.iter().flat_map(|field| field.split(';').skip(1));
    properties(&[
        ("Sender", html! { (sender_label(&message.from)) }),
        ("From field", text(&message.author)),
        ("Message-ID", text(&message.message_id)),
        ("Size", text(&message.bytes.map(|bytes| format!("{} bytes", number(bytes))))),
        ("Client", text(&client)),
        ("Name it gave", text(&message.helo)),
        ("Encryption", text(&tls)),
        ("Authentication", html! { @for result in results { div { (result.trim()) } } }),
        ("Spam score", text(&message.score.map(|score| format!("{score:.1}")))),
        ("Filters", html! { @for report in &message.filters { div { (report) } } }),
    ])
}
