//! Tests the disk of the spool: whether it has failed for good, and which entries it cannot read.

use std::sync::atomic::Ordering;
use std::time::Duration;

use mxfleet_util::{spawn_blocking, tick};

use super::{EntryId, ReadError, Spool, SpoolError};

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

    /// Reads the whole text of an entry, if it exists, and verifies its checksums.
    ///
    /// # Errors
    ///
    /// Fails like [`Spool::load`].
    pub async fn verify(&self, id: EntryId) -> Result<(), ReadError> {
        let spool = self.clone();
        let read = spawn_blocking(move || spool.load_any(id)).await;
        let read = read.map_err(|error| ReadError::Io { id, source: error.into() })?;
        let Some(mut text) = read?.map(|message| message.text()) else { return Ok(()) };
        while text.next_chunk().await?.is_some() {}
        Ok(())
    }

    /// Reads the entries again whose last read has failed, and returns those that still fail. They
    /// stay in the spool, because the error may pass, and no other host may have them.
    pub async fn unreadable(&self) -> Vec<EntryId> {
        let (unreadable, mut failed) = (&self.handle.shared.unreadable, Vec::new());
        let ids = unreadable.lock().clone();
        for id in ids {
            match self.verify(id).await {
                Err(ReadError::Io { .. }) => failed.push(id),
                Ok(()) | Err(ReadError::Corrupt(_)) => _ = unreadable.lock().remove(&id),
            }
        }
        failed
    }

    /// Returns whether a read of an entry has failed, and [`Spool::unreadable`] has not read it since.
    pub fn is_unreadable(&self, id: EntryId) -> bool {
        self.handle.shared.unreadable.lock().contains(&id)
    }

    /// Returns how many damaged or unreadable records were found since the spool was opened, and how
    /// many entries are unreadable now.
    pub fn damage(&self) -> (u64, usize) {
        let shared = &self.handle.shared;
        (shared.damaged.load(Ordering::Relaxed), shared.unreadable.lock().len())
    }
}
