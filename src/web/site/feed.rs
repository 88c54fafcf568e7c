//! Notices and outages as an Atom feed (RFC 4287).

use maud::{Markup, PreEscaped, html};
use mxfleet_service::customers::onboarding::DeliveryHost;
use mxfleet_state::availability::Downtime;
use mxfleet_state::notices::Notice;
use mxfleet_state::settings;
use mxfleet_util::UnixTime;

use super::board::{StatusBoard, describe};
use super::delivery;
use crate::components::time_format::{format_time, rfc3339, time_range};

/// The maximum number of notices in the feed, and likewise of outages. The newest are included.
const ENTRIES_MAX: usize = 30;

pub(super) fn render(board: &StatusBoard) -> String {
    let settings = board.snapshot.state.settings();
    let site = settings.get(settings::site::URL).unwrap_or_default();
    // Atom IDs must never change (RFC 4287 section 4.2.6), so they contain the DNS zone, which is
    // set once, rather than the host name or the site's URL.
    let zone = settings.get(settings::mx::ZONE);
    let id = format!("tag:{},2010:mxfleet", zone.unwrap_or("mxfleet.invalid"));
    let notices: Vec<&Notice> = board.snapshot.state.notices().iter().take(ENTRIES_MAX).collect();
    let outages: Vec<_> = board.snapshot.state.availability().outages().take(ENTRIES_MAX).collect();
    let hosts = board.snapshot.state.hosts();
    let changed = notices.iter().map(|notice| changed_at(notice));
    let changed =
        changed.chain(outages.iter().map(|row| row.ends_at.unwrap_or(row.starts_at))).max();
    let changed =
        changed.max(Some(hosts.delivery_addresses_changed_at()).filter(|at| *at > UnixTime::EPOCH));
    let changed_at = changed.or_else(|| hosts.iter().map(|host| host.joined_at).min());
    let feed = html! {
        (PreEscaped("<?xml version=\"1.0\" encoding=\"utf-8\"?>\n"))
        feed xmlns="http://www.w3.org/2005/Atom" {
            title { (xml_safe(&board.title)) ": notices" }
            id { (id) }
            updated { (rfc3339(changed_at.unwrap_or_default())) }
            author { name { (xml_safe(&board.title)) } }
            link rel="self" href={ (site) "/feed.atom" } {}
            link rel="alternate" type="text/html" href={ (site) "/" } {}
            @for notice in notices { (entry(notice, &id, site)) }
            @for row in outages { (outage(row, &id, site)) }
            (addresses_entry(board, &id, site))
        }
    };
    feed.into_string()
}

/// Renders the feed entry with the addresses that customers' servers must accept mail from, so that
/// subscribers learn of each change.
fn addresses_entry(board: &StatusBoard, feed: &str, site: &str) -> Markup {
    let hosts = board.snapshot.state.delivery_hosts(board.snapshot.now);
    let line = |host: &DeliveryHost| {
        let addresses: Vec<String> = host.addresses.iter().map(ToString::to_string).collect();
        let from = host.planned_for.as_ref();
        let from = from.map(|from| format!(" (new: in use from {from} at the earliest)"));
        format!("{}: {}{}\n", host.name, addresses.join(", "), from.unwrap_or_default())
    };
    html! {
        @if !hosts.hosts.is_empty() {
            entry {
                title { "Addresses that your mail server must accept mail from" }
                id { (feed) "/delivery" }
                updated { (hosts.changed) }
                link rel="alternate" type="text/html" href={ (site) (delivery::PAGE_PATH) } {}
                content type="text" { (hosts.hosts.iter().map(line).collect::<String>()) }
            }
        }
    }
}

fn entry(notice: &Notice, feed: &str, site: &str) -> Markup {
    html! {
        entry {
            title { (xml_safe(&notice.title)) }
            id { (feed) "/" (notice.id) }
            published { (rfc3339(notice.opened_at)) }
            updated { (rfc3339(changed_at(notice))) }
            link rel="alternate" type="text/html" href={ (site) "/notice/" (notice.id) } {}
            category term=(super::home::kind(notice).0) {}
            content type="text" { (xml_safe(&text(notice))) }
        }
    }
}

fn outage(outage: &Downtime, feed: &str, site: &str) -> Markup {
    let (Downtime { id, starts_at, ends_at, .. }, (title, effect)) = (outage, describe(outage));
    let when = ends_at
        .map_or(format!("Since {}", format_time(*starts_at)), |at| time_range(*starts_at, at));
    html! {
        entry {
            title { (title) }
            id { (feed) "/outage/" (id) }
            published { (rfc3339(*starts_at)) }
            updated { (rfc3339(ends_at.unwrap_or(*starts_at))) }
            link rel="alternate" type="text/html" href={ (site) "/history#outage-" (id) } {}
            category term="outage" {}
            content type="text" { (when) "\n\n" (effect) }
        }
    }
}

/// Returns the content of a notice's feed entry: its times, its text and its last update.
fn text(notice: &Notice) -> String {
    let mut text = String::new();
    if let Some(ends_at) = notice.ends_at {
        text.push_str(&format!("About {}\n\n", time_range(notice.starts_at, ends_at)));
    }
    text.push_str(&notice.text);
    if let Some(update) = notice.updates.last() {
        text.push_str(&format!("\n\n{}\n{}", rfc3339(update.at), update.text));
    }
    if let Some(resolved_at) = notice.resolved_at {
        text.push_str(&format!("\n\nResolved {}", rfc3339(resolved_at)));
    }
    text
}

fn changed_at(notice: &Notice) -> UnixTime {
    let updated_at = notice.updates.last().map(|update| update.at);
    notice.resolved_at.or(updated_at).unwrap_or(notice.opened_at)
}

/// Replaces U+FFFE and U+FFFF, the two characters apart from control characters that XML forbids.
fn xml_safe(text: &str) -> String {
    text.replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}")
}
