//! Caches the free disk space, since a system call for each message would be expensive.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use mxfleet_base::telemetry::metrics::METRICS;

use super::error::Full;
use super::fs::SpoolFs;

/// How long a measurement of the free space is cached. At a gigabyte of writes per second it is
/// wrong by 100 MB, which the reserve covers.
const CACHE_MS: u64 = 100;

/// The free space of the spool's disk.
pub(super) struct DiskSpace {
    fs: Arc<dyn SpoolFs>,
    dir: PathBuf,
    reserve_bytes: u64,
    epoch: Instant,
    /// When the free space was last measured, in milliseconds after `epoch` plus one; 0 means
    /// never.
    asked_ms: AtomicU64,
    free_bytes: AtomicU64,
}

impl DiskSpace {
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

    /// Checks that the disk has room for a message of `bytes`, plus 50% for its metadata. The
    /// reserve stays free for status updates.
    pub(super) fn check(&self, bytes: u64) -> Result<(), Full> {
        let needed = self.reserve_bytes.saturating_add(bytes.saturating_add(bytes / 2));
        match self.free() {
            Ok(free) if free >= needed => Ok(()),
            _ => Err(Full),
        }
    }

    /// Returns the free space beyond the reserve, or 0 if it cannot be measured.
    pub(super) fn room_bytes(&self) -> u64 {
        self.free().map_or(0, |free| free.saturating_sub(self.reserve_bytes))
    }

    fn free(&self) -> io::Result<u64> {
        let now = u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX);
        let asked = self.asked_ms.load(Ordering::Acquire);
        if asked != 0 && now + 1 < asked + CACHE_MS {
            return Ok(self.free_bytes.load(Ordering::Relaxed));
        }
        let free = self.fs.free_bytes(&self.dir)?;
        METRICS.spool_free_bytes.set(gauge(free));
        self.free_bytes.store(free, Ordering::Relaxed);
        self.asked_ms.store(now + 1, Ordering::Release);
        Ok(free)
    }

    /// Updates the metrics of free disk space and inodes.
    pub(super) fn update_metrics(&self) {
        METRICS.spool_reserve_bytes.set(gauge(self.reserve_bytes));
        // On an error the metric keeps its value. A failing disk has its own alert.
        let _ = self.free();
        if let Ok((free, all)) = self.fs.inodes(&self.dir) {
            METRICS.spool_free_inodes.set(gauge(free));
            METRICS.spool_inodes.set(gauge(all));
        }
    }

    /// Discards the cached free space, so that the next call measures it again.
    pub(super) fn invalidate(&self) {
        self.asked_ms.store(0, Ordering::Release);
    }
}

fn gauge(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
