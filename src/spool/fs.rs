//! The file system operations that the spool needs. Tests replace them to simulate failures.

use std::any::Any;
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{FallocateFlags, FlockOperation};
use rustix::io::{pwritev, retry_on_intr};

/// An open file of the spool, which is read and written at explicit offsets.
pub trait SpoolFile: Send + Sync {
    /// Writes all `pieces`, one after the other, at `offset`.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or faulty. Any part of them may then have been written.
    fn write_at(&self, offset: u64, pieces: &[&[u8]]) -> io::Result<()>;
    /// Reads at `offset` into `buffer`, and returns the count. The read is short only at the end of
    /// the file.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error of the disk. Reading beyond the end of the file is no error.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// Syncs the written data and the file's length to stable storage.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot store the data. The file's content is then unknown, and a later
    /// successful sync proves nothing.
    fn sync_data(&self) -> io::Result<()>;
    /// Sets the length of the file to `size`.
    ///
    /// # Errors
    ///
    /// Fails if the file is not open for writing, or the disk is faulty.
    fn truncate(&self, size: u64) -> io::Result<()>;
    /// Allocates disk space up to `size`. The new space reads as zeros and counts toward the file's
    /// length.
    ///
    /// # Errors
    ///
    /// Returns `StorageFull` if the disk lacks the space, and `Unsupported` if the file system
    /// cannot preallocate.
    fn preallocate(&self, size: u64) -> io::Result<()>;
    /// Returns the length of the file.
    ///
    /// # Errors
    ///
    /// Fails if the file's metadata cannot be read.
    fn bytes(&self) -> io::Result<u64>;
}

/// The file system that holds a spool: the operating system's, or a simulated one in tests.
pub trait SpoolFs: Send + Sync {
    /// Creates a directory with its parents, unless it exists.
    ///
    /// # Errors
    ///
    /// Fails if a part of `path` is not a directory or not writable, or the disk is full.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Locks a file exclusively until the returned value is dropped, creating the file if needed.
    ///
    /// # Errors
    ///
    /// Returns `WouldBlock` if another process holds the lock. Also fails if the file cannot be
    /// opened.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>>;
    /// Creates a new file for reading and writing.
    ///
    /// # Errors
    ///
    /// Returns `AlreadyExists` if the file exists. Also fails if its directory is missing or not
    /// writable, or the disk is full.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn SpoolFile>>;
    /// Opens a file for reading.
    ///
    /// # Errors
    ///
    /// Returns `NotFound` if the file does not exist, which readers take to mean that a segment was
    /// removed.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn SpoolFile>>;
    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    ///
    /// Fails if the file does not exist or is not writable.
    fn open_write(&self, path: &Path) -> io::Result<Arc<dyn SpoolFile>>;
    /// Renames a file, replacing any file at `to`.
    ///
    /// # Errors
    ///
    /// Fails if `from` does not exist, or either directory is not writable.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file. Open handles can still read it.
    ///
    /// # Errors
    ///
    /// Returns `NotFound` if the file does not exist. Also fails if its directory is not writable.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Returns the names in a directory, in any order.
    ///
    /// # Errors
    ///
    /// Returns `NotFound` if the directory does not exist. Also fails if it cannot be read.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Syncs the names in a directory to stable storage.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be opened or synced. A crash may then undo recent changes of
    /// its names.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Returns the space that unprivileged users can still use on the disk that holds `dir`.
    ///
    /// # Errors
    ///
    /// Fails if `dir` is missing or inaccessible.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;

    /// Returns the size of the disk that holds `dir`.
    ///
    /// # Errors
    ///
    /// Fails if `dir` is missing or inaccessible.
    fn total_bytes(&self, dir: &Path) -> io::Result<u64>;

    /// Returns the free and total inodes of the disk that holds `dir`. Both are 0 if there is no
    /// limit.
    ///
    /// # Errors
    ///
    /// Fails if `dir` is missing or inaccessible.
    fn inodes(&self, dir: &Path) -> io::Result<(u64, u64)>;
}

/// The file system of the operating system.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsFs;

