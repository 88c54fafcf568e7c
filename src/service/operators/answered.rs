//! The authors who received an automatic reply within the last day, so that they receive no second
//! one (RFC 3834 section 2).
//!
//! Each node records its own replies in a file, one per line. The file is rewritten without old
//! lines when it is opened or becomes too long.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Time between two replies to one author.
const PAUSE_MS: u64 = 24 * 3_600_000;
/// Maximum number of authors. While it is reached, there are no replies.
const SENDERS_MAX: usize = 20_000;
/// Number of lines after which the file is rewritten.
const LINES_MAX: usize = 2 * SENDERS_MAX;

/// The recorded replies. Clones share them.
#[derive(Debug, Clone)]
pub struct Answered {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug)]
struct Inner {
    at_ms: HashMap<String, u64>,
    path: PathBuf,
    /// `None` if it must be written anew.
    file: Option<File>,
    lines: usize,
}

#[derive(Serialize, Deserialize)]
struct Line {
    to: String,
    at_ms: u64,
}

impl Answered {
    /// Read the file at `path`, or create it. If that fails, no replies are sent until it can be
    /// written.
    pub fn open(path: &Path, now_ms: u64) -> Self {
        let mut at_ms = HashMap::new();
        match std::fs::read(path) {
            Ok(bytes) => {
                let lines = bytes.split(|b| *b == b'\n');
                // A crash may have cut the last line.
                let lines = lines.filter_map(|line| serde_json::from_slice::<Line>(line).ok());
                let lines = lines.filter(|line| is_recent(line.at_ms, now_ms));
                at_ms.extend(lines.map(|line| (line.to, line.at_ms)).take(SENDERS_MAX));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                let path = path.display();
                tracing::error!(%error, "cannot read {path}; some authors may get a second reply");
            }
        }
        // A node must also start on a full disk.
        let file = write_anew(path, &at_ms).inspect_err(|error| {
            let path = path.display();
            tracing::error!(%error, "cannot write {path}; no automatic replies are sent");
        });
        let inner = Inner { lines: at_ms.len(), at_ms, path: path.to_owned(), file: file.ok() };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    /// Whether this author may receive a reply now. If so, it is recorded before it is sent, so
    /// that a crash causes a missing reply instead of a second one.
    pub fn begin(&self, to: &str, now_ms: u64) -> io::Result<bool> {
        let mut inner = self.inner.lock();
        let to = to.to_lowercase();
        if inner.at_ms.get(&to).is_some_and(|at_ms| is_recent(*at_ms, now_ms)) {
            return Ok(false);
        }
        if inner.at_ms.len() >= SENDERS_MAX {
            inner.at_ms.retain(|_, at_ms| is_recent(*at_ms, now_ms));
            if inner.at_ms.len() >= SENDERS_MAX {
                return Ok(false);
            }
        }
        if inner.lines >= LINES_MAX {
            inner.at_ms.retain(|_, at_ms| is_recent(*at_ms, now_ms));
            inner.file = None;
        }
        let mut file = match inner.file.take() {
            Some(file) => file,
            None => {
                let file = write_anew(&inner.path, &inner.at_ms)?;
                inner.lines = inner.at_ms.len();
                file
            }
        };
        file.write_all(&line(&to, now_ms)?)?;
        inner.file = Some(file);
        inner.lines += 1;
        inner.at_ms.insert(to, now_ms);
        Ok(true)
    }

    /// Remove authors who may receive a reply again, also from the file.
    pub fn expire(&self, now_ms: u64) -> io::Result<()> {
        self.keep(|_, at_ms| is_recent(at_ms, now_ms)).map(drop)
    }

    /// Remove an author. Returns the number of removed entries.
    pub fn erase(&self, address: &str) -> io::Result<u64> {
        let address = address.to_lowercase();
        self.keep(|to, _| to != address)
    }

    /// Remove the entries that `keep` rejects, also from the file. Returns their number.
    fn keep(&self, keep: impl Fn(&str, u64) -> bool) -> io::Result<u64> {
        let mut inner = self.inner.lock();
        let before = inner.at_ms.len();
        inner.at_ms.retain(|to, at_ms| keep(to, *at_ms));
        if inner.lines > inner.at_ms.len() || inner.file.is_none() {
            inner.file = Some(write_anew(&inner.path, &inner.at_ms)?);
            inner.lines = inner.at_ms.len();
        }
        Ok((before - inner.at_ms.len()) as u64)
    }
}

fn is_recent(at_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(at_ms) < PAUSE_MS
}

fn write_anew(path: &Path, at_ms: &HashMap<String, u64>) -> io::Result<File> {
    let mut lines = Vec::new();
    for (to, at_ms) in at_ms {
        lines.extend(line(to, *at_ms)?);
    }
    let draft = path.with_extension("draft");
    let mut file = File::create(&draft)?;
    file.write_all(&lines)?;
    std::fs::rename(&draft, path)?;
    Ok(file)
}

/// The newline comes first, so that a line that was cut by a full disk does not damage the next
/// one.
fn line(to: &str, at_ms: u64) -> io::Result<Vec<u8>> {
    let mut line = vec![b'\n'];
    serde_json::to_writer(&mut line, &Line { to: to.to_owned(), at_ms })?;
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_author_receives_one_reply_a_day_also_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("answered");
        let answered = Answered::open(&path, 0);
        assert!(answered.begin("jane@acme.test", 5).unwrap());
        assert!(!answered.begin("JANE@acme.test", 6).unwrap());
        assert!(answered.begin("bob@acme.test", PAUSE_MS - 10).unwrap());
        // As a full disk does, from which the next one is written again.
        answered.inner.lock().file.as_mut().unwrap().write_all(b"\n{\"to").unwrap();
        assert!(answered.begin("eve@acme.test", PAUSE_MS - 10).unwrap());
        let answered = Answered::open(&path, PAUSE_MS - 5);
        for to in ["jane@acme.test", "eve@acme.test"] {
            assert!(!answered.begin(to, PAUSE_MS - 5).unwrap(), "{to}");
        }
        assert!(answered.begin("jane@acme.test", PAUSE_MS + 5).unwrap());
        Answered::open(&path, PAUSE_MS + 5);
        let lines = std::fs::read_to_string(&path).unwrap();
        assert_eq!(lines.trim().lines().count(), 3, "old ones go: {lines}");
    }

