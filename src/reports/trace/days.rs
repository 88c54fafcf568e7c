//! Names and manages the trace's daily database files, and maps queue IDs to their rows.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mxfleet_base::smtp::Envelope;
use mxfleet_base::system::clock::{micros, timestamp};
use mxfleet_base::system::queue_clock::DRIFT_MAX;
use mxfleet_spool::EntryId;
use mxfleet_util::UnixTime;

pub(super) const DAY_US: u64 = 86_400 * 1_000_000;
const SUFFIX: &str = ".sqlite";
/// The suffix that is added to the name of a database that SQLite cannot read.
const DAMAGED_SUFFIX: &str = ".damaged";
/// The permissions of databases. They name senders and recipients, so only the node's user may read
/// them.
const FILE_MODE: u32 = 0o600;
/// The number of low bits in a message's row ID that hold the host ID.
const NODE_BITS: u32 = 16;

/// Rounds a time in microseconds since 1970 down to the start of its day in UTC.
pub(super) fn day_start(at_us: u64) -> u64 {
    at_us - at_us % DAY_US
}

/// Formats the day that starts at `start_us` as a date, such as `2010-05-31`.
pub(super) fn name(start_us: u64) -> String {
    let mut text = timestamp(UnixTime::from_us(start_us)).to_string();
    text.truncate("2010-05-31".len());
    text
}

/// Returns the key that determines the day and the row of a message. The key is the queue ID,
/// unless the ID's time is ahead of the real time of arrival, as it stays after a clock was wrong.
pub(super) fn key(id: EntryId, envelope: &Envelope) -> EntryId {
    let at_us = envelope.origin.received_at_us;
    let is_ahead = id.micros() > at_us.saturating_add(micros(DRIFT_MAX));
    EntryId::new(at_us, id.node()).filter(|_| is_ahead).unwrap_or(id)
}

/// Returns the row ID of a message in the database of its day. Row IDs are ordered by time.
pub(super) fn row_id(id: EntryId) -> i64 {
    let within_day = id.micros() % DAY_US;
    i64::try_from(within_day << NODE_BITS | u64::from(id.node())).unwrap_or(i64::MAX)
}

/// Converts a row ID of the day at `start_us` back to the message's [`key`].
pub(super) fn key_from_row_id(start_us: u64, row: i64) -> Option<EntryId> {
    let row = u64::try_from(row).ok()?;
    let node = u16::try_from(row & u64::from(u16::MAX)).ok()?;
    EntryId::new(start_us + (row >> NODE_BITS), node)
}

/// Returns the lowest row ID that a message from `at_us` or later can have in the day at
/// `start_us`.
pub(super) fn first_row(start_us: u64, at_us: u64) -> i64 {
    let within_day = at_us.saturating_sub(start_us).min(DAY_US);
    i64::try_from(within_day << NODE_BITS).unwrap_or(i64::MAX)
}

/// Returns the path of the database for the day at `start_us`.
pub(super) fn path(dir: &Path, start_us: u64) -> PathBuf {
    dir.join(name(start_us) + SUFFIX)
}

/// Lists the databases in `dir`, oldest first, each with the start of its day.
pub(super) fn all(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    with_suffix(dir, SUFFIX)
}

/// Lists the files in `dir` whose name is a date plus `suffix`, oldest first, each with the start
/// of its day.
pub(super) fn with_suffix(dir: &Path, suffix: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut days = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        if let Some(start_us) = name.and_then(|name| parse_date(name.strip_suffix(suffix)?)) {
            days.push((start_us, path));
        }
    }
    days.sort();
    Ok(days)
}

/// Parses a date such as `2010-05-31` into the start of that day, in microseconds since 1970.
pub(super) fn parse_date(name: &str) -> Option<u64> {
    let start = format!("{name}T00:00:00Z").parse::<jiff::Timestamp>().ok()?;
    u64::try_from(start.as_microsecond()).ok()
}

/// Returns the start of the first day within `retention`, in microseconds since 1970, UTC.
pub fn first_kept_us(now: UnixTime, retention: Duration) -> u64 {
    day_start((now - retention).us())
}

/// Fails unless the disk of `dir` has more free space than is reserved for mail.
pub(crate) fn check_space(dir: &Path, reserve_bytes: u64) -> io::Result<()> {
    let stat = rustix::fs::statvfs(dir)?;
    match stat.f_bavail.saturating_mul(stat.f_frsize) > reserve_bytes {
        true => Ok(()),
        false => Err(io::Error::other("the free disk space is reserved for mail")),
    }
}

/// Creates an empty file that only the node's user can read, unless the file exists.
pub(crate) fn create(path: &Path) -> io::Result<()> {
    match File::options().create_new(true).append(true).mode(FILE_MODE).open(path) {
        // An existing file is not opened, because closing it would release this process's lock on
        // it.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.map(drop),
    }
}

/// Returns the size of a database, including its write-ahead log.
pub(super) fn size(path: &Path) -> u64 {
    let size = |path: &Path| path.metadata().map_or(0, |found| found.len());
    size(path) + size(&append_suffix(path, "-wal"))
}

/// Deletes the damaged databases of days before `first_day`, and returns their number.
pub(super) fn remove_damaged(dir: &Path, first_day: &str) -> io::Result<u64> {
    let mut removed = 0;
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.ends_with(DAMAGED_SUFFIX) && name < first_day {
            std::fs::remove_file(&path)?;
            removed += 1;
        }
    }
    Ok(removed)
}

/// Deletes a database and its write-ahead log.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    remove_logs(path);
    std::fs::remove_file(path)
}

/// Returns the temporary path for a database that will replace `path`. A folder has only one such
/// path.
pub(super) fn temporary_path(path: &Path) -> PathBuf {
    path.with_file_name("new.tmp")
}

/// Replaces the database at `path` with the closed database `new`.
pub(super) fn replace(path: &Path, new: &Path) -> io::Result<()> {
    remove_logs(path);
    std::fs::rename(new, path)
}

/// Renames a damaged database so that a fresh one can be created, and returns the new path.
pub(super) fn set_aside(path: &Path) -> io::Result<PathBuf> {
    let aside = append_suffix(path, DAMAGED_SUFFIX);
    remove_logs(path);
    std::fs::rename(path, &aside)?;
    Ok(aside)
}

fn remove_logs(path: &Path) {
    for suffix in ["-wal", "-shm", "-journal"] {
        let _ = std::fs::remove_file(append_suffix(path, suffix)); // there may be none
    }
}

fn append_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}
