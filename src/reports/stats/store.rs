//! The SQLite database with the statistics of all hosts. All methods block.
//!
//! Each change gives its row a new position, so another host can ask for the changes after the
//! last one that it has.

use std::path::Path;

use mxfleet_base::system::clock::wall_us;
use mxfleet_state::HostId;
use mxfleet_util::{UnixTime, random_id};
use rusqlite::types::Value;
use rusqlite::{Connection, OpenFlags, params, params_from_iter};
use serde::{Deserialize, Serialize};

use super::row::{COLUMNS, Key, Period, ProcessCounts, Scope, Values};
use crate::trace;

/// The maximum number of rows sent or deleted at once. A response must not exceed 2 MiB.
const ROWS_MAX: usize = 4000;
/// The index of the first value column in the table `counts`, after the position and the key.
const FIRST_VALUE_COLUMN: usize = 5;

/// A batch of rows that changed after a given position, which is a sequence number of changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The changed rows, oldest change first.
    pub rows: Vec<ProcessCounts>,
    /// The position of the last row, after which the next request continues.
    pub position: u64,
    /// Whether this batch reaches the newest change.
    pub is_end: bool,
}

/// An open statistics database.
pub(super) struct Store {
    db: Connection,
    /// A random ID for the rows that this process writes. Each start gets a new ID, so that no
    /// counts are overwritten after a disk rollback.
    process: u32,
    /// The sequence number of the last change. It starts at the current time, so it grows even if
    /// the file is lost.
    position: u64,
}

impl Store {
    /// Opens the database in an existing file, which may be empty.
    pub(super) fn open(path: &Path) -> rusqlite::Result<Self> {
        let db = trace::connect(path, OpenFlags::default())?;
        db.pragma_update(None, "journal_mode", "wal")?;
        // Commits are not synced, so that they do not compete with mail for the disk. After a power
        // loss, other hosts have the rows.
        db.pragma_update(None, "synchronous", "normal")?;
        db.pragma_update(None, "cache_size", -8_000)?;
        let first = COLUMNS[..Values::default().width()].iter();
        let columns: Vec<_> = first.map(|(name, _)| format!("\"{name}\" INTEGER")).collect();
        let columns = columns.join(", ");
        db.execute_batch(&format!(
            "CREATE TABLE IF NOT EXISTS counts (position INTEGER PRIMARY KEY, period INTEGER, \
             interval INTEGER, scope INTEGER, process INTEGER, {columns}, \
             UNIQUE (period, interval, scope, process)); \
             CREATE TABLE IF NOT EXISTS peer (host INTEGER PRIMARY KEY, position INTEGER);"
        ))?;
        let last: u64 =
            db.query_row("SELECT ifnull(max(position), 0) FROM counts", [], |row| row.get(0))?;
        let process = u32::try_from(random_id() >> 97).unwrap_or_default(); // 31 bits remain
        Ok(Self { db, process, position: last.max(wall_us()) })
    }

    /// Adds counts to the rows of this process.
    pub(super) fn add(&mut self, all: impl Iterator<Item = (Key, Values)>) -> rusqlite::Result<()> {
        let process = self.process;
        self.write(
            all.map(|(key, values)| ProcessCounts(key, process, values)),
            Values::MAXIMUMS,
            None,
        )
    }

    /// Stores the changed rows of another host, except for expired rows.
    pub(super) fn merge(
        &mut self,
        host: HostId,
        changes: &Changes,
        now: UnixTime,
    ) -> rusqlite::Result<()> {
        let is_kept = |ProcessCounts(Key(period, at, _), ..): &ProcessCounts| {
            at >= period.intervals(now).start()
        };
        let rows = changes.rows.iter().copied().filter(is_kept);
        self.write(rows, Values::COUNT, Some((host, changes.position)))
    }

