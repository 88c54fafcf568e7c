//! The spool: the durable mail queue of one host.
//!
//! One writer thread appends messages to segment files and syncs once for all waiting messages
//! (group commit). Changes of state are appended as well and are covered by the next sync. Memory
//! holds a small index; envelopes and texts stay on disk. New small messages are also passed on in
//! memory. A second thread removes segments whose messages have all left, and compacts those where
//! most have.
//!
//! **Invariant:** [`Draft::commit`] returns `Ok` only after a sync that covers the whole message
//! with its envelope. From then on the message survives any crash until each recipient has a final
//! update. A message for which it returned an error never reappears. With a [`Replica`], it is on
//! stable storage of another host as well, unless the replica has counted an exception.
//!
//! # Example
//!
//! A node calls [`Spool::open`] once, and [`Spool::begin`] for each message.
//!
//! ```
//! use std::{error::Error, sync::Arc};
//! use mxfleet_base::smtp::Envelope;
//! use mxfleet_spool::{OsFs, Spool, SpoolConfig};
//!
//! async fn store(config: SpoolConfig, envelope: Envelope) -> Result<(), Box<dyn Error>> {
//!     let (spool, _recovered) = Spool::open(config, Arc::new(OsFs))?;
//!     let mut draft = spool.begin(0)?;
//!     draft.push(b"Subject: Hello\r\n\r\nThis is a test.\r\n").await?;
//!     let queued = draft.commit(envelope).await?;
//!     // The message is now on stable storage, so the client may receive 250.
//!     assert!(spool.ids().contains(&queued.id));
//!     spool.close().await?;
//!     Ok(())
//! }
//! ```

mod active;
mod changes;
mod chunks;
mod codec;
mod compact;
mod corrupt;
mod digest;
mod draft;
mod entry;
mod error;
mod failure;
mod format;
mod fresh;
mod fs;
mod health;
mod housekeeping;
mod id;
mod index;
mod item;
mod kept;
mod merge;
mod message;
mod ownership;
mod read;
#[cfg(test)]
mod reader;
mod record;
mod recover;
mod recovered;
mod replica;
mod requests;
mod rewrite;
mod scan;
mod segments;
mod shared;
mod shares;
mod sidecar;
#[cfg(any(test, feature = "testing"))]
pub mod sim_fs;
#[cfg(feature = "testing")]
mod simulated;
mod space;
mod state;
mod totals;
mod transfer;
mod writer;

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

pub use changes::RecordChange;
pub use digest::Digest;
pub use draft::Draft;
pub use error::{DiskFault, Full, OpenError, ReadError, SpoolError};
pub use fs::{OsFs, SpoolFile, SpoolFs};
pub use id::{EntryId, IdError};
pub use merge::MessageRecord;
pub use message::{Message, TextReader};
use mxfleet_base::config::Limits;
use mxfleet_base::system::queue_clock::{QueueClock, QueueTime};
use mxfleet_state::HostId;
use mxfleet_util::spawn_blocking;
use mxfleet_util::workers::blocking_worker;
pub use ownership::{Hold, Ownership};
use parking_lot::Mutex;
#[cfg(test)]
pub use reader::{SegmentContent, read_segment};
pub use recover::RecoveryReport;
pub use recovered::Recovered;
pub use replica::{Replica, TextStream};
pub use shared::{read_file, write_file};
#[cfg(feature = "testing")]
pub use simulated::DurableEntry;
pub use state::{
    MessageCopy, Queued, RecipientOutcome, RecipientState, RecoveredDestination, RecoveredEntry,
    Standing, Stats, StatusUpdate,
};
use tokio::sync::oneshot;
pub use totals::RESULT_BYTES;

use self::id::IdSource;
use self::record::EntryChange;
use self::requests::Request;
use self::shared::Shared;
use self::writer::Writer;

/// How long a write or sync may take before the disk counts as stalled. Network storage fails over
/// in less time, and senders should try another host long before their own timeout.
pub const STALL_AFTER: std::time::Duration = std::time::Duration::from_secs(20);

/// The directory, host ID and limits with which a spool is opened.
#[derive(Debug, Clone)]
pub struct SpoolConfig {
    /// The spool's directory, which is created if missing.
    pub dir: PathBuf,
    /// The ID of this host, which is part of each queue ID.
    pub node_id: HostId,
    /// The node's limits, including the segment size and the disk reserve.
    pub limits: Arc<Limits>,
}

/// The durable store of accepted messages on this host. Clones are handles to the same spool.
#[derive(Clone)]
pub struct Spool {
    handle: Arc<Handle>,
}

struct Handle {
    shared: Arc<Shared>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// The requeued messages that were in the spool when it was opened.
    requeued: kept::Requeued,
}

