//! Caches the free disk space, since a system call for each message would be expensive.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use mxfleet_base::telemetry::metrics::METRICS;

use super::error::Full;
use super::fs::SpoolFs;

/// How long a value is used. At a gigabyte per second it is wrong by 100 MB, which the reserve
/// covers.
const FRESH_MS: u64 = 100;

/// The free space of the spool's disk.
pub(super) struct Space {
    fs: Arc<dyn SpoolFs>,
    dir: PathBuf,
    reserve_bytes: u64,
    epoch: Instant,
    /// When the value was read: milliseconds after the epoch plus one; 0 means never.
    asked_ms: AtomicU64,
    free_bytes: AtomicU64,
}

impl Space {
    pub(super) fn new(fs: Arc<dyn SpoolFs>, dir: PathBuf, reserve_bytes: u64) -> Self {
        Self {
            fs,
            dir,
            reserve_bytes,
            epoch: Instant::now(),
            asked_ms: AtomicU64::new(0),
            free_bytes: AtomicU64::new(0),
        }
    }

    /// Whether there is room for a message of `bytes`, with half of it in addition for its
    /// metadata. The reserve is kept for updates.
    pub(super) fn check(&self, bytes: u64) -> Result<(), Full> {
        let needed = self.reserve_bytes.saturating_add(bytes.saturating_add(bytes / 2));
        match self.free() {
            Ok(free) if free >= needed => Ok(()),
            _ => Err(Full),
        }
    }

    /// Free space beyond the reserve; 0 if it is unknown.
    pub(super) fn room_bytes(&self) -> u64 {
        self.free().map_or(0, |free| free.saturating_sub(self.reserve_bytes))
    }

    fn free(&self) -> io::Result<u64> {
        let now = u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX);
        let asked = self.asked_ms.load(Ordering::Acquire);
        if asked != 0 && now + 1 < asked + FRESH_MS {
            return Ok(self.free_bytes.load(Ordering::Relaxed));
        }
        let free = self.fs.free_bytes(&self.dir)?;
        METRICS.spool_free_bytes.set(gauge(free));
        self.free_bytes.store(free, Ordering::Relaxed);
        self.asked_ms.store(now + 1, Ordering::Release);
        Ok(free)
    }

    /// Update the metrics.
    pub(super) fn publish(&self) {
        METRICS.spool_reserve_bytes.set(gauge(self.reserve_bytes));
        // On an error the metric keeps its value. A failing disk has its own alert.
        let _ = self.free();
        if let Ok((free, all)) = self.fs.inodes(&self.dir) {
            METRICS.spool_free_inodes.set(gauge(free));
            METRICS.spool_inodes.set(gauge(all));
        }
    }

    /// Discard the cached value.
    pub(super) fn forget(&self) {
        self.asked_ms.store(0, Ordering::Release);
    }
}

fn gauge(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