impl SpoolFs for OsFs {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        std::fs::create_dir_all(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        let file = private_file_options().create(true).open(path)?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(file))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn SpoolFile>> {
        Ok(Arc::new(private_file_options().create_new(true).open(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn SpoolFile>> {
        Ok(Arc::new(File::open(path)?))
    }

    fn open_write(&self, path: &Path) -> io::Result<Arc<dyn SpoolFile>> {
        Ok(Arc::new(private_file_options().open(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        // The spool gives its files UTF-8 names, so a file with any other name is skipped.
        let name = |entry: io::Result<std::fs::DirEntry>| {
            entry.map(|entry| entry.file_name().into_string().ok()).transpose()
        };
        std::fs::read_dir(dir)?.filter_map(name).collect()
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(dir)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn total_bytes(&self, dir: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(dir)?;
        Ok(stat.f_blocks.saturating_mul(stat.f_frsize))
    }

    fn inodes(&self, dir: &Path) -> io::Result<(u64, u64)> {
        let stat = rustix::fs::statvfs(dir)?;
        Ok((stat.f_favail, stat.f_files))
    }
}

/// Returns read-write options that create files with mode 0600, so that only our user can read
/// mail.
fn private_file_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    options
}

impl SpoolFile for File {
    fn write_at(&self, mut offset: u64, pieces: &[&[u8]]) -> io::Result<()> {
        let pieces = pieces.iter().filter(|piece| !piece.is_empty());
        let mut rest = &mut Vec::from_iter(pieces.map(|piece| IoSlice::new(piece)))[..];
        while !rest.is_empty() {
            let written = retry_on_intr(|| pwritev(self, rest, offset))?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            offset += written as u64;
            IoSlice::advance_slices(&mut rest, written);
        }
        Ok(())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match std::os::unix::fs::FileExt::read_at(
                self,
                &mut buffer[filled..],
                offset + filled as u64,
            ) {
                Ok(0) => break,
                Ok(size) => filled += size,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn sync_data(&self) -> io::Result<()> {
        File::sync_data(self)
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.set_len(size)
    }

    fn preallocate(&self, size: u64) -> io::Result<()> {
        Ok(rustix::fs::fallocate(self, FallocateFlags::empty(), 0, size)?)
    }

    fn bytes(&self) -> io::Result<u64> {
        self.metadata().map(|metadata| metadata.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_pieces_than_one_system_call_takes_are_all_written() {
        let (file, text) = (tempfile::tempfile().unwrap(), b"0123456".repeat(3000));
        file.write_at(0, &Vec::from_iter(text.chunks(3))).unwrap();
        let mut read = vec![0; text.len() + 1];
        assert_eq!(file.read_at(0, &mut read).unwrap(), text.len());
        assert_eq!(read[..text.len()], text);
    }

    #[test]
    fn a_file_keeps_what_is_written_and_reads_zeros_where_space_is_reserved() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsFs.create(&dir.path().join("a")).unwrap();
        file.preallocate(100).unwrap();
        file.write_at(10, &[b"he", b"", b"llo"]).unwrap();
        let mut buffer = [1; 20];
        assert_eq!(file.read_at(8, &mut buffer).unwrap(), 20);
        assert_eq!(&buffer[..8], b"\0\0hello\0");
        file.truncate(12).unwrap();
        assert_eq!(file.bytes().unwrap(), 12);
        assert_eq!(file.read_at(8, &mut buffer).unwrap(), 4);
        assert!(OsFs.create(&dir.path().join("a")).is_err());
        assert!(OsFs.free_bytes(dir.path()).unwrap() > 0);
        let (free, all) = OsFs.inodes(dir.path()).unwrap();
        assert!(free <= all);
    }

    #[test]
    fn a_lock_is_held_until_it_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let held = OsFs.lock(&path).unwrap();
        let refused = OsFs.lock(&path).err().map(|error| error.kind());
        assert_eq!(refused, Some(io::ErrorKind::WouldBlock));
        drop(held);
        assert!(OsFs.lock(&path).is_ok());
    }
}
