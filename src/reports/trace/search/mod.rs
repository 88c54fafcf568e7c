//! Finds messages and rejected recipients by address, Message-ID, client, status and time.
//!
//! The days are searched from the newest to the oldest, until there are enough results. In each,
//! the condition with the fewest matches selects the index.

mod addresses;
mod messages;
mod rejections;
mod similar;

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension as _};

use super::record::{CountedOnly, Filter, SearchResult, TraceRow, TraceStatus};
use super::{day, days};
use messages::Search;

/// The time after which a search starts no further days, and returns what it has found.
const TIMEOUT: Duration = Duration::from_secs(8);
/// The time beyond `TIMEOUT` in which the days already being searched may finish, before the caller
/// gives up.
const GRACE_PERIOD: Duration = Duration::from_secs(4);
/// The number of SQLite instructions between two checks of the deadline.
const DEADLINE_CHECK_STEPS: i32 = 50_000;
/// The number of days that are searched in parallel.
const DAYS_AT_ONCE: usize = 4;

/// Opens a day's database for queries only.
pub(super) fn open(path: &Path) -> rusqlite::Result<Connection> {
    // Only one thread uses the connection, and omitting SQLite's mutex speeds up scans of all
    // addresses.
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let db = day::connect(path, flags)?;
    db.busy_timeout(TIMEOUT)?;
    db.pragma_update(None, "query_only", true)?;
    Ok(db)
}

/// Returns the ID of `value` in the table `word`, which stores domains and other frequent texts
/// once.
pub(super) fn word_id(db: &Connection, value: &str) -> rusqlite::Result<Option<i64>> {
    let mut find = db.prepare_cached("SELECT id FROM word WHERE value = ?")?;
    find.query_row([value], |row| row.get(0)).optional()
}

/// Formats `ids` as a comma-separated list for the SQL operator `IN`.
fn sql_list(ids: &[i64]) -> String {
    ids.iter().map(i64::to_string).collect::<Vec<_>>().join(",")
}

pub(super) fn search(dir: &Path, filter: &Filter) -> SearchResult {
    let mut found = SearchResult::default();
    let deadline = Instant::now() + TIMEOUT;
    let all = match days::all(dir) {
        Ok(all) => all,
        Err(error) => {
            found.problems.push(format!("the records cannot be read: {error}"));
            return found;
        }
    };
    found.first_day = all.first().map(|(start_us, _)| days::name(*start_us));
    let is_wanted = |(start_us, _): &&(u64, PathBuf)| {
        days::day_start(filter.since_us) <= *start_us
            && filter.until_us.is_none_or(|until_us| until_us >= *start_us)
    };
    let wanted: Vec<_> = all.iter().rev().filter(is_wanted).collect();
    let is_match = |row: &&TraceRow| !row.may_be_other_sender(filter.from.as_deref());
    for days in wanted.chunks(DAYS_AT_ONCE) {
        if found.rows.iter().filter(is_match).count() >= filter.limit {
            break;
        }
        if Instant::now() >= deadline {
            let day = days.first().map(|(start_us, _)| days::name(*start_us)).unwrap_or_default();
            found.problems.push(format!("{day} and earlier days were not searched: timeout"));
            break;
        }
        search_days(days, filter, deadline + GRACE_PERIOD, &mut found);
        keep_newest(&mut found.rows, filter);
    }
    if !found.rows.iter().any(|row| is_match(&row)) {
        found.similar = similar::find(all.iter().rev(), filter);
    }
    found
}

/// Keeps the newest rows up to the limit. Rejections that match only the sender's domain rank last,
/// so that they displace no exact matches.
fn keep_newest(rows: &mut Vec<TraceRow>, filter: &Filter) {
    rows.sort_by_key(|row| (row.may_be_other_sender(filter.from.as_deref()), Reverse(row.at_us)));
    rows.truncate(filter.limit);
}

/// Searches `days` in parallel, and adds their results to `found` in order.
fn search_days(
    days: &[&(u64, PathBuf)],
    filter: &Filter,
    deadline: Instant,
    found: &mut SearchResult,
) {
    let results = std::thread::scope(|scope| {
        let mut threads = Vec::with_capacity(days.len());
        for (start_us, path) in days.iter().copied() {
            let search = move || search_day(*start_us, path, filter, deadline);
            threads.push((*start_us, scope.spawn(search)));
        }
        threads.into_iter().map(|(start_us, thread)| (start_us, thread.join())).collect::<Vec<_>>()
    });
    for (start_us, result) in results {
        let name = days::name(start_us);
        match result {
            Ok(Ok((rows, counted_only))) => {
                found.rows.extend(rows);
                found.counted_only = CountedOnly::join(found.counted_only, counted_only);
            }
            Ok(Err(error))
                if error.sqlite_error_code() == Some(ErrorCode::OperationInterrupted) =>
            {
                found.problems.push(format!("{name} was not searched: timeout"));
            }
            Ok(Err(error)) => found.problems.push(format!("{name} cannot be read: {error}")),
            Err(_) => found.problems.push(format!("{name} cannot be read: the search failed")),
        }
    }
}

/// Returns the newest matches of one day, and the period of any counted-only rejections that may
/// match too.
fn search_day(
    start_us: u64,
    path: &Path,
    filter: &Filter,
    deadline: Instant,
) -> rusqlite::Result<(Vec<TraceRow>, Option<CountedOnly>)> {
    let mut db = open(path)?;
    db.progress_handler(DEADLINE_CHECK_STEPS, Some(move || Instant::now() >= deadline))?;
    let search = Search::new(&db, start_us, filter)?;
    let mut rows = search.messages()?;
    let mut counted_only = None;
    if filter.message_id.is_none()
        && (filter.status.is_empty() || filter.status.contains(&TraceStatus::Rejected))
    {
        rows.extend(search.rejections()?);
        counted_only = search.counted_only()?;
    }
    keep_newest(&mut rows, filter);
    Ok((rows, counted_only))
}
