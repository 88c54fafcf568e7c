//! The public status page: the current state, the servers, planned work, and recent notices.

use maud::{Markup, html};
use mxfleet_state::availability::Downtime;
use mxfleet_state::notices::{Notice, NoticeKind, NoticeStatus};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::round_duration;

use super::board::{Event, Server, StatusBoard, describe, ended_at};
use super::layout::Page;
use super::uptime::format_duration;
use crate::components::time_format::{ago, from_now};
use crate::components::{
    Level, card, css_class, empty_state, paragraphs, prose, status, status_icon, time,
};

/// The number of a notice's newest updates that the status page shows. The notice's own page has
/// all updates.
const UPDATES_SHOWN_MAX: usize = 3;

pub(super) fn render(board: &StatusBoard) -> Markup {
    let planned = board.planned();
    let content = html! {
        (banner(board))
        @if board.open_disruptions().next().is_some() {
            section aria-labelledby="now" {
                h2 #now { "Now" }
                @for notice in board.open_disruptions() { (announcement(board, notice)) }
            }
        }
        (card("Availability", &html! {
            ul .components {
                (service(board))
                @for server in &board.servers { (row(server)) }
            }
        }))
        @if !planned.is_empty() {
            section aria-labelledby="planned" {
                h2 #planned { "Planned" }
                p .aside { "Times are approximate and may change." }
                @for notice in planned { (announcement(board, notice)) }
            }
        }
        @if board.information().next().is_some() {
            section aria-labelledby="information" {
                h2 #information { "Announcements" }
                @for notice in board.information() { (announcement(board, notice)) }
            }
        }
        (card("Recent", &recent(board)))
    };
    Page { service: &board.title, title: &board.sentence, place: "/" }.render(&content)
}

fn banner(board: &StatusBoard) -> Markup {
    // The headline is about the visitor's mail. The line below it, and the list, are about servers.
    let level = if board.is_mail_affected { board.level } else { Level::Good };
    html! {
        div .banner .(css_class(level)) {
            h1 { (status_icon(level)) span { (board.headline()) } }
            p .summary { (board.sentence) }
            p .aside {
                "As seen by " (board.snapshot.from) ", " (time(board.snapshot.now)) ". "
                "Your " a href="/customer" { "customer page" } " shows your own server and mail."
            }
            @if let Some(stale) = board.staleness_note() {
                p .stale role="note" {
                    "This page was " strong { (stale) } ". This server still accepts and delivers \
                     mail, but newer notices may be missing."
                }
            }
        }
    }
}

fn recent(board: &StatusBoard) -> Markup {
    let events = board.recent_events();
    html! {
        @if events.is_empty() {
            (empty_state("No outages or issues in the last two weeks."))
        } @else {
            ul .past { @for one in events { (event(board, one)) } }
        }
        p { a href="/history" { "Full history" } }
    }
}

fn service(board: &StatusBoard) -> Markup {
    let (level, condition) = match board.is_mail_affected {
        true => (board.level, "Mail may be delayed"),
        false => (Level::Good, "Operational"),
    };
    html! {
        li {
            div .line { h3 { "Mail service" } (status(level, condition)) }
            (board.uptime.render("Mail service"))
        }
    }
}

fn row(server: &Server) -> Markup {
    html! {
        li {
            div .line { h3 { (server.name) } (status(server.level, server.condition)) }
            @if server.messages_without_copy > 0 {
                p .aside {
                    "Queued messages without a copy on another server: "
                    (server.messages_without_copy)
                }
            }
            @if !server.names.is_empty() {
                ul .names {
                    @for name in &server.names {
                        li { code { (name.name) } @if let Some(remark) = &name.remark {
                            " " small { (prose(remark)) }
                        } }
                    }
                }
            }
            (server.uptime.render(&server.name))
        }
    }
}

/// Renders an open or planned notice with its newest updates.
fn announcement(board: &StatusBoard, notice: &Notice) -> Markup {
    let hidden = notice.updates.len().saturating_sub(UPDATES_SHOWN_MAX);
    html! {
        article .notice .(css_class(level(notice))) {
            h3 { a href={ "/notice/" (notice.id) } { (prose(&notice.title)) } }
            (notice_metadata(board, notice))
            (paragraphs(&notice.text))
            (updates(notice, UPDATES_SHOWN_MAX))
            @if hidden > 0 {
                p { a href={ "/notice/" (notice.id) } { (hidden) " earlier updates" } }
            }
        }
    }
}

