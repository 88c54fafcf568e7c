//! Replaces the files of a node by those of a new fleet.
//!
//! ```text
//! new-fleet.partial/  being written; deleted by the next attempt
//! new-fleet/          complete; `finish` moves its files into place
//! before-<id>/        the old files of the node; never deleted
//! ```
//!
//! **Invariant:** an interrupted replacement is completed by the next call, and no old file is
//! deleted.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::identity::{DataDir, NEW_FLEET};

const PARTIAL: &str = "new-fleet.partial";
/// The file that is moved last, because it makes the node a member of the new fleet.
const IDENTITY_FILE: &str = "identity.json";
/// The file with the result of the recovery, which is deleted last.
const REPORT: &str = "report.json";

/// Creates an empty staging folder for the new fleet, deleting any that an interrupted attempt has
/// left.
pub(crate) fn begin(data_dir: &DataDir) -> io::Result<DataDir> {
    let partial = data_dir.dir().join(PARTIAL);
    if partial.exists() {
        fs::remove_dir_all(&partial)?;
    }
    fs::create_dir_all(&partial)?;
    Ok(DataDir::new(partial))
}

/// Marks the staged fleet as complete, with its `report`, so that `finish` can move it into place.
pub(crate) fn commit(data_dir: &DataDir, report: &[u8]) -> io::Result<()> {
    let partial = data_dir.dir().join(PARTIAL);
    let path = partial.join(REPORT);
    fs::write(&path, report)?;
    File::open(&path)?.sync_all()?;
    File::open(&partial)?.sync_all()?;
    fs::rename(&partial, data_dir.dir().join(NEW_FLEET))?;
    sync(data_dir.dir())
}

/// Deletes a staged fleet that is complete. Use this only on a node that had no fleet before.
pub(crate) fn discard(data_dir: &DataDir) -> io::Result<()> {
    let ready = data_dir.dir().join(NEW_FLEET);
    if ready.exists() { fs::remove_dir_all(ready) } else { Ok(()) }
}

/// Returns whether [`finish`] was interrupted after it had moved all files.
pub(crate) fn lacks_only_cleanup(data_dir: &DataDir) -> bool {
    data_dir.has_unfinished_recovery() && !DataDir::new(data_dir.dir().join(NEW_FLEET)).is_member()
}

/// Moves a complete staged fleet into place. Returns its report, or `None` if there is no such
/// fleet.
pub(crate) fn finish(data_dir: &DataDir) -> io::Result<Option<Vec<u8>>> {
    if !data_dir.has_unfinished_recovery() {
        return Ok(None);
    }
    for (from, to) in moves(data_dir)? {
        if let Some(folder) = to.parent() {
            fs::create_dir_all(folder)?;
        }
        fs::rename(&from, &to)?;
        sync(to.parent().unwrap_or(data_dir.dir()))?;
        sync(from.parent().unwrap_or(data_dir.dir()))?;
    }
    let ready = data_dir.dir().join(NEW_FLEET);
    let report = fs::read(ready.join(REPORT))?;
    fs::remove_dir_all(ready)?;
    sync(data_dir.dir())?;
    Ok(Some(report))
}

/// Returns the renames that remain to be done, in order, as pairs of source and destination.
fn moves(data_dir: &DataDir) -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let (ready, aside) = (data_dir.dir().join(NEW_FLEET), old_files_dir(data_dir)?);
    let mut names = Vec::new();
    for entry in fs::read_dir(&ready)? {
        names.push(entry?.file_name());
    }
    names.retain(|name| name != REPORT);
    names.sort_by_key(|name| (name == IDENTITY_FILE, name.clone()));
    let mut moves = Vec::new();
    for name in names {
        let place = data_dir.dir().join(&name);
        // The guard file moves away with the old log, because it would reject the new log.
        for old in [(place == data_dir.log()).then(|| data_dir.guard_file()), Some(place.clone())] {
            let Some(old) = old.filter(|old| old.exists()) else { continue };
            let to = aside.join(old.file_name().unwrap_or_default());
            if to.exists() {
                let taken = format!("{} exists already; move it away", to.display());
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, taken));
            }
            moves.push((old, to));
        }
        moves.push((ready.join(&name), place));
    }
    Ok(moves)
}

/// Returns the folder for the old files. It is named after the old fleet, or after the new fleet if
/// there was none.
fn old_files_dir(data_dir: &DataDir) -> io::Result<PathBuf> {
    let old =
        if data_dir.is_member() { data_dir } else { &DataDir::new(data_dir.dir().join(NEW_FLEET)) };
    let fleet = if old.is_member() { old.identity()?.fleet } else { "nothing".to_owned() };
    Ok(data_dir.dir().join(format!("before-{fleet}")))
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use mxfleet_util::UnixTime;

    use super::*;
    use crate::identity::Identity;

    fn identity(fleet: u128) -> Identity {
        Identity {
            fleet: format!("{fleet:032x}"),
            node: 1,
            name: "mx1".to_owned(),
            founder: true,
            begun: true,
            certified_at: UnixTime::EPOCH,
        }
    }

    /// A node of fleet 1, with fleet 2 ready to take over.
    fn ready(dir: &Path) -> DataDir {
        let data_dir = DataDir::new(dir.join("cluster"));
        let write = |data_dir: &DataDir, fleet: u128| {
            for folder in [data_dir.log(), data_dir.snapshots()] {
                fs::create_dir_all(&folder).unwrap();
                fs::write(folder.join("content"), fleet.to_string()).unwrap();
            }
            data_dir.set_identity(&identity(fleet)).unwrap();
        };
        write(&data_dir, 1);
        fs::write(data_dir.guard_file(), "1").unwrap();
        write(&begin(&data_dir).unwrap(), 2);
        commit(&data_dir, b"report").unwrap();
        data_dir
    }

    #[test]
    fn interrupted_anywhere_it_is_finished_by_the_next_call() {
        let dir = tempfile::tempdir().unwrap();
        let all = moves(&ready(&dir.path().join("count"))).unwrap().len();
        assert_eq!(all, 7);
        for done in 0..=all {
            let data_dir = ready(&dir.path().join(done.to_string()));
            for (from, to) in moves(&data_dir).unwrap().into_iter().take(done) {
                fs::create_dir_all(to.parent().unwrap()).unwrap();
                fs::rename(from, to).unwrap();
            }
            assert!(data_dir.has_unfinished_recovery());
            assert_eq!(finish(&data_dir).unwrap().as_deref(), Some(&b"report"[..]));
            assert_eq!(finish(&data_dir).unwrap(), None, "nothing is left to do");
            let content = |folder: PathBuf| fs::read_to_string(folder.join("content")).unwrap();
            assert_eq!(
                (content(data_dir.log()), content(data_dir.snapshots())),
                ("2".into(), "2".into())
            );
            assert_eq!(data_dir.identity().unwrap(), identity(2));
            assert!(!data_dir.guard_file().exists());
            let old = DataDir::new(data_dir.dir().join(format!("before-{:032x}", 1)));
            assert_eq!((content(old.log()), content(old.snapshots())), ("1".into(), "1".into()));
            assert_eq!(old.identity().unwrap(), identity(1));
            assert_eq!(fs::read_to_string(old.guard_file()).unwrap(), "1");
        }
    }

    #[test]
    fn old_files_are_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = ready(dir.path());
        fs::create_dir_all(data_dir.dir().join(format!("before-{:032x}/raft", 1))).unwrap();
        assert_eq!(finish(&data_dir).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(data_dir.identity().unwrap(), identity(1));
        assert!(data_dir.log().join("content").exists());
    }
}
