//! Reads the database of a day as records: for a trace log that lacks them, or to keep those that
//! have not expired.

use mxfleet_base::smtp::Enhanced;
use mxfleet_spool::EntryId;
use rusqlite::{Connection, Row, params};

use super::super::batch::{AttemptResult, Change, DayRecords, Head, Notified, To};
use super::super::record::{Notification, TraceStatus};
use super::super::rejections::RejectionRow;
use super::super::{days, value};

/// The number of rows that one export step reads from each table. New records wait during a step.
const ROWS_PER_STEP: i64 = 2000;
/// The maximum number of delivery results in one exported line, which bounds its size.
const RESULTS_MAX: usize = 1000;

const MESSAGES: &str = "SELECT m.id, s.value, u.value, m.author_name, m.client, h.value, t.value, \
    m.message_id, m.authentication, m.bytes, m.queue_id FROM message m \
    JOIN address s ON s.id = m.sender LEFT JOIN address u ON u.id = m.author \
    LEFT JOIN word h ON h.id = m.helo LEFT JOIN word t ON t.id = m.tls WHERE m.id > ?1 \
    AND (?3 = 0 OR EXISTS (SELECT 1 FROM recipient WHERE message = m.id AND last >= ?3)) \
    ORDER BY m.id LIMIT ?2";
const RECIPIENTS: &str = "SELECT a.value, o.value, d.value, r.owner FROM recipient r \
    JOIN address a ON a.id = r.address \
    LEFT JOIN address o ON o.id = r.original LEFT JOIN word d ON d.id = r.wildcard \
    WHERE r.message = ? ORDER BY r.number";
const RESULTS: &str = "SELECT number, first, last, count, status, dsn, w.value, reply FROM ( \
    SELECT number, first, last, count, status, dsn, server, reply, 0 AS is_last FROM attempt \
    WHERE message = ?1 UNION ALL \
    SELECT number, first, last, count, status, dsn, server, reply, 1 FROM recipient \
    WHERE message = ?1 AND first IS NOT NULL) LEFT JOIN word w ON w.id = server \
    ORDER BY is_last, first";
const NOTIFICATIONS: &str = "SELECT n.id, n.message, a.value, n.at, n.kind, w.value, n.dsn, \
    n.reply FROM notification n JOIN address a ON a.id = n.address \
    LEFT JOIN word w ON w.id = n.suppressed WHERE n.id > ?1 \
    AND (?3 = 0 OR EXISTS (SELECT 1 FROM recipient WHERE message = n.message AND last >= ?3)) \
    ORDER BY n.id LIMIT ?2";
const REJECTIONS: &str = "SELECT r.rowid, r.client, s.value, a.value, r.owner, w.value, r.reply, \
    r.count, r.first, r.last FROM rejection r JOIN word s ON s.id = r.sender \
    JOIN word w ON w.id = r.reason LEFT JOIN address a ON a.id = r.recipient \
    WHERE r.rowid > ?1 AND ?3 = 0 ORDER BY r.rowid LIMIT ?2";

/// The progress of an export: the ID of the last row read from each table.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(in super::super) struct Cursor {
    message: i64,
    notification: i64,
    rejection: i64,
}

/// Returns the next records after `cursor`, which advances unless there are none. If `since_us` is
/// after the start of the day, only messages that have had a result since then are included.
pub(in super::super) fn next(
    db: &Connection,
    start_us: u64,
    since_us: u64,
    cursor: &mut Cursor,
) -> rusqlite::Result<DayRecords> {
    let since_ms = since_us.saturating_sub(start_us) / 1000;
    let (mut records, day) = (DayRecords::default(), Export { db, start_us, since_ms });
    day.each(MESSAGES, &mut cursor.message, |row| day.message(row, &mut records.changes))?;
    // Notifications are exported after all messages, because the message determines which customer
    // may see them.
    if records.changes.is_empty() {
        day.each(NOTIFICATIONS, &mut cursor.notification, |row| {
            day.notified(row).map(|notified| records.notified.push(notified))
        })?;
        day.each(REJECTIONS, &mut cursor.rejection, |row| {
            day.rejection(row).map(|rejection| records.rejections.push(rejection))
        })?;
    }
    Ok(records)
}

struct Export<'a> {
    db: &'a Connection,
    start_us: u64,
    since_ms: u64,
}

