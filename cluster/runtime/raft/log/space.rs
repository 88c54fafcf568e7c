//! Makes writes of the Raft log and of snapshots wait while the disk is full.
//!
//! Raft stops at the first storage error, so a write to a full disk waits instead of failing. This
//! node neither votes nor leads until there is space. Reads of the applied state continue.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const LOG_RETRY: Duration = Duration::from_millis(250);
/// The pause before a snapshot is retried on a full disk. It is long, because each attempt uses up
/// the remaining space.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(30);

/// Returns whether an error means that the disk is full or a quota is exceeded.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// A handle through which Raft's writes wait for disk space, and which shows whether the log is
/// waiting.
#[derive(Debug, Default)]
pub(crate) struct DiskSpace {
    log_waits: AtomicBool,
    stopped: CancellationToken,
}

impl DiskSpace {
    /// Returns whether a write of the log is waiting for disk space. Raft must not be called
    /// meanwhile.
    pub(crate) fn is_log_blocked(&self) -> bool {
        self.log_waits.load(Ordering::Acquire)
    }

    /// Sleeps for the interval at which a blocked write of the log is retried.
    pub(crate) async fn pause(&self) {
        sleep(LOG_RETRY).await;
    }

    /// Waits before a failed write of the log is retried. Returns `error` if the disk is not full,
    /// or if the node stops.
    pub(super) async fn wait_for_log(&self, error: io::Error) -> io::Result<()> {
        if is_full(&error) && !self.log_waits.swap(true, Ordering::AcqRel) {
            tracing::error!(
                %error,
                "no disk space for the Raft log: this node does not vote or lead until there is \
                 space; mail is delivered meanwhile"
            );
        }
        self.wait(error, LOG_RETRY).await
    }

    /// Records that a write of the log has succeeded, so the log no longer waits for space.
    pub(super) fn unblock_log(&self) {
        if self.is_log_blocked() && self.log_waits.swap(false, Ordering::AcqRel) {
            tracing::info!("there is disk space for the Raft log again");
        }
    }

    /// Waits before a failed write of a snapshot is retried. Returns `error` if the disk is not
    /// full, or if the node stops.
    pub(crate) async fn wait_for_snapshot(&self, error: io::Error) -> io::Result<()> {
        if is_full(&error) {
            tracing::error!(%error, "no disk space for a snapshot; it will be tried again");
        }
        self.wait(error, SNAPSHOT_RETRY).await
    }

    async fn wait(&self, error: io::Error, pause: Duration) -> io::Result<()> {
        if !is_full(&error) {
            return Err(error);
        }
        tokio::select! {
            biased; // keeps simulations repeatable
            () = self.stopped.cancelled() => Err(error),
            () = sleep(pause) => Ok(()),
        }
    }

    /// Ends all waits with their errors, because the node is stopping.
    pub(crate) fn stop_waiting(&self) {
        self.stopped.cancel();
    }
}