    /// Upserts `rows`: the first `maximums` values replace smaller ones, and the rest are added. An
    /// unchanged row keeps its position, so that it does not travel between hosts forever.
    fn write(
        &mut self,
        rows: impl Iterator<Item = ProcessCounts>,
        maximums: usize,
        peer: Option<(HostId, u64)>,
    ) -> rusqlite::Result<()> {
        let rows: Vec<ProcessCounts> = rows.collect();
        let transaction = self.db.transaction()?;
        let width = widen(&transaction, &rows)?;
        let old: Vec<_> = COLUMNS[..width].iter().map(|(name, _)| format!("\"{name}\"")).collect();
        let new = old.iter().enumerate().map(|(index, name)| match index < maximums {
            true => format!("max({name}, excluded.{name})"),
            false => format!("{name} + excluded.{name}"),
        });
        let (new, old) = (new.collect::<Vec<_>>().join(", "), old.join(", "));
        let mut put = transaction.prepare_cached(&format!(
            "INSERT INTO counts VALUES (?{}) ON CONFLICT (period, interval, scope, process) \
             DO UPDATE SET position = excluded.position, ({old}) = ({new}) \
             WHERE ({old}) <> ({new})",
            ", ?".repeat(FIRST_VALUE_COLUMN + width - 1)
        ))?;
        let number = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        for ProcessCounts(Key(period, interval, scope), process, values) in rows {
            self.position += 1;
            let key = [number(self.position), period as i64, number(interval), scope.0];
            let values = values.0.map(number).into_iter().take(width);
            let all = key.into_iter().chain([process.into()]).chain(values);
            put.execute(params_from_iter(all.map(Value::Integer)))?;
        }
        drop(put);
        if let Some((host, position)) = peer {
            transaction.execute("REPLACE INTO peer VALUES (?, ?)", params![host, position])?;
        }
        transaction.commit()
    }

    /// Returns the rows of `scope` in `period`: one for each interval and process that counted
    /// mail.
    pub(super) fn read(
        &self,
        scope: Scope,
        period: Period,
        now: UnixTime,
    ) -> rusqlite::Result<Vec<ProcessCounts>> {
        let find = "SELECT * FROM counts WHERE period = ? AND interval = ? AND scope = ?";
        let (mut find, mut rows) = (self.db.prepare_cached(find)?, Vec::new());
        for interval in period.intervals(now) {
            for found in find.query_map(params![period as i64, interval, scope.0], decode_row)? {
                rows.push(found?);
            }
        }
        Ok(rows)
    }

    /// Returns up to `ROWS_MAX` rows that changed after the position `after`.
    pub(super) fn changes(&self, after: u64) -> rusqlite::Result<Changes> {
        // A position beyond the newest comes from a lost database whose clock was ahead, so all
        // rows are sent again.
        let position = if after > self.position { 0 } else { after };
        let find = "SELECT * FROM counts WHERE position > ? ORDER BY position LIMIT ?";
        let mut find = self.db.prepare_cached(find)?;
        let mut found = find.query(params![position, ROWS_MAX])?;
        let mut changes = Changes { position, ..Changes::default() };
        while let Some(one) = found.next()? {
            changes.rows.push(decode_row(one)?);
            changes.position = one.get(0)?;
        }
        Ok(Changes { is_end: changes.rows.len() < ROWS_MAX, ..changes })
    }

    /// Returns the position up to which the changes of `host` are stored here, or 0 if none are.
    pub(super) fn position_of(&self, host: HostId) -> rusqlite::Result<u64> {
        let find = "SELECT ifnull(max(position), 0) FROM peer WHERE host = ?";
        self.db.query_row(find, [host], |row| row.get(0))
    }

    /// Deletes a batch of rows that are too old for any graph. Returns whether more may be left.
    pub(super) fn expire(&self, now: UnixTime) -> rusqlite::Result<bool> {
        let delete = "DELETE FROM counts WHERE position IN \
                      (SELECT position FROM counts WHERE period = ? AND interval < ? LIMIT ?)";
        Period::ALL.into_iter().try_fold(false, |has_more, period| {
            let first = *period.intervals(now).start();
            let deleted = self.db.execute(delete, params![period as i64, first, ROWS_MAX])?;
            Ok(has_more || deleted == ROWS_MAX)
        })
    }
}

/// Adds the columns that `rows` need, and returns the number of value columns. A column is not added
/// earlier, because the previous program could then not write to the table.
fn widen(db: &Connection, rows: &[ProcessCounts]) -> rusqlite::Result<usize> {
    let present = db.prepare("SELECT * FROM counts")?.column_count() - FIRST_VALUE_COLUMN;
    let width =
        rows.iter().map(|ProcessCounts(_, _, values)| values.width()).fold(present, usize::max);
    for (name, _) in COLUMNS.iter().take(width).skip(present) {
        db.execute_batch(&format!("ALTER TABLE counts ADD \"{name}\" INTEGER DEFAULT 0"))?;
    }
    Ok(width.min(Values::COUNT))
}