impl Export<'_> {
    fn each(
        &self,
        sql: &str,
        last: &mut i64,
        mut read: impl FnMut(&Row<'_>) -> rusqlite::Result<()>,
    ) -> rusqlite::Result<()> {
        let mut statement = self.db.prepare(sql)?;
        let mut rows = statement.query(params![*last, ROWS_PER_STEP, self.since_ms])?;
        while let Some(row) = rows.next()? {
            read(row)?;
            *last = row.get(0)?;
        }
        Ok(())
    }

    fn id(&self, row: i64) -> rusqlite::Result<EntryId> {
        days::key_from_row_id(self.start_us, row).ok_or(rusqlite::Error::InvalidQuery)
    }

    fn time(&self, row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
        Ok(self.start_us + row.get::<_, u64>(column)? * 1000)
    }

    fn message(&self, row: &Row<'_>, changes: &mut Vec<Change>) -> rusqlite::Result<()> {
        let key: i64 = row.get(0)?;
        let mut recipients = self.db.prepare_cached(RECIPIENTS)?;
        let to = recipients.query_map([key], |row| {
            let address = address(row, 0)?.unwrap_or_default();
            Ok(To {
                address,
                original: self::address(row, 1)?,
                wildcard: row.get(2)?,
                owner: value::decode_owner(row.get(3)?),
            })
        })?;
        let head = Head {
            from: address(row, 1)?.unwrap_or_default(),
            author: address(row, 2)?,
            author_name: row.get(3)?,
            client: value::decode_ip(row.get(4)?),
            helo: row.get(5)?,
            tls: row.get(6)?,
            message_id: row.get(7)?,
            fields: row.get(8)?,
            to: to.collect::<rusqlite::Result<_>>()?,
        };
        let mut find = self.db.prepare_cached(RESULTS)?;
        let results = find.query_map([key], |row| self.result(row))?;
        let mut results = results.collect::<rusqlite::Result<Vec<_>>>()?;
        let (id, accepted) = (self.id(key)?, row.get(9)?);
        let queue_id = row.get::<_, Option<String>>(10)?.and_then(|id| id.parse().ok());
        loop {
            let is_earlier = |result: &AttemptResult| matches!(result.repeated, Some((_, 0)));
            let (earlier, own) =
                results.drain(..results.len().min(RESULTS_MAX)).partition(is_earlier);
            changes.push(Change {
                id,
                queue_id,
                head: head.clone(),
                accepted,
                earlier,
                results: own,
            });
            if results.is_empty() {
                return Ok(());
            }
        }
    }

    fn result(&self, row: &Row<'_>) -> rusqlite::Result<AttemptResult> {
        Ok(AttemptResult {
            recipient: row.get(0)?,
            at_us: self.time(row, 2)?,
            outcome: TraceStatus::from_code(row.get(4)?).unwrap_or(TraceStatus::Queued),
            code: row.get::<_, Option<i64>>(5)?.unwrap_or_default(),
            server: row.get(6)?,
            reply: row.get::<_, Option<String>>(7)?.unwrap_or_default(),
            repeated: Some((self.time(row, 1)?, row.get(3)?)).filter(|(_, count)| *count != 1),
        })
    }

    fn notified(&self, row: &Row<'_>) -> rusqlite::Result<Notified> {
        let notification = Notification {
            at_us: self.time(row, 3)?,
            kind: value::dsn_kind(row.get(4)?),
            suppressed: row.get(5)?,
            dsn: row.get(6)?,
            reply: row.get(7)?,
        };
        let (id, to) = (self.id(row.get(1)?)?, address(row, 2)?.unwrap_or_default());
        // The status code is a placeholder: the real one is stored with the recipient's result,
        // which has already been exported.
        Ok(Notified { id, to, dsn: Enhanced(5, 0, 0), notification })
    }

    fn rejection(&self, row: &Row<'_>) -> rusqlite::Result<RejectionRow> {
        Ok(RejectionRow {
            client: value::decode_ip(row.get(1)?),
            sender: address(row, 2)?.unwrap_or_default(),
            recipient: address(row, 3)?,
            owner: value::decode_owner(row.get(4)?),
            reason: row.get::<_, String>(5)?.into(),
            reply: row.get(6)?,
            count: row.get(7)?,
            first_us: self.time(row, 8)?,
            last_us: self.time(row, 9)?,
        })
    }
}

fn address(row: &Row<'_>, column: usize) -> rusqlite::Result<Option<String>> {
    let address: Option<String> = row.get(column)?;
    Ok(address.map(|address| value::portable_address(&address).to_owned()))
}
