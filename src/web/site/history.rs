//! The public history of all notices and outages by month, and the page of each notice.

use maud::{Markup, html};
use mxfleet_state::notices::Notice;

use super::board::StatusBoard;
use super::home::{event, notice_metadata, updates};
use super::layout::Page;
use crate::components::time_format::month;
use crate::components::{card, empty_state, heading, paragraphs};

/// The number of notices and outages on one page of the history.
const ENTRIES_PER_PAGE: usize = 50;

/// Renders one page of the history, newest first, with the entries numbered below `before`. The
/// oldest entry has the number 1.
pub(super) fn render(board: &StatusBoard, before: Option<usize>) -> Markup {
    let all = board.events();
    let count = before.map_or(all.len(), |before| before.saturating_sub(1).min(all.len()));
    let older = &all[all.len() - count..];
    let (shown, rest) = older.split_at(count.min(ENTRIES_PER_PAGE));
    let content = html! {
        (heading(&[], "History", &html! {}))
        @if shown.is_empty() { (empty_state("There have been no outages or notices.")) }
        @for rows in shown.chunk_by(|a, b| month(a.at()) == month(b.at())) {
            (card(&month(rows[0].at()), &html! {
                ul .past { @for one in rows { (event(board, *one)) } }
            }))
        }
        @if !rest.is_empty() {
            div .pager {
                a .button .quiet href={ "/history?before=" (rest.len() + 1) } rel="next" { "Older" }
            }
        }
    };
    Page { service: &board.title, title: "History", place: "/history" }.render(&content)
}

/// Renders the page of one notice, with all its updates.
pub(super) fn notice(board: &StatusBoard, notice: &Notice) -> Markup {
    let content = html! {
        (heading(&[("/history", "History")], &notice.title, &html! {}))
        article .card { (notice_metadata(board, notice)) (paragraphs(&notice.text)) }
        @if !notice.updates.is_empty() { (card("Updates", &updates(notice, usize::MAX))) }
    };
    let page = Page { service: &board.title, title: &notice.title, place: "" };
    page.render(&content)
}
