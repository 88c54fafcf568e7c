//! The maildir of a customer's server.

use std::path::{Path, PathBuf};

/// The folder of new mail. It may not exist yet.
#[derive(Debug)]
pub struct Maildir(PathBuf);

impl Maildir {
    /// Open the maildir at this path.
    pub fn at(path: &Path) -> Self {
        Self(path.join("new"))
    }

    /// All delivered messages.
    pub fn mail(&self) -> Vec<Vec<u8>> {
        let Ok(entries) = std::fs::read_dir(&self.0) else { return Vec::new() };
        entries.map(|entry| std::fs::read(entry.unwrap().path()).unwrap()).collect()
    }

    /// The number of delivered messages.
    pub fn count(&self) -> usize {
        std::fs::read_dir(&self.0).map_or(0, Iterator::count)
    }
}
