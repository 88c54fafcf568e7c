//! Reduces an expired day of the trace to the messages whose last result has not expired.
//!
//! Retention counts from the last result, so that the trace still shows what became of a message
//! that has waited for as long as records are kept.

use std::io;
use std::path::Path;

use super::day::DayDatabase;
use super::logs::export::{self, Cursor};
use super::{days, search};

/// Keeps only the messages of a closed day that have had a result since `since_us`. Returns
/// `false`, and changes nothing, if there are none. The few messages are copied to a new database,
/// so that no remnants of other addresses stay on disk.
pub(super) fn prune(path: &Path, start_us: u64, since_us: u64, bytes_max: u64) -> io::Result<bool> {
    let new = days::temporary_path(path);
    if new.exists() {
        days::remove(&new)?;
    }
    days::create(&new)?;
    let copy = || -> rusqlite::Result<bool> {
        let (old, mut kept) = (search::open(path)?, DayDatabase::open(&new, start_us, bytes_max)?);
        let mut cursor = Cursor::default();
        loop {
            let before = cursor;
            let records = export::next(&old, start_us, since_us, &mut cursor)?;
            if cursor == before {
                return Ok(cursor != Cursor::default());
            }
            kept.merge(&records)?;
        }
    };
    match copy() {
        Ok(true) => days::replace(path, &new).map(|()| true),
        copied => days::remove(&new).and(copied.map_err(io::Error::other)),
    }
}
