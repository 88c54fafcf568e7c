//! Makes files with mail, keys or addresses readable only for the service's user.

use std::fs::{File, Permissions};
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use mxfleet_util::replace_file;
use rustix::fs::Mode;
use serde::Serialize;

/// The permissions of a file that only the service's user may read and write.
pub const MODE: u32 = 0o600;
/// The mask of all permission bits for the group and for others.
const GROUP_AND_OTHER_BITS: u32 = 0o077;

/// Sets the umask so that this process creates all files without permissions for the group or
/// others.
pub fn restrict_new_files() {
    rustix::process::umask(Mode::from_raw_mode(GROUP_AND_OTHER_BITS));
}

/// Recursively removes the permissions of the group and others, which an earlier umask or a copy
/// may have set. Symbolic links are not followed.
///
/// # Errors
///
/// Returns the first error from inspecting a file or changing its mode. The other files in the same
/// directory are still processed.
pub fn restrict(path: &Path) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    if !found.is_dir() && !found.is_file() {
        return Ok(());
    }
    let mode = found.permissions().mode();
    if mode & GROUP_AND_OTHER_BITS != 0 {
        std::fs::set_permissions(path, Permissions::from_mode(mode & !GROUP_AND_OTHER_BITS))?;
    }
    let entries = match found.is_dir().then(|| std::fs::read_dir(path)) {
        Some(Ok(entries)) => entries,
        // A private directory of another user, such as `lost+found`, is skipped.
        Some(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
        Some(Err(error)) => return Err(error),
        None => return Ok(()),
    };
    // Errors are collected, so that one failure does not leave the other files unrestricted.
    let faults: Vec<io::Error> =
        entries.filter_map(|entry| entry.and_then(|entry| restrict(&entry.path())).err()).collect();
    faults.into_iter().next().map_or(Ok(()), Err)
}

/// Replaces a private file with `content` as JSON, atomically and durably.
///
/// # Errors
///
/// Fails if `content` cannot be serialized, or the new file cannot be written, synced or renamed.
pub fn write_json(path: &Path, content: &impl Serialize) -> io::Result<()> {
    replace_file(path, MODE, |file| file.write_all(&serde_json::to_vec(content)?))
}

/// Removes the lines of a file for which `goes` is true, and returns their number. The file is
/// replaced atomically, so no other process may be writing to it.
///
/// # Errors
///
/// Fails if the file is missing or unreadable, or its replacement cannot be written.
pub fn erase_lines(path: &Path, goes: impl Fn(&[u8]) -> bool) -> io::Result<u64> {
    let lines = || File::open(path).map(|file| BufReader::new(file).split(b'\n'));
    let mut erased = 0;
    for line in lines()? {
        erased += u64::from(goes(&line?));
    }
    if erased == 0 {
        return Ok(0);
    }
    replace_file(path, MODE, |file| {
        let mut kept = BufWriter::new(file);
        for line in lines()? {
            let line = line?;
            if !line.is_empty() && !goes(&line) {
                kept.write_all(&line)?;
                kept.write_all(b"\n")?;
            }
        }
        kept.flush()
    })?;
    Ok(erased)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_and_its_content_become_private() {
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        let open = |path: &Path, mode| {
            std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        };
        let dir = tempfile::tempdir().unwrap();
        let (data, outside) = (dir.path().join("data"), dir.path().join("outside"));
        let (inner, file) = (data.join("spool"), data.join("spool/lock"));
        std::fs::create_dir_all(&inner).unwrap();
        std::fs::write(&file, b"").unwrap();
        std::fs::write(&outside, b"").unwrap();
        std::os::unix::fs::symlink(&outside, data.join("link")).unwrap();
        for (path, mode) in [(&data, 0o755), (&inner, 0o750), (&file, 0o644), (&outside, 0o644)] {
            open(path, mode);
        }
        restrict(&data).unwrap();
        let modes = [&data, &inner, &file, &outside].map(|path| mode(path));
        assert_eq!(modes, [0o700, 0o700, 0o600, 0o644]);
    }
}
