//! Reads the trace's records of sent and suppressed DSNs.

use rusqlite::{Connection, params};

use super::record::Notification;
use super::value;

const FIND: &str = "SELECT n.at, n.kind, w.value, n.dsn, n.reply FROM notification n \
    LEFT JOIN word w ON w.id = n.suppressed WHERE n.message = ? AND n.address = ? ORDER BY n.id";

/// Returns the DSN records about a recipient, oldest first. `message` and `address` are row IDs.
pub(super) fn find(
    db: &Connection,
    start_us: u64,
    message: i64,
    address: i64,
) -> rusqlite::Result<Vec<Notification>> {
    let mut find = db.prepare_cached(FIND)?;
    let found = find.query_map(params![message, address], |row| {
        Ok(Notification {
            at_us: start_us + row.get::<_, u64>(0)? * 1000,
            kind: value::dsn_kind(row.get(1)?),
            suppressed: row.get(2)?,
            dsn: row.get(3)?,
            reply: row.get(4)?,
        })
    })?;
    found.collect()
}
