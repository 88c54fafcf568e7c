//! Files of the operating system that change while the node runs, such as `/etc/resolv.conf`.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

/// How often a file is checked for changes.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The parsed content of a file, which is read again after a change. A missing file counts as
/// empty.
#[derive(Debug)]
pub(super) struct WatchedFile<T> {
    path: &'static Path,
    parse: fn(&str) -> T,
    last: Mutex<Option<FileSnapshot<T>>>,
}

#[derive(Debug)]
struct FileSnapshot<T> {
    checked: Instant,
    /// The file's inode, size and modification time, or `None` if the file is missing.
    version: Option<(u64, u64, Option<SystemTime>)>,
    content: Arc<T>,
}

impl<T> WatchedFile<T> {
    pub(super) fn new(path: &'static str, parse: fn(&str) -> T) -> Self {
        Self { path: Path::new(path), parse, last: Mutex::default() }
    }

    /// Returns the parsed content of the file, after rereading it if a change is detected.
    pub(super) fn get(&self) -> Arc<T> {
        let mut last = self.last.lock();
        let fresh = last.as_ref().filter(|last| last.checked.elapsed() < CHECK_EVERY);
        if let Some(fresh) = fresh {
            return Arc::clone(&fresh.content);
        }
        let (checked, version) = (Instant::now(), self.version());
        let content = match last.take() {
            Some(last) if last.version == version => last.content,
            _ => {
                let bytes = std::fs::read(self.path).unwrap_or_default();
                Arc::new((self.parse)(&String::from_utf8_lossy(&bytes)))
            }
        };
        *last = Some(FileSnapshot { checked, version, content: Arc::clone(&content) });
        content
    }

    fn version(&self) -> Option<(u64, u64, Option<SystemTime>)> {
        let file = std::fs::metadata(self.path).ok()?;
        Some((file.ino(), file.len(), file.modified().ok()))
    }
}
