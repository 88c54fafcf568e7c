//! The content of the status page as JSON, served at `/api/v1/status`.

use mxfleet_admin::backend::Takeover;
use mxfleet_admin::notices::{NoticeRow, notice_row};
use mxfleet_state::availability::Downtime;
use mxfleet_state::notices::Notice;
use serde::Serialize;

use super::board::{Server, StatusBoard, describe};
use super::uptime::Uptime;
use crate::components::Level;
use crate::components::time_format::rfc3339;

/// The maximum number of updates that are included for each notice. The newest updates are kept.
const UPDATES_MAX: usize = 10;

#[derive(Serialize)]
struct Status<'a> {
    service: &'a str,
    status: Level,
    summary: &'a str,
    is_mail_affected: bool,
    seen_from: &'a str,
    at: String,
    /// The seconds since a quorum last confirmed this host's state; `null` if no quorum has done so
    /// since the host started.
    agreed_ago_seconds: Option<u64>,
    servers: &'a [Server],
    takeovers: Vec<Takeover>,
    open: Vec<NoticeRow>,
    planned: Vec<NoticeRow>,
    information: Vec<NoticeRow>,
    recent: Vec<NoticeRow>,
    /// The outages of the whole service that are ongoing or ended recently.
    outages: Vec<Outage>,
    availability: &'a Uptime,
}

#[derive(Serialize)]
struct Outage {
    id: u64,
    title: &'static str,
    starts: String,
    /// The time at which the outage ended; `null` while it is ongoing.
    ends: Option<String>,
}

pub(super) fn render(board: &StatusBoard) -> String {
    let status = Status {
        service: &board.title,
        status: board.level,
        summary: &board.sentence,
        is_mail_affected: board.is_mail_affected,
        seen_from: &board.snapshot.from,
        at: rfc3339(board.snapshot.now),
        agreed_ago_seconds: board.snapshot.agreed_ago.map(|ago| ago.as_secs()),
        servers: &board.servers,
        takeovers: board.snapshot.copies.takeovers.clone(),
        open: board.open_disruptions().map(row).collect(),
        planned: board.planned().into_iter().map(row).collect(),
        information: board.information().map(row).collect(),
        recent: board.recently_resolved().map(row).collect(),
        outages: board.recent_outages().map(outage).collect(),
        availability: &board.uptime,
    };
    serde_json::json!(status).to_string()
}

fn row(notice: &Notice) -> NoticeRow {
    let mut row = notice_row(notice);
    let updates = &mut row.notice.updates;
    updates.drain(..updates.len().saturating_sub(UPDATES_MAX));
    row
}

fn outage(row: &Downtime) -> Outage {
    Outage {
        id: row.id,
        title: describe(row).0,
        starts: rfc3339(row.starts_at),
        ends: row.ends_at.map(rfc3339),
    }
}
