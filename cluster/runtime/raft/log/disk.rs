//! The storage interface of the Raft log.

use std::io;

use strum::IntoStaticStr;

/// A callback that runs once, when all earlier writes are durable or have failed.
pub(crate) type SyncCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Encoded log entries with their indexes, in order and without gaps.
pub(crate) type Entries = Vec<(u64, Vec<u8>)>;

/// The key of a metadata value that the log stores in addition to its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum MetaKey {
    Owner,
    Vote,
    Committed,
    Purged,
}

impl MetaKey {
    pub(crate) fn name(self) -> &'static str {
        self.into()
    }

    /// Returns the number that identifies this key on disk.
    pub(crate) const fn number(self) -> u64 {
        match self {
            Self::Owner => 1,
            Self::Vote => 2,
            Self::Committed => 3,
            Self::Purged => 4,
        }
    }

    pub(crate) fn from_number(number: u64) -> Option<Self> {
        let all = [Self::Owner, Self::Vote, Self::Committed, Self::Purged];
        all.into_iter().find(|key| key.number() == number)
    }
}

/// An ordered store of Raft log entries and a few metadata values.
///
/// Reads see a write at once. Writes become durable in order, at the latest when the next
/// [`LogDisk::barrier`] reports success.
///
/// A write that fails with [`io::ErrorKind::StorageFull`] can be repeated. After any other failed
/// write or sync, all later calls fail too: the operating system may have dropped data that a
/// second sync does not write.
pub(crate) trait LogDisk: Send + Sync + 'static {
    /// Returns as many of the entries `from..to` as fit into `bytes_max`, but at least one if any
    /// exists.
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Entries>;

    /// Returns the entry with the greatest index.
    fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>>;

    /// Appends entries to the log. A crash may leave a prefix of them, but never a partial entry.
    fn append(&self, entries: &[(u64, Vec<u8>)]) -> io::Result<()>;

    /// Removes the entry at index `from` and all later entries.
    fn truncate(&self, from: u64) -> io::Result<()>;

    /// Deletes the entries up to and including `upto` in the background. They are not read again.
    fn forget(&self, upto: u64);

    /// Returns the metadata value for `key`, if it was ever set.
    fn meta(&self, key: MetaKey) -> io::Result<Option<Vec<u8>>>;

    /// Replaces the metadata value for `key`.
    fn set_meta(&self, key: MetaKey, value: &[u8]) -> io::Result<()>;

    /// Returns at once, and calls `done` when all writes so far are durable or have failed.
    fn barrier(&self, done: SyncCallback);
}
