//! Writes the records of another host's trace log. Records may be repeated or out of order, because
//! a trace log that began late gets all earlier records of a day once more.

use rusqlite::{OptionalExtension as _, params};

use super::super::batch::{AttemptResult, DayRecords, Notified};
use super::super::record::TraceStatus;
use super::super::{days, value};
use super::RecordWriter;

const FIND_LAST_RESULT: &str = "SELECT status, first, last FROM recipient \
    WHERE message = ? AND number = ? AND count > 0";
const ADD_OLDER: &str = "INSERT OR IGNORE INTO attempt \
    (message, number, first, last, count, status, dsn, server, reply) \
    SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9 \
    WHERE NOT EXISTS (SELECT 1 FROM attempt \
    WHERE message = ?1 AND number = ?2 AND first <= ?4 AND last >= ?3)";
const EXTEND_OLDER: &str = "UPDATE OR IGNORE attempt SET first = min(first, ?3), \
    count = max(count, ?5) WHERE message = ?1 AND number = ?2 AND first <= ?4 AND last >= ?3 \
    AND status = ?6 AND dsn = ?7 AND server IS ?8 AND reply = ?9";
const SET_REPEATED: &str = "UPDATE recipient SET first = min(first, ?3), count = max(count, ?4) \
    WHERE message = ?1 AND number = ?2";
const SET_BYTES: &str = "UPDATE message SET bytes = ?2 WHERE id = ?1 AND bytes IS NULL";
const IS_NOTIFIED: &str =
    "SELECT 1 FROM notification WHERE message = ? AND address = ? AND at = ? AND kind = ?";
/// Upserts a rejection row. Counts are added only for disjoint periods, because overlapping periods
/// describe the same rejections.
const MERGE_REJECTION: &str = "INSERT INTO rejection \
    (recipient, client, sender, reason, first, last, count, reply, owner) \
    VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9) \
    ON CONFLICT DO UPDATE SET first = min(first, ?5), last = max(last, ?6), reply = ?8, \
    count = iif(?5 > last OR ?6 < first, count + ?7, max(count, ?7))";

impl RecordWriter<'_> {
    /// Adds those of `records` that the day's database lacks.
    pub(in super::super) fn replay(mut self, records: &DayRecords) -> rusqlite::Result<()> {
        for change in &records.changes {
            let row = days::row_id(change.id);
            self.insert_message(row, change, &[])?;
            self.db.prepare_cached(SET_BYTES)?.execute(params![row, change.accepted])?;
            self.add_earlier_results(row, &change.earlier)?;
            for result in &change.results {
                self.merge(row, result)?;
            }
        }
        for notified in &records.notified {
            let Notified { id, to, notification, .. } = notified;
            let (at, kind) =
                (self.ms_of_day(notification.at_us), value::dsn_code(notification.kind));
            let key = [days::row_id(*id), self.intern_address(to)?, at, kind];
            if !self.db.prepare_cached(IS_NOTIFIED)?.exists(key)? {
                self.notified(notified)?;
            }
        }
        for rejection in &records.rejections {
            self.rejection(MERGE_REJECTION, rejection)?;
        }
        self.added.write(self.db)
    }

    fn merge(&mut self, row: i64, result: &AttemptResult) -> rusqlite::Result<()> {
        let AttemptResult { recipient, at_us, outcome, code, reply, .. } = result;
        let (first_us, count) = result.repeated.unwrap_or((*at_us, 1));
        let (first, at) = (self.ms_of_day(first_us), self.ms_of_day(*at_us));
        let mut find = self.db.prepare_cached(FIND_LAST_RESULT)?;
        let known = find.query_row(params![row, recipient], |found| found.try_into());
        let known: Option<(i64, i64, i64)> = known.optional()?;
        if let Some((status, known_first, known_last)) = known {
            let was_final = TraceStatus::from_code(status).is_some_and(TraceStatus::is_final);
            if (outcome.is_final(), at) <= (was_final, known_last) {
                if at < known_first {
                    let (status, server) =
                        (outcome.code(), self.intern_word(result.server.as_deref())?);
                    let all =
                        params![row, recipient, first, at, count, status, code, server, reply];
                    self.db.prepare_cached(EXTEND_OLDER)?.execute(all)?;
                    self.db.prepare_cached(ADD_OLDER)?.execute(all)?;
                }
                return Ok(());
            }
        }
        self.add_result(row, result)?;
        if count > 1 {
            self.db.prepare_cached(SET_REPEATED)?.execute(params![row, recipient, first, count])?;
        }
        Ok(())
    }
}
