//! The folder `corrupt`, as in Postfix: damaged records, kept for the operator.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

use super::EntryId;
use super::format::Location;
use super::fs::SpoolFs;
use super::record::{EntryChange, RemovalReason};
use super::requests::Request;
use super::shared::{Shared, write_file};

/// The maximum number of bytes that are set aside of a damaged record of unknown size.
pub(super) const UNSIZED_BYTES_MAX: u32 = 1024 * 1024;

/// Moves the remains of a damaged entry from the queue to the folder `corrupt`.
pub(super) fn set_aside(shared: &Shared, id: EntryId) -> io::Result<()> {
    let (home, parts) = {
        let index = shared.index.lock();
        let Some(entry) = index.get(id) else { return Ok(()) };
        (entry.home, index.parts(id).to_vec())
    };
    let mut kept = Vec::new();
    let mut segments = BTreeSet::from([home.segment]);
    kept.extend(read_raw(shared, home)?);
    for part in &parts {
        // Damage is rare, so a whole message may be held in memory.
        kept.extend(read_raw(shared, part.record())?);
        segments.insert(part.segment);
    }
    save_record(shared.fs.as_ref(), &shared.corrupt_dir(), &id.to_string(), &kept)?;
    let count = names(shared.fs.as_ref(), &shared.corrupt_dir())?.len();
    shared.corrupt.store(count as u64, Ordering::Relaxed);
    shared.count_damage();
    tracing::error!(%id, ?segments, offset = home.offset,
        "entry is damaged on disk; it was set aside in the folder `corrupt`");
    let change = EntryChange::Removal(RemovalReason::Corrupt);
    shared.queue.push(Request::Change { id, change });
    Ok(())
}

/// Reads a record without verifying it.
fn read_raw(shared: &Shared, at: Location) -> io::Result<Vec<u8>> {
    let file = match shared.open_segment(at.segment) {
        // If the segment file itself is missing, there is nothing to save.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened?,
    };
    let mut bytes = vec![0; at.bytes as usize];
    let filled = file.read_at(u64::from(at.offset), &mut bytes)?;
    bytes.truncate(filled);
    Ok(bytes)
}

/// Writes a file to the folder `corrupt` and syncs it.
pub(super) fn save_record(
    fs: &dyn SpoolFs,
    dir: &Path,
    name: &str,
    bytes: &[u8],
) -> io::Result<()> {
    write_file(fs, &dir.join(format!("{name}.rec")), bytes)
}

/// Returns the names of the records in the folder `corrupt`. A message is named by its queue ID.
pub(super) fn names(fs: &dyn SpoolFs, dir: &Path) -> io::Result<Vec<String>> {
    let names = fs.list(dir)?.into_iter();
    Ok(names.filter_map(|name| name.strip_suffix(".rec").map(str::to_owned)).collect())
}
