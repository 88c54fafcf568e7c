//! Errors of the spool.

use std::io;
use std::path::PathBuf;

/// Why the spool cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process uses it.
    #[error("the spool {0} is in use by another process")]
    InUse(PathBuf),
    /// A segment has a format that this version cannot read.
    #[error(
        "{path} was written by another version (format {version}); let that version empty the queue, and then delete the spool"
    )]
    Version {
        /// The file.
        path: PathBuf,
        /// Its format version.
        version: u16,
    },
    /// A file system operation failed.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A thread cannot be started.
    #[error("cannot start a thread of the spool: {0}")]
    Thread(io::Error),
}

/// The disk has no room for a message: 452 4.3.1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no disk space for another message")]
pub struct Full;

/// Why the spool takes no messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DiskFault {
    /// Only the reserve is free.
    #[error("the spool's disk is full")]
    Full,
    /// No segment can be created.
    #[error("the spool's disk is failing")]
    Failing,
    /// A write or a sync has not finished within [`STALL_AFTER`](crate::STALL_AFTER).
    #[error("the spool's disk does not finish its writes in time")]
    Stalled,
}

/// Why a message was not stored. It will not be delivered, not even after a restart.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpoolError {
    /// The disk has no room: 452 4.3.1.
    #[error("no disk space for another message")]
    Full,
    /// A write or sync failed: 451 4.3.0.
    #[error("disk error: {0}")]
    Disk(String),
    /// The message or its envelope is too large: 552 5.3.4.
    #[error("the message is too large")]
    TooLarge,
    /// The node is stopping: 421 4.3.2.
    #[error("the spool is closed")]
    Closed,
    /// It has to be copied to another host, and no host can store it: 451 4.3.0.
    #[error("no other host can store a copy")]
    NotCopied,
    /// An earlier call on this draft failed or was cancelled: 451 4.3.0.
    #[error("the message is incomplete")]
    Incomplete,
}

impl From<Full> for SpoolError {
    fn from(_: Full) -> Self {
        Self::Full
    }
}

/// Why an entry cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// A read failed, perhaps temporarily.
    #[error("cannot read entry {id}: {source}")]
    Io {
        id: super::EntryId,
        /// The cause.
        source: io::Error,
    },
    /// A checksum is wrong. The entry was moved to the quarantine.
    #[error("entry {0} is damaged and was moved to the quarantine")]
    Quarantined(super::EntryId),
}
