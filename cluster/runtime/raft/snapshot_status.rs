//! What this node knows about its snapshots. Raft stops at the first storage error, so its
//! questions are answered from here and not from the disk.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::raft::snapshot::SnapshotFile;
use crate::raft::{SnapshotData, SnapshotMeta};

/// The newest snapshot, the amount of log applied since, and the result of the last attempt to save
/// one.
#[derive(Debug)]
pub(crate) struct SnapshotStatus(Mutex<Inner>);

#[derive(Debug)]
struct Inner {
    newest: Option<(SnapshotMeta, SnapshotFile)>,
    file_bytes: u64,
    unsaved_bytes: u64,
    started: Instant,
    failure: Option<String>,
}

impl SnapshotStatus {
    pub(super) fn new() -> Self {
        let started = Instant::now();
        Self(Mutex::new(Inner {
            newest: None,
            file_bytes: 0,
            unsaved_bytes: 0,
            started,
            failure: None,
        }))
    }

    pub(super) fn newest(&self) -> Option<SnapshotData> {
        let (meta, file) = self.0.lock().newest.clone()?;
        Some(SnapshotData { meta, path: file.path })
    }

    /// Records a complete snapshot, which covers `bytes` of the log entries that were unsaved.
    pub(super) fn add(&self, meta: &SnapshotMeta, file: SnapshotFile, bytes: u64) {
        let size = std::fs::metadata(&file.path).map(|file| file.len());
        let mut inner = self.0.lock();
        inner.unsaved_bytes = inner.unsaved_bytes.saturating_sub(bytes);
        inner.failure = None;
        // A newer snapshot from the leader may have been installed while this snapshot was being
        // written.
        if inner.newest.as_ref().is_none_or(|(known, _)| known.last_log_id <= meta.last_log_id) {
            inner.file_bytes = size.unwrap_or(inner.file_bytes);
            inner.newest = Some((meta.clone(), file));
        }
    }

    pub(super) fn fail(&self, why: String) {
        self.0.lock().failure = Some(why);
    }

    /// Returns why the last attempt to save a snapshot has failed, if it has.
    pub(crate) fn failure(&self) -> Option<String> {
        self.0.lock().failure.clone()
    }

    /// Records that an attempt to save a snapshot starts now.
    pub(crate) fn start(&self) {
        self.0.lock().started = Instant::now();
    }

    pub(crate) fn since_start(&self) -> Duration {
        self.0.lock().started.elapsed()
    }

    pub(super) fn add_unsaved(&self, bytes: u64) {
        let mut inner = self.0.lock();
        inner.unsaved_bytes = inner.unsaved_bytes.saturating_add(bytes);
    }

    /// Returns the size of the log entries that the newest snapshot does not include.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        self.0.lock().unsaved_bytes
    }

    /// Returns the file size of the newest snapshot.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.0.lock().file_bytes
    }
}
