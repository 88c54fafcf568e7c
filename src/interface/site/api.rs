//! The first page as JSON.

use mxfleet_cluster::Notice;
use serde::Serialize;

use super::board::{Board, Server};
use crate::interface::admin::hosts::TakeoverRow;
use crate::interface::admin::notices::{NoticeRow, notice_row};
use crate::interface::web::Level;
use crate::interface::web::when::rfc3339;

/// The newest updates of a notice.
const UPDATES_MAX: usize = 10;

#[derive(Serialize)]
struct Status<'a> {
    service: &'a str,
    status: Level,
    summary: &'a str,
    seen_from: &'a str,
    at: String,
    /// When a quorum last confirmed this; null: not since the host was started.
    agreed_seconds_ago: Option<u64>,
    servers: &'a [Server],
    takeovers: Vec<TakeoverRow>,
    open: Vec<NoticeRow>,
    planned: Vec<NoticeRow>,
    recent: Vec<NoticeRow>,
}

pub(super) fn render(board: &Board) -> String {
    let status = Status {
        service: &board.title,
        status: board.level,
        summary: &board.sentence,
        seen_from: &board.snapshot.from,
        at: rfc3339(board.snapshot.now_ms),
        agreed_seconds_ago: board.snapshot.agreed_ms_ago.map(|ms| ms / 1000),
        servers: &board.servers,
        takeovers: board.snapshot.copies.takeovers.iter().map(TakeoverRow::from).collect(),
        open: board.open().map(row).collect(),
        planned: board.planned().into_iter().map(row).collect(),
        recent: board.recent().map(row).collect(),
    };
    serde_json::json!(status).to_string()
}

fn row(notice: &Notice) -> NoticeRow {
    let mut row = notice_row(notice);
    row.updates.drain(..row.updates.len().saturating_sub(UPDATES_MAX));
    row
}
