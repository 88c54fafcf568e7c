//! Replaces a file so that a crash leaves either its old content or its new one.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Creates or replaces a file atomically and durably. The file has the permissions `mode` from its
/// first byte. Calls for the same path must not overlap: they share a temporary file, so that
/// crashes cannot leave more than one.
///
/// # Errors
///
/// Fails if `write` fails, or if the temporary file cannot be created, synced or renamed; `path` is
/// then unchanged. If only the final sync of the folder fails, the new content is in place but may
/// not survive a crash.
pub fn replace_file(
    path: &Path,
    mode: u32,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let partial = path.with_added_extension("partial");
    if let Err(error) = fs::remove_file(&partial)
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }
    let mut file =
        File::options().read(true).write(true).create_new(true).mode(mode).open(&partial)?;
    let written = write(&mut file).and_then(|()| file.sync_all());
    if let Err(error) = written.and_then(|()| fs::rename(&partial, path)) {
        let _ = fs::remove_file(&partial); // the first error is reported
        return Err(error);
    }
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn neither_a_crash_nor_a_failed_write_leaves_a_part() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.key");
        fs::write(dir.path().join("node.key.partial"), "left by a crash").unwrap();
        replace_file(&path, 0o600, |file| file.write_all(b"whole")).unwrap();
        let full = replace_file(&path, 0o600, |file| {
            file.write_all(b"half")?;
            Err(io::ErrorKind::StorageFull.into())
        });
        assert_eq!(full.unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(fs::read(&path).unwrap(), b"whole");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