/// Returns the kind of a notice, as an identifier for programs and as a label for people.
pub(super) fn kind(notice: &Notice) -> (&'static str, &'static str) {
    match notice.kind {
        NoticeKind::Information => ("information", "Information"),
        NoticeKind::Disruption if !notice.is_planned() => ("issue", "Issue"),
        NoticeKind::Disruption | NoticeKind::Migration => ("planned", "Planned work"),
    }
}

fn level(notice: &Notice) -> Level {
    if notice.is_planned() { Level::Planned } else { Level::Issue }
}

/// Renders one line with the kind, component and time of a notice.
pub(super) fn notice_metadata(board: &StatusBoard, notice: &Notice) -> Markup {
    let now = board.snapshot.now;

    let status = board.status(notice);
    html! {
        p .facts {
            span .kind { (kind(notice).1) }
            @if let Some(component) = &notice.component { span { (component) } }
            span { (notice_period(notice, status)) }
            span .relative {
                @match status {
                    NoticeStatus::Planned if notice.kind == NoticeKind::Migration => {
                        "see your customer page"
                    }
                    NoticeStatus::Open if notice.kind == NoticeKind::Information => {
                        (ago(now - notice.starts_at))
                    }
                    NoticeStatus::Planned => {
                        (from_now(notice.starts_at - now))
                    }
                    NoticeStatus::Open => {
                        "started " (ago(now - notice.starts_at))
                    }
                    NoticeStatus::Resolved => {
                        "ended " (ago(now - ended_at(notice)))
                    }
                }
            }
        }
    }
}

fn time_range(from: UnixTime, to: UnixTime) -> Markup {
    html! { (time(from)) " to " (time(to)) }
}

fn notice_period(notice: &Notice, status: NoticeStatus) -> Markup {
    let from = notice.starts_at;
    match (status, notice.ends_at) {
        (NoticeStatus::Resolved, _) => {
            let ended_at = ended_at(notice);
            // A notice that was resolved before its start shows a single time instead of a range.
            html! { @if ended_at > from { (time_range(from, ended_at)) } @else { (time(ended_at)) } }
        }
        _ if notice.kind != NoticeKind::Disruption => {
            html! { "announced " (time(notice.opened_at)) }
        }
        (_, Some(ends_at)) => html! {
            "about " (time_range(from, ends_at))
        },
        (NoticeStatus::Planned, None) => html! { "about " (time(from)) },
        (NoticeStatus::Open, None) => html! { "since " (time(from)) },
    }
}

/// Renders up to `most` updates of a notice, newest first.
pub(super) fn updates(notice: &Notice, most: usize) -> Markup {
    html! {
        @if !notice.updates.is_empty() {
            ol .updates reversed {
                @for update in notice.updates.iter().rev().take(most) {
                    li { p .facts { (time(update.at)) } (paragraphs(&update.text)) }
                }
            }
        }
    }
}

/// Renders a notice or an outage as an item of a history list.
pub(super) fn event(board: &StatusBoard, event: Event<'_>) -> Markup {
    match event {
        Event::Outage(row) => outage(row),
        Event::Notice(notice) if board.status(notice) == NoticeStatus::Resolved => {
            resolved_notice_item(notice)
        }
        Event::Notice(notice) => html! {
            li { a href={ "/notice/" (notice.id) } { (notice.title) } (notice_metadata(board, notice)) }
        },
    }
}

fn outage(outage: &Downtime) -> Markup {
    let ((title, effect), starts_at) = (describe(outage), outage.starts_at);
    html! {
        li id={ "outage-" (outage.id) } {
            strong { (title) }
            p .facts {
                span .kind { "Outage" }
                @match outage.ends_at {
                    Some(ends_at) => {
                        span { (time_range(starts_at, ends_at)) }
                        span { (format_duration(ends_at - starts_at)) }
                    }
                    None => span { "since " (time(starts_at)) },
                }
            }
            p .aside { (effect) }
        }
    }
}

/// Renders a resolved notice as a one-line list item.
fn resolved_notice_item(notice: &Notice) -> Markup {
    let lasted = round_duration(ended_at(notice) - notice.starts_at);
    html! {
        li {
            a href={ "/notice/" (notice.id) } { (notice.title) }
            p .facts {
                span .kind { (kind(notice).1) }
                @if let Some(component) = &notice.component { span { (component) } }
                span { (notice_period(notice, NoticeStatus::Resolved)) }
                @if let Some(lasted) = lasted { span .relative { (lasted) } }
            }
        }
    }
}
