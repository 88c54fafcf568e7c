//! The databases by day.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mxfleet_base::smtp::Envelope;
use mxfleet_base::system::clock::{micros, timestamp};
use mxfleet_base::system::queue_clock::DIFFERENCE_MAX;
use mxfleet_cluster::UnixTime;
use mxfleet_spool::EntryId;

pub(super) const DAY_US: u64 = 86_400 * 1_000_000;
const SUFFIX: &str = ".sqlite";
/// The name of a database that SQLite cannot read.
const DAMAGED: &str = ".damaged";
/// The databases name senders and recipients, so only the node's user may read them.
const MODE: u32 = 0o600;
/// Bits of the row that hold the number of the host.
const NODE_BITS: u32 = 16;

/// The start of the day of a time, both in microseconds since 1970, UTC.
pub(super) fn day_start(at_us: u64) -> u64 {
    at_us - at_us % DAY_US
}

/// The name of a day, such as `2010-05-31`.
pub(super) fn name(start_us: u64) -> String {
    let mut text = timestamp(UnixTime::from_us(start_us)).to_string();
    text.truncate("2010-05-31".len());
    text
}

/// The ID that names the day and the row of a message. That is its queue ID, unless the time in it
/// is ahead of the date, as it stays after a clock was wrong.
pub(super) fn key(id: EntryId, envelope: &Envelope) -> EntryId {
    let at_us = envelope.origin.received_at_us;
    let is_ahead = id.micros() > at_us.saturating_add(micros(DIFFERENCE_MAX));
    EntryId::new(at_us, id.node()).filter(|_| is_ahead).unwrap_or(id)
}

/// The row of a message in the database of its day. Rows are in order of time.
pub(super) fn row(id: EntryId) -> i64 {
    let within_day = id.micros() % DAY_US;
    i64::try_from(within_day << NODE_BITS | u64::from(id.node())).unwrap_or(i64::MAX)
}

/// The [`key`] of a row.
pub(super) fn id(start_us: u64, row: i64) -> Option<EntryId> {
    let row = u64::try_from(row).ok()?;
    let node = u16::try_from(row & u64::from(u16::MAX)).ok()?;
    EntryId::new(start_us + (row >> NODE_BITS), node)
}

/// The first row of messages that began at this time or later on a day.
pub(super) fn first_row(start_us: u64, at_us: u64) -> i64 {
    let within_day = at_us.saturating_sub(start_us).min(DAY_US);
    i64::try_from(within_day << NODE_BITS).unwrap_or(i64::MAX)
}

/// The database of a day.
pub(super) fn path(dir: &Path, start_us: u64) -> PathBuf {
    dir.join(name(start_us) + SUFFIX)
}

/// All days with a database, oldest first, with their starts.
pub(super) fn all(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    with_suffix(dir, SUFFIX)
}

/// The same for another kind of file.
pub(super) fn with_suffix(dir: &Path, suffix: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut days = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        if let Some(start_us) = name.and_then(|name| start(name.strip_suffix(suffix)?)) {
            days.push((start_us, path));
        }
    }
    days.sort();
    Ok(days)
}

/// The start of the day with this name.
pub(super) fn start(name: &str) -> Option<u64> {
    let start = format!("{name}T00:00:00Z").parse::<jiff::Timestamp>().ok()?;
    u64::try_from(start.as_microsecond()).ok()
}

/// The start of the first day whose records are kept: microseconds since 1970, UTC.
pub fn first_kept_us(now: UnixTime, retention: Duration) -> u64 {
    day_start((now - retention).us())
}

/// Fail unless the disk has more free space than is reserved for mail.
pub(crate) fn check_space(dir: &Path, reserve_bytes: u64) -> io::Result<()> {
    let stat = rustix::fs::statvfs(dir)?;
    match stat.f_bavail.saturating_mul(stat.f_frsize) > reserve_bytes {
        true => Ok(()),
        false => Err(io::Error::other("the free disk space is reserved for mail")),
    }
}

/// Create an empty file, if there is none, that only the node's user can read.
pub(crate) fn create(path: &Path) -> io::Result<()> {
    match File::options().create_new(true).append(true).mode(MODE).open(path) {
        // To open and close it would end the lock that this process may have on it.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.map(drop),
    }
}

/// The size of a database with its write-ahead log.
pub(super) fn size(path: &Path) -> u64 {
    let size = |path: &Path| path.metadata().map_or(0, |found| found.len());
    size(path) + size(&beside(path, "-wal"))
}

/// Delete the databases that were set aside, of days before `first_day`. Returns their number.
pub(super) fn remove_damaged(dir: &Path, first_day: &str) -> io::Result<u64> {
    let mut removed = 0;
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.ends_with(DAMAGED) && name < first_day {
            std::fs::remove_file(&path)?;
            removed += 1;
        }
    }
    Ok(removed)
}

/// Delete a database.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    remove_logs(path);
    std::fs::remove_file(path)
}

/// The name for a new database that will replace this one. There is one such name in a folder.
pub(super) fn scratch(path: &Path) -> PathBuf {
    path.with_file_name("new.tmp")
}

/// Replace a database with another one, which is closed.
pub(super) fn replace(path: &Path, new: &Path) -> io::Result<()> {
    remove_logs(path);
    std::fs::rename(new, path)
}

/// Rename a database that cannot be read, so that a new one can begin.
pub(super) fn set_aside(path: &Path) -> io::Result<PathBuf> {
    let aside = beside(path, DAMAGED);
    remove_logs(path);
    std::fs::rename(path, &aside)?;
    Ok(aside)
}

fn remove_logs(path: &Path) {
    for suffix in ["-wal", "-shm", "-trace_log"] {
        let _ = std::fs::remove_file(beside(path, suffix)); // there may be none
    }
}

fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}
