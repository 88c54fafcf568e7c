//! Tests the disk of the spool, and finds out when it has failed for good.

use std::time::Duration;

use mxfleet_cluster::tick;

use super::{Spool, SpoolError};

/// How often a disk that has returned an error is tested.
const TEST_EVERY: Duration = Duration::from_secs(2);
/// A disk has failed for good when this many tests in a row have failed. Network storage returns
/// errors for a few seconds during a path failover.
const FAILURES_MAX: u32 = 5;

impl Spool {
    /// Tests the disk by writing and syncing a small text that belongs to no message.
    ///
    /// # Errors
    ///
    /// Fails if the spool is full, closed or not writable, or if the write or the sync fails.
    pub async fn test_disk(&self) -> Result<(), SpoolError> {
        let mut draft = self.begin_copy(self.handle.shared.next_id(), 0)?;
        draft.send_chunks(bytes::Bytes::from_static(b"test")).await?;
        draft.chunks_written().await?;
        self.flush().await
    }

    /// Waits until writes have failed for about ten seconds, and returns the last error. A full disk
    /// has not failed.
    pub async fn wait_for_failure(&self) -> SpoolError {
        let (mut failures, mut errors) = (0, 0);
        loop {
            tick(TEST_EVERY).await;
            let has_new_errors = std::mem::replace(&mut errors, self.disk_errors()) != errors;
            let tested = match self.is_writable() {
                true if has_new_errors => self.test_disk().await,
                true => Ok(()),
                false => self.flush().await,
            };
            match tested {
                Err(error @ SpoolError::Disk(_)) if failures + 1 == FAILURES_MAX => return error,
                Err(SpoolError::Disk(_)) => failures += 1,
                Ok(()) | Err(_) => failures = 0,
            }
        }
    }
}
