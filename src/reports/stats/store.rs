//! The SQLite database with the statistics of all hosts. All methods block.
//!
//! Each change gives its row a new position, so another host can ask for the changes after the
//! last one that it has.

use std::ops::{Range, RangeInclusive};
use std::path::Path;

use mxfleet_base::system::clock::wall_us;
use mxfleet_state::HostId;
use mxfleet_util::{UnixTime, random_id};
use rusqlite::types::Value;
use rusqlite::{Connection, OpenFlags, params, params_from_iter};
use serde::{Deserialize, Serialize};

use super::mailboxes::{self, MailboxCount, MailboxDays};
use super::row::{COLUMNS, Key, Measure, Period, ProcessCounts, Scope, Values};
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

/// Changes, and the rows of mailboxes that have taken their positions from the same sequence.
pub type Batch = (Changes, Vec<MailboxDays>);

/// An open statistics database.
pub(super) struct Store {
    db: Connection,
    /// A random ID for the rows that this process writes. Each start gets a new ID, so that no
    /// counts are overwritten after a disk rollback.
    pub(super) process: u32,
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
        db.execute_batch(mailboxes::SCHEMA)?;
        let last = "SELECT max((SELECT ifnull(max(position), 0) FROM counts), \
                    (SELECT ifnull(max(position), 0) FROM mailbox))";
        let last: u64 = db.query_row(last, [], |row| row.get(0))?;
        let process = u32::try_from(random_id() >> 97).unwrap_or_default(); // 31 bits remain
        Ok(Self { db, process, position: last.max(wall_us()) })
    }

    /// Adds counts to the rows of this process, and deliveries to the rows of their mailboxes.
    pub(super) fn add(
        &mut self,
        all: impl Iterator<Item = (Key, Values)>,
        mailboxes: Vec<MailboxDays>,
    ) -> rusqlite::Result<()> {
        let mut rows = Vec::from_iter(all.map(|(key, it)| ProcessCounts(key, self.process, it)));
        // The fleet's row shows that a day is complete, so it must reach other hosts last.
        rows.sort_unstable_by_key(|ProcessCounts(Key(.., scope), ..)| {
            (*scope == Scope::FLEET, *scope)
        });
        self.write(rows, mailboxes, Values::MAXIMUMS, None)
    }

    /// Stores the changed rows of another host, except for expired rows. With `host`, they are the
    /// next of its changes.
    pub(super) fn merge(
        &mut self,
        host: Option<HostId>,
        (changes, mailboxes): &Batch,
        now: UnixTime,
    ) -> rusqlite::Result<()> {
        let (mut rows, mut mailboxes) = (changes.rows.clone(), mailboxes.clone());
        // The rows of this process come back from each host that has copied them.
        rows.retain(|ProcessCounts(Key(period, at, _), process, _)| {
            *process != self.process && *at >= period.first_kept(now)
        });
        mailboxes.retain(|row| row.is_kept(Period::Month.first_kept(now)));
        self.write(rows, mailboxes, Values::COUNT, host.map(|host| (host, changes.position)))
    }

    /// Upserts `rows`: the first `maximums` values replace smaller ones, and the rest are added. An
    /// unchanged row keeps its position, so that it does not travel between hosts forever.
    fn write(
        &mut self,
        rows: Vec<ProcessCounts>,
        mailboxes: Vec<MailboxDays>,
        maximums: usize,
        peer: Option<(HostId, u64)>,
    ) -> rusqlite::Result<()> {
        let transaction = self.db.transaction()?;
        mailboxes::write(&transaction, mailboxes, &mut self.position)?;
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

    /// Returns the rows of `scope`: one for each of the `intervals` and each process that counted
    /// mail.
    pub(super) fn read(
        &self,
        scope: Scope,
        period: Period,
        intervals: RangeInclusive<u64>,
    ) -> rusqlite::Result<Vec<ProcessCounts>> {
        let find = "SELECT * FROM counts WHERE period = ? AND interval = ? AND scope = ?";
        let (mut find, mut rows) = (self.db.prepare_cached(find)?, Vec::new());
        for interval in intervals {
            for found in find.query_map(params![period as i64, interval, scope.0], decode_row)? {
                rows.push(found?);
            }
        }
        Ok(rows)
    }

    /// Adds the `measures` that each scope has on `day` to its sum.
    pub(super) fn add_day<'a>(
        &mut self,
        day: u64,
        measures: &[Measure],
        sums: impl Iterator<Item = (&'a Scope, &'a mut Values)>,
    ) -> rusqlite::Result<()> {
        // Without a transaction, each statement would lock the file anew.
        let reading = self.db.transaction()?;
        let width = widen(&reading, &[])?;
        let present = Vec::from_iter(measures.iter().map(|it| it.index()).filter(|at| *at < width));
        let columns =
            String::from_iter(present.iter().map(|at| format!("\"{}\", ", COLUMNS[*at].0)));
        let mut find = reading.prepare_cached(&format!(
            "SELECT {columns}0 FROM counts WHERE (period, interval, scope) = ({}, ?, ?)",
            Period::Month as i64
        ))?;
        for (scope, sum) in sums {
            let mut rows = find.query(params![day, scope.0])?;
            while let Some(row) = rows.next()? {
                for (column, at) in present.iter().enumerate() {
                    sum.0[*at] = sum.0[*at].saturating_add(row.get(column)?);
                }
            }
        }
        Ok(())
    }

    pub(super) fn count_mailboxes(
        &mut self,
        domains: &[Scope],
        days: &Range<u64>,
    ) -> rusqlite::Result<Vec<MailboxCount>> {
        let reading = self.db.transaction()?;
        domains.iter().map(|domain| mailboxes::count(&reading, *domain, days)).collect()
    }

    pub(super) fn erase_mailboxes(&self, hashes: &[i64]) -> rusqlite::Result<usize> {
        mailboxes::erase(&self.db, hashes)
    }

    /// Returns up to `ROWS_MAX` rows of each table that changed after the position `after`.
    pub(super) fn changes(&self, after: u64) -> rusqlite::Result<Batch> {
        // A position beyond the newest comes from a lost database whose clock was ahead, so all
        // rows are sent again.
        let after = if after > self.position { 0 } else { after };
        let find = "SELECT * FROM counts WHERE position > ? ORDER BY position LIMIT ?";
        let mut find = self.db.prepare_cached(find)?;
        let rows =
            find.query_map(params![after, ROWS_MAX], |row| Ok((row.get(0)?, decode_row(row)?)))?;
        let rows: Vec<(u64, ProcessCounts)> = rows.collect::<Result<_, _>>()?;
        let mailboxes = mailboxes::changes(&self.db, after, ROWS_MAX)?;

        // The batch ends where the first of the two lists is cut.
        let cuts =
            [rows.get(ROWS_MAX - 1).map(|it| it.0), mailboxes.get(ROWS_MAX - 1).map(|it| it.0)];
        let cut = cuts.into_iter().flatten().min();
        let last = rows.last().map(|it| it.0).max(mailboxes.last().map(|it| it.0));
        let position = cut.or(last).unwrap_or(after);
        let (rows, mailboxes) = (up_to(rows, position), up_to(mailboxes, position));
        Ok((Changes { rows, position, is_end: cut.is_none() }, mailboxes))
    }

    /// Returns one batch with the newest changes.
    pub(super) fn latest(&self) -> rusqlite::Result<Batch> {
        let find = "SELECT min(position) FROM (SELECT position FROM counts UNION ALL \
                    SELECT position FROM mailbox ORDER BY position DESC LIMIT ?)";
        let first: Option<u64> = self.db.query_row(find, [ROWS_MAX], |row| row.get(0))?;
        self.changes(first.unwrap_or_default().saturating_sub(1))
    }

    /// Returns the position up to which the changes of `host` are stored here, or 0 if none are.
    pub(super) fn position_of(&self, host: HostId) -> rusqlite::Result<u64> {
        let find = "SELECT ifnull(max(position), 0) FROM peer WHERE host = ?";
        self.db.query_row(find, [host], |row| row.get(0))
    }

    /// Deletes a batch of rows that are too old. Returns whether more may be left.
    pub(super) fn expire(&self, now: UnixTime) -> rusqlite::Result<bool> {
        let delete = "DELETE FROM counts WHERE position IN \
                      (SELECT position FROM counts WHERE period = ? AND interval < ? LIMIT ?)";
        let mailboxes = mailboxes::expire(&self.db, Period::Month.first_kept(now), ROWS_MAX)?;
        Period::ALL.into_iter().try_fold(mailboxes == ROWS_MAX, |has_more, period| {
            let first = period.first_kept(now);
            let deleted = self.db.execute(delete, params![period as i64, first, ROWS_MAX])?;
            Ok(has_more || deleted == ROWS_MAX)
        })
    }
}

