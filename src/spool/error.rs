//! Errors of the spool.

use std::io;
use std::path::PathBuf;

use rustix::io::Errno;

/// Why the spool cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process holds the lock on this spool directory.
    #[error("the spool {0} is in use by another process")]
    InUse(PathBuf),
    /// A segment has a format that this version cannot read.
    #[error(
        "{path} was written by another version (format {version}); let that version empty the queue, and then delete the spool"
    )]
    Version {
        /// The segment file with the unknown format.
        path: PathBuf,
        /// The format version in the segment's header.
        version: u16,
    },
    /// A file system operation failed.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// The failed operation as a verb, such as `read` or `sync`.
        action: &'static str,
        /// The file or directory on which the operation failed.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The writer or housekeeping thread cannot be started.
    #[error("cannot start a thread of the spool: {0}")]
    Thread(io::Error),
}

/// The disk has no room for a message. SMTP clients get `452 4.3.1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no disk space for another message")]
pub struct Full;

/// Why the spool takes no messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DiskFault {
    /// The disk has no free space beyond its reserve.
    #[error("the spool's disk is full")]
    Full,
    /// The spool cannot create a segment file to write to.
    #[error("the spool's disk is failing")]
    Failing,
    /// A write or a sync has not finished within [`STALL_AFTER`](crate::STALL_AFTER).
    #[error("the spool's disk does not finish its writes in time")]
    Stalled,
}

/// Why a message was not stored. The message will not be delivered, not even after a restart.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpoolError {
    /// The disk has no room for the message.
    #[error("no disk space for another message")]
    Full,
    /// A write or sync failed, for the given reason.
    #[error("disk error: {0}")]
    Disk(String),
    /// The message or its envelope is too large for the spool's format.
    #[error("the message is too large")]
    TooLarge,
    /// The spool is closed because the node is stopping.
    #[error("the spool is closed")]
    Closed,
    /// The message must be copied to another host, and no host can store it.
    #[error("no other host can store a copy")]
    NotCopied,
    /// The message lacks text because an earlier call on its draft failed or was canceled, or it
    /// has no undelivered recipient.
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
        /// The I/O error that the read returned.
        source: io::Error,
    },
    /// A checksum is wrong. The entry was moved to the folder `corrupt`.
    #[error("entry {0} is damaged and was moved to the folder `corrupt`")]
    Corrupt(super::EntryId),
}

impl ReadError {
    /// Returns whether the disk is at fault, and not a lack of file descriptors or memory.
    /// [`Spool::damage`](super::Spool::damage) counts these errors.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Io { source, .. } => !matches!(
                Errno::from_io_error(source),
                Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM)
            ),
            Self::Corrupt(_) => true,
        }
    }
}