impl Spool {
    /// Opens the spool in `config.dir` and recovers its entries. Blocks for some seconds if there
    /// are very many.
    ///
    /// # Errors
    ///
    /// Returns [`OpenError::InUse`] if another process holds the lock, and [`OpenError::Version`]
    /// if a segment has an unknown format. Also fails if the files cannot be read or written, or a thread
    /// cannot start. Damaged records are set aside instead.
    pub fn open(config: SpoolConfig, fs: Arc<dyn SpoolFs>) -> Result<(Self, Recovered), OpenError> {
        let (spool, recovered) = Self::open_with_writer(config, fs)?;
        let shared = Arc::clone(&spool.handle.shared);
        spool.spawn_thread("spool-housekeeping", move || housekeeping::run(&shared))?;
        Ok((spool, recovered))
    }

    /// Opens the spool without the housekeeping thread, so that tests can control housekeeping.
    fn open_with_writer(
        config: SpoolConfig,
        fs: Arc<dyn SpoolFs>,
    ) -> Result<(Self, Recovered), OpenError> {
        let (spool, recovered, writer) = Self::open_without_threads(config, fs)?;
        spool.spawn_thread("spool-writer", move || writer.run())?;
        Ok((spool, recovered))
    }

    /// Opens the spool without starting any thread, and returns the writer for the caller to run.
    fn open_without_threads(
        config: SpoolConfig,
        fs: Arc<dyn SpoolFs>,
    ) -> Result<(Self, Recovered, Writer), OpenError> {
        let dir = config.dir.clone();
        let corrupt_dir = dir.join("corrupt");
        make_dir(fs.as_ref(), &dir)?;
        make_dir(fs.as_ref(), &corrupt_dir)?;
        let lock = fs.lock(&dir.join("lock")).map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock => OpenError::InUse(dir.clone()),
            _ => recover::io_error("lock", &dir)(source),
        })?;
        let found = recover::recover(fs.as_ref(), &dir, config.node_id)?;
        let report = found.report;
        tracing::info!(?report, "spool recovered");
        let corrupt = corrupt::names(fs.as_ref(), &corrupt_dir)
            .map_err(recover::io_error("list", &corrupt_dir))?;
        let ids = IdSource::new(config.node_id, found.id_floor);
        let recovered = (found.index, ids, corrupt);
        let shared = Arc::new(Shared::new(config, fs, lock, recovered));
        shared.damaged.store(report.corrupt, std::sync::atomic::Ordering::Relaxed);
        let entries = Recovered::new(&shared, report, found.writers);
        let mut writer = Writer::new(Arc::clone(&shared), found.next_segment, found.cuts);
        // On a full disk no segment can be created, but the spool must still open to deliver its
        // queue. After any other error it stays closed, so that other hosts take the queue over.
        writer.reopen();
        if let SpoolError::Disk(why) = &writer.failure {
            return Err(recover::io_error("write to", &dir)(io::Error::other(why.as_str())));
        }
        let handle = Handle { shared, threads: Mutex::default(), requeued: found.requeued };
        let spool = Self { handle: Arc::new(handle) };
        for (id, (original, recipients)) in &spool.handle.requeued {
            // The original stays if the new message was abandoned.
            if spool.standing(*id).is_some() {
                spool.release_original(original, recipients);
            }
        }
        housekeeping::update_metrics(&spool.handle.shared);
        Ok((spool, entries, writer))
    }

    fn spawn_thread(
        &self,
        name: &'static str,
        run: impl FnOnce() + Send + 'static,
    ) -> Result<(), OpenError> {
        let thread =
            thread::Builder::new().name(name.to_owned()).spawn(move || blocking_worker(name, run));
        let thread = thread.map_err(OpenError::Thread)?;
        self.handle.threads.lock().push(thread);
        Ok(())
    }

    /// Begins a message. `declared_bytes` is the SIZE parameter, or 0 if the client gave none.
    ///
    /// # Errors
    ///
    /// Returns [`Full`] if the disk lacks room for the declared size beyond its reserve, and also
    /// if the disk is failing or stalled.
    pub fn begin(&self, declared_bytes: u64) -> Result<Draft, Full> {
        let shared = &self.handle.shared;
        if !shared.is_writable() {
            return Err(Full);
        }
        shared.space.check(declared_bytes)?;
        Ok(Draft::new(shared, shared.next_id(), self.replica()))
    }

    /// Makes the spool take the IDs and dates of new messages from `clock`. Only the first call
    /// sets the clock.
    pub fn use_clock(&self, clock: Arc<QueueClock>) {
        self.skip_ids_to(self.handle.shared.clock.get_or_init(|| clock).now());
    }

    /// Ensures that new messages get IDs later than `time`.
    pub fn skip_ids_to(&self, time: QueueTime) {
        self.handle.shared.ids.skip_to(time.us);
    }

    /// Returns the timestamp in the newest queue ID.
    pub fn newest_id_time(&self) -> QueueTime {
        QueueTime { us: self.handle.shared.ids.floor() }
    }

    /// Reads the entry `id`, or returns `None` if it does not exist or is only kept. Blocks for one
    /// or two disk reads.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError::Corrupt`] if the entry is damaged, which removes it from the queue.
    /// After [`ReadError::Io`] the entry remains, and [`Spool::unreadable`] lists it.
    pub fn load(&self, id: EntryId) -> Result<Option<Message>, ReadError> {
        Ok(self.load_any(id)?.filter(Message::is_waiting))
    }

    /// Records results for an entry's recipients. The entry is removed when all recipients are
    /// final, unless one is kept. Does not wait: updates are synced with the next message, or after
    /// a second.
    pub fn record(&self, id: EntryId, updates: Vec<StatusUpdate>) {
        for update in updates {
            self.handle
                .shared
                .queue
                .push(Request::Change { id, change: EntryChange::Update(update) });
        }
    }

    /// Returns the folder of the spool.
    pub fn dir(&self) -> &Path {
        &self.handle.shared.dir
    }

    /// Returns the file system that holds the spool.
    pub fn fs(&self) -> Arc<dyn SpoolFs> {
        Arc::clone(&self.handle.shared.fs)
    }

    /// Returns the current counts and sizes of the spool's messages and segments.
    pub fn stats(&self) -> Stats {
        let shared = &self.handle.shared;
        let corrupt = shared.corrupt.load(std::sync::atomic::Ordering::Relaxed);
        Stats { corrupt, ..shared.index.lock().stats() }
    }

    /// Returns the IDs of all messages and copies that wait for a delivery, oldest first.
    pub fn ids(&self) -> Vec<EntryId> {
        self.handle.shared.index.lock().ids()
    }

    /// Returns the first ID after `after`. It may be that of a copy, or of kept mail.
    pub fn next_id(&self, after: Option<EntryId>) -> Option<EntryId> {
        self.handle.shared.index.lock().next_id(after)
    }

    /// Waits until everything recorded so far is on stable storage.
    ///
    /// # Errors
    ///
    /// Returns [`SpoolError::Full`] or [`SpoolError::Disk`] if the updates cannot be written or
    /// synced. They are in effect anyway, and are written once the disk works. Returns
    /// [`SpoolError::Closed`] if the spool is closed.
    pub async fn flush(&self) -> Result<(), SpoolError> {
        self.ask_writer(Request::Flush).await
    }

    /// Returns whether a message can be stored now.
    pub fn is_writable(&self) -> bool {
        self.fault().is_none()
    }

    /// Returns why no message can be stored now, or `None` if the spool is writable.
    pub fn fault(&self) -> Option<DiskFault> {
        let shared = &self.handle.shared;
        if shared.is_stalled() {
            Some(DiskFault::Stalled)
        } else if shared.space.check(0).is_err() {
            Some(DiskFault::Full)
        } else {
            (!shared.is_writable()).then_some(DiskFault::Failing)
        }
    }

    /// Returns how long the current write and its sync have taken so far, or zero if the spool is
    /// idle.
    pub fn busy_for(&self) -> std::time::Duration {
        self.handle.shared.busy_for()
    }

    /// Returns the number of writes and syncs that have failed since the spool was opened.
    pub fn disk_errors(&self) -> u64 {
        self.handle.shared.errors.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns the disk space that is available for messages, excluding the reserve.
    pub fn room_bytes(&self) -> u64 {
        self.handle.shared.space.room_bytes()
    }

    /// Returns the size of the spool's disk, or `None` if it cannot be measured.
    pub fn disk_bytes(&self) -> Option<u64> {
        let shared = &self.handle.shared;
        // Some network and FUSE file systems report a size of 0.
        shared.fs.total_bytes(&shared.dir).ok().filter(|bytes| *bytes > 0)
    }

    /// Syncs the spool, stops its threads and unlocks its directory. Messages that are still
    /// arriving fail.
    ///
    /// # Errors
    ///
    /// Fails if the last updates cannot be made durable, or with [`SpoolError::Closed`] if the
    /// spool was already closed. The directory is unlocked in either case.
    pub async fn close(&self) -> Result<(), SpoolError> {
        let closed = self.ask_writer(Request::Close).await;
        let shared = &self.handle.shared;
        shared.housekeeping.stop();
        let threads = &self.handle.threads;
        let threads = std::mem::take(&mut *threads.lock());
        let join = move || threads.into_iter().for_each(|thread| drop(thread.join()));
        let _ = spawn_blocking(join).await;
        drop(shared.lock.lock().take());
        closed
    }

    async fn ask_writer(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<(), SpoolError>>) -> Request,
    ) -> Result<(), SpoolError> {
        let (answer, answered) = oneshot::channel();
        self.handle.shared.queue.push(request(answer));
        answered.await.map_err(|_| SpoolError::Closed)?
    }
}

/// Creates a directory and syncs its parent, since a crash could otherwise lose the directory with
/// all its mail.
fn make_dir(fs: &dyn SpoolFs, dir: &Path) -> Result<(), OpenError> {
    match fs.list(dir) {
        Ok(_) => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(recover::io_error("list", dir)(error)),
    }
    fs.create_dir(dir).map_err(recover::io_error("create", dir))?;
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    fs.sync_dir(parent).map_err(recover::io_error("sync", parent))
}

impl Drop for Handle {
    fn drop(&mut self) {
        let (answer, _) = oneshot::channel();
        self.shared.queue.push(Request::Close(answer));
        self.shared.housekeeping.stop();
    }
}