    #[test]
    fn an_unusable_file_stops_replies_but_not_the_node() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("answered");
        std::fs::create_dir(&path).unwrap();
        let answered = Answered::open(&path, 0);
        assert!(answered.begin("jane@acme.test", 1).is_err());
        std::fs::remove_dir(&path).unwrap();
        assert!(answered.begin("jane@acme.test", 2).unwrap());
        assert!(!Answered::open(&path, 3).begin("jane@acme.test", 3).unwrap());
    }

    #[test]
    fn entries_are_removed_from_disk_after_a_day() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("answered");
        let answered = Answered::open(&path, 0);
        for (to, at_ms) in [("jane@acme.test", 0), ("bob@acme.test", 5), ("eve@acme.test", 5)] {
            assert!(answered.begin(to, at_ms).unwrap());
        }
        assert_eq!(answered.erase("Eve@acme.test").unwrap(), 1);
        answered.expire(PAUSE_MS).unwrap();
        let lines = std::fs::read_to_string(&path).unwrap();
        assert_eq!(lines.trim(), r#"{"to":"bob@acme.test","at_ms":5}"#);
        assert!(!answered.begin("bob@acme.test", PAUSE_MS).unwrap());
        assert!(answered.begin("jane@acme.test", PAUSE_MS).unwrap(), "the file is still written");
        assert!(std::fs::read_to_string(&path).unwrap().contains("jane"));
    }

    #[test]
    fn the_number_of_entries_is_limited() {
        let dir = tempfile::tempdir().unwrap();
        let answered = Answered::open(&dir.path().join("answered"), 0);
        for n in 0..SENDERS_MAX {
            assert!(answered.begin(&format!("{n}@a.test"), 1).unwrap());
        }
        assert!(!answered.begin("late@a.test", 2).unwrap());
        assert!(answered.begin("late@a.test", PAUSE_MS + 1).unwrap());
    }
}