fn up_to<T>(rows: Vec<(u64, T)>, last: u64) -> Vec<T> {
    rows.into_iter().filter(|(position, _)| *position <= last).map(|(_, row)| row).collect()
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
    use mxfleet_util::duration::{DAY, HOUR, days};

    use super::*;

    const NOW: UnixTime = UnixTime::from_ms(3_600_000_000);
    const KEY: Key = Key(Period::Day, 1000, Scope::FLEET);

    fn count(store: &mut Store, measure: Measure, value: u64) {
        store.add([(KEY, Values::of(measure, value))].into_iter(), Vec::new()).unwrap();
    }

    fn total(store: &Store, measure: Measure) -> u64 {
        let mut sum = Values::default();
        let rows = store.read(Scope::FLEET, Period::Day, Period::Day.intervals(NOW)).unwrap();
        rows.iter().for_each(|row| sum.add(&row.2));
        sum.get(measure)
    }

    /// Returns the number of rows that were sent.
    fn copy(from: &Store, to: &mut Store) -> usize {
        let changes = from.changes(to.position_of(1).unwrap()).unwrap();
        to.merge(Some(1), &changes, NOW).unwrap();
        changes.0.rows.len() + changes.1.len()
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

    fn deliver(store: &mut Store, users: Range<usize>, day: u64) {
        let row = |user| MailboxDays::new(Scope(1), &format!("u{user}@acme.test"), day);
        let counts = (Key(Period::Month, day, Scope(1)), Values::of(Measure::Accepted, 1));
        store.add([counts].into_iter(), users.map(row).collect()).unwrap();
    }

    fn mailboxes(store: &mut Store, days: Range<u64>) -> u64 {
        store.count_mailboxes(&[Scope(1)], &days).unwrap()[0].count
    }

    #[test]
    fn a_mailbox_counts_once_in_any_range_of_days_and_on_any_number_of_hosts() {
        let dir = tempfile::tempdir().unwrap();
        let open = |name| Store::open(&dir.path().join(name)).unwrap();
        let (mut one, mut two) = (open("one"), open("two"));
        deliver(&mut one, 0..5000, 62);
        deliver(&mut one, 4990..5010, 63);
        deliver(&mut two, 0..3, 61);
        deliver(&mut two, 6000..6001, 64);
        assert_eq!([(); 3].map(|()| copy(&one, &mut two)), [ROWS_MAX, 1022, 0]);
        let ranges = [0..61, 61..62, 62..63, 63..64, 62..64, 0..400];
        assert_eq!(ranges.map(|days| mailboxes(&mut two, days)), [0, 3, 5000, 20, 5010, 5011]);
        assert_eq!(two.erase_mailboxes(&[mailboxes::hash("u4999@acme.test")]).unwrap(), 2);
        assert_eq!(mailboxes(&mut two, 0..400), 5010);
    }

    #[test]
    fn a_domain_that_accepts_every_address_has_a_limit() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(&dir.path().join("one")).unwrap();
        let fill = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?) \
                    INSERT INTO mailbox SELECT i, 0, 1, i, 1 FROM n";
        store.db.execute(fill, [mailboxes::MAILBOXES_MAX]).unwrap();
        deliver(&mut store, 0..9, 1);
        let found = store.count_mailboxes(&[Scope(1), Scope(2)], &(1..2)).unwrap();
        assert_eq!(found, [MailboxCount { count: 0, is_cut: true }, MailboxCount::default()]);
    }

    #[test]
    fn the_rows_of_a_day_stay_for_400_days() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(&dir.path().join("one")).unwrap();
        let day = UnixTime::from_periods(62, DAY);
        deliver(&mut store, 0..1, 62);
        for (age, rows) in [(400, 1), (401, 0)] {
            store.expire(day + days(age)).unwrap();
            let (left, mailboxes) = store.latest().unwrap();
            assert_eq!((left.rows.len(), mailboxes.len()), (rows, rows));
        }
    }

    #[test]
    fn a_row_expires_when_no_graph_shows_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(&dir.path().join("one")).unwrap();
        count(&mut store, Measure::Accepted, 3);
        store.expire(NOW + 23 * HOUR).unwrap();
        let changes = store.changes(0).unwrap();
        assert_eq!(changes.0.rows.len(), 1);
        store.expire(NOW + 24 * HOUR).unwrap();
        store.merge(Some(2), &changes, NOW + 24 * HOUR).unwrap();
        assert_eq!(store.changes(0).unwrap().0.rows, []);
    }
}