fn decode_row(found: &rusqlite::Row<'_>) -> rusqlite::Result<ProcessCounts> {
    let number: u8 = found.get(1)?;
    let unknown = rusqlite::Error::IntegralValueOutOfRange(1, number.into());
    let period = Period::ALL.into_iter().find(|one| *one as u8 == number).ok_or(unknown)?;
    let mut values = Values::default();
    let present = FIRST_VALUE_COLUMN..found.as_ref().column_count();
    for (value, index) in values.0.iter_mut().zip(present) {
        *value = found.get(index)?;
    }
    Ok(ProcessCounts(Key(period, found.get(2)?, Scope(found.get(3)?)), found.get(4)?, values))
}

#[cfg(test)]
mod tests {
    use mxfleet_util::duration::HOUR;

    use super::super::row::Measure;
    use super::*;

    const NOW: UnixTime = UnixTime::from_ms(3_600_000_000);
    const KEY: Key = Key(Period::Day, 1000, Scope::FLEET);

    fn count(store: &mut Store, measure: Measure, value: u64) {
        store.add([(KEY, Values::of(measure, value))].into_iter()).unwrap();
    }

    fn total(store: &Store, measure: Measure) -> u64 {
        let mut sum = Values::default();
        store.read(Scope::FLEET, Period::Day, NOW).unwrap().iter().for_each(|r| sum.add(&r.2));
        sum.get(measure)
    }

    /// Returns the number of rows that were sent.
    fn copy(from: &Store, to: &mut Store) -> usize {
        let changes = from.changes(to.position_of(1).unwrap()).unwrap();
        to.merge(1, &changes, NOW).unwrap();
        changes.rows.len()
    }

    #[test]
    fn rows_that_travel_between_hosts_are_counted_once_and_come_to_rest() {
        let dir = tempfile::tempdir().unwrap();
        let open = |name| Store::open(&dir.path().join(name)).unwrap();
        let (mut one, mut two) = (open("one"), open("two"));
        count(&mut one, Measure::Accepted, 3);
        count(&mut one, Measure::Queued, 9);
        count(&mut two, Measure::Accepted, 10);
        count(&mut two, Measure::Queued, 7);
        assert_eq!(copy(&one, &mut two), 1);
        count(&mut one, Measure::Accepted, 2);
        for _ in 0..2 {
            copy(&two, &mut one);
            copy(&one, &mut two);
        }
        copy(&two, &mut one);
        assert_eq!((copy(&one, &mut two), copy(&two, &mut one)), (0, 0));
        // One disk is lost, and the new process counts before it gets its old rows back.
        let mut one = open("new");
        count(&mut one, Measure::Accepted, 100);
        copy(&two, &mut one);
        copy(&one, &mut two);
        for store in [&one, &two] {
            assert_eq!([Measure::Accepted, Measure::Queued].map(|of| total(store, of)), [115, 9]);
        }
    }

    #[test]
    fn a_table_that_lacks_a_column_is_read_and_gets_it_when_a_row_needs_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(&dir.path().join("one")).unwrap();
        let other = Measure::Rejected(super::super::Reason::Other);
        count(&mut store, Measure::Accepted, 3);
        store.db.execute_batch("ALTER TABLE counts DROP other").unwrap();
        assert_eq!([Measure::Accepted, other].map(|of| total(&store, of)), [3, 0]);
        count(&mut store, other, 2);
        assert_eq!([Measure::Accepted, other].map(|of| total(&store, of)), [3, 2]);
    }

    #[test]
    fn values_are_sent_as_the_previous_release_reads_them() {
        let values = Values::of(Measure::Accepted, 3);
        assert_eq!(serde_json::to_string(&values).unwrap(), "[0,0,0,3,0,0,0,0,0,0,0,0,0]");
        assert_eq!(serde_json::from_str::<Values>("[0,0,0,3]").unwrap(), values);
    }

    #[test]
    fn a_row_expires_when_no_graph_shows_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(&dir.path().join("one")).unwrap();
        count(&mut store, Measure::Accepted, 3);
        store.expire(NOW + 23 * HOUR).unwrap();
        let changes = store.changes(0).unwrap();
        assert_eq!(changes.rows.len(), 1);
        store.expire(NOW + 24 * HOUR).unwrap();
        store.merge(2, &changes, NOW + 24 * HOUR).unwrap();
        assert_eq!(store.changes(0).unwrap().rows, []);
    }
}
