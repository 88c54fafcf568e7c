//! A folder of small files, on the file system of the spool.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use mxfleet_spool::{SpoolFile, SpoolFs, read_file, write_file};

/// A folder of small files. The folder is created when its first file is written.
#[derive(Clone)]
pub(crate) struct Folder {
    pub(crate) fs: Arc<dyn SpoolFs>,
    pub(crate) path: PathBuf,
}

impl Folder {
    #[cfg(test)]
    pub(crate) fn real(path: &std::path::Path) -> Self {
        Self { fs: Arc::new(mxfleet_spool::OsFs), path: path.to_owned() }
    }

    /// Returns the subfolder `name`.
    pub(crate) fn join(&self, name: &str) -> Self {
        Self { fs: Arc::clone(&self.fs), path: self.path.join(name) }
    }

    pub(crate) fn list(&self) -> io::Result<Vec<String>> {
        self.fs.list(&self.path)
    }

    pub(crate) fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        read_file(&*self.fs, &self.path.join(name))
    }

    /// Replaces a file atomically and durably.
    pub(crate) fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.fs.create_dir(&self.path)?;
        write_file(&*self.fs, &self.path.join(name), bytes)
    }

    /// Opens a file for writing. A missing file is created durably.
    pub(crate) fn open(&self, name: &str) -> io::Result<Arc<dyn SpoolFile>> {
        let path = self.path.join(name);
        match self.fs.open_write(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.replace(name, &[])?;
                self.fs.open_write(&path)
            }
            opened => opened,
        }
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        self.fs.remove(&self.path.join(name))
    }
}
