//! Stores the Raft log in preallocated segment files.
//!
//! Changes are appended to the newest of its [`Segments`]; the positions of all entries are in
//! memory. Opening the log writes nothing, so a node can start on a full disk. The next file is
//! created ahead of time, and files of purged entries are reused. Without a next file, a write
//! fails with [`io::ErrorKind::StorageFull`] and changes nothing.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use mxfleet_util::workers::{blocking_idle, blocking_worker};

use super::disk::{Entries, LogDisk, MetaKey, SyncCallback};
use super::segment::LogRecord;
use super::segments::{Log, OpenError, Segments};
use super::space::is_full;

/// How long to wait for the lock on the log's folder, which a process that was just killed may
/// still hold.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_RETRY: Duration = Duration::from_millis(100);
/// How long a write that nobody waits for, such as the commit index, may stay unsynced.
const SYNC_DELAY_MAX: Duration = Duration::from_millis(50);
/// The pause between two attempts to create the next segment on a full disk.
const ALLOCATE_RETRY: Duration = Duration::from_secs(10);

/// The storage of a Raft log in its own folder of segment files.
pub(crate) struct FileDisk {
    segments: Arc<Segments>,
    worker: Sender<Job>,
    thread: Option<thread::JoinHandle<()>>,
    /// The open folder, which stays locked until this handle is closed.
    _lock: File,
}

enum Job {
    Sync(SyncCallback),
    /// A write that nobody waits for must be synced soon.
    Wrote,
    /// Old segments may need to be freed, or the next segment created.
    Tidy,
    Stop,
}

impl FileDisk {
    /// Opens or creates the log in the folder `path`.
    pub(crate) fn open(path: &Path) -> Result<Self, OpenError> {
        let io = |source| OpenError::Io { path: path.to_owned(), source };
        fs::create_dir_all(path).map_err(io)?;
        let lock = lock(path)?;
        let segments = Arc::new(Segments::open(path)?);
        if let Some(parent) = path.parent() {
            File::open(parent).and_then(|dir| dir.sync_all()).map_err(io)?;
        }
        let (worker, jobs) = channel();
        let background = Arc::clone(&segments);
        let thread = thread::Builder::new()
            .name("raft-log".to_owned())
            .spawn(move || blocking_worker("raft-log", || run(&background, &jobs)))
            .map_err(io)?;
        Ok(Self { segments, worker, thread: Some(thread), _lock: lock })
    }

    fn send(&self, job: Job) {
        let _ = self.worker.send(job); // it may have stopped
    }

    fn write(&self, log: &mut Log, record: &LogRecord<'_>) -> io::Result<()> {
        match self.segments.write(log, record) {
            // Nothing was changed, so the write can be repeated.
            Err(error) if is_full(&error) => {
                self.send(Job::Tidy);
                Err(error)
            }
            Err(error) => {
                self.segments.mark_broken();
                Err(error)
            }
            Ok(true) => {
                self.send(Job::Tidy);
                Ok(())
            }
            Ok(false) => Ok(()),
        }
    }
}

impl LogDisk for FileDisk {
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Entries> {
        let log = self.segments.lock_if_usable()?;
        let mut size = 0_usize;
        let mut found = Vec::new();
        if from >= to {
            return Ok(found);
        }
        for (index, place) in log.content.entries.range(from..to) {
            size = size.saturating_add(place.length);
            if size > bytes_max && !found.is_empty() {
                break;
            }
            let mut bytes = vec![0; place.length];
            place.file.read_exact_at(&mut bytes, place.at)?;
            found.push((*index, bytes));
        }
        Ok(found)
    }

    fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        let last = self
            .segments
            .lock_if_usable()?
            .content
            .entries
            .last_key_value()
            .map(|(index, _)| *index);
        let Some(last) = last else { return Ok(None) };
        Ok(self.read(last, last.saturating_add(1), usize::MAX)?.pop())
    }

    fn append(&self, entries: &[(u64, Vec<u8>)]) -> io::Result<()> {
        let mut log = self.segments.lock_if_usable()?;
        entries
            .iter()
            .try_for_each(|(index, bytes)| self.write(&mut log, &LogRecord::Entry(*index, bytes)))
    }

    fn truncate(&self, from: u64) -> io::Result<()> {
        self.write(&mut *self.segments.lock_if_usable()?, &LogRecord::Truncate(from))?;
        self.send(Job::Wrote);
        Ok(())
    }

    fn forget(&self, upto: u64) {
        let mut log = self.segments.log.lock();
        let first_kept = log.content.first_kept.max(upto.saturating_add(1));
        log.content.first_kept = first_kept;
        log.content.entries = log.content.entries.split_off(&first_kept);
        self.send(Job::Tidy);
    }

    fn meta(&self, key: MetaKey) -> io::Result<Option<Vec<u8>>> {
        Ok(self.segments.lock_if_usable()?.content.meta.get(&key).cloned())
    }

    fn set_meta(&self, key: MetaKey, value: &[u8]) -> io::Result<()> {
        self.write(&mut *self.segments.lock_if_usable()?, &LogRecord::Meta(key, value))?;
        self.send(Job::Wrote);
        Ok(())
    }

    fn barrier(&self, done: SyncCallback) {
        if let Err(unsent) = self.worker.send(Job::Sync(done))
            && let Job::Sync(done) = unsent.0
        {
            done(Err(io::Error::other("the log is closed")));
        }
    }
}

impl Drop for FileDisk {
    /// Stops the background thread and releases the lock, so that the folder can be opened again at
    /// once.
    fn drop(&mut self) {
        self.send(Job::Stop);
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the thread of the Raft log panicked");
        }
    }
}

/// Runs the background thread, which syncs writes, frees old segments and creates the next segment.
fn run(segments: &Segments, jobs: &Receiver<Job>) {
    let mut sync_at = None;
    let mut tidy_at = Some(Instant::now());
    loop {
        let first = blocking_idle(|| match [sync_at, tidy_at].into_iter().flatten().min() {
            Some(at) => jobs.recv_timeout(at.saturating_duration_since(Instant::now())),
            None => jobs.recv().map_err(|_| RecvTimeoutError::Disconnected),
        });
        let mut stops = matches!(first, Err(RecvTimeoutError::Disconnected));
        let mut waiting: Vec<SyncCallback> = Vec::new();
        for job in first.into_iter().chain(jobs.try_iter()) {
            match job {
                Job::Sync(done) => waiting.push(done),
                Job::Wrote => sync_at = sync_at.or(Some(Instant::now() + SYNC_DELAY_MAX)),
                Job::Tidy => tidy_at = tidy_at.or(Some(Instant::now())),
                Job::Stop => stops = true,
            }
        }
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= Instant::now());
        if !waiting.is_empty() || is_due(sync_at) || (stops && sync_at.is_some()) {
            segments.sync(waiting);
            sync_at = None;
        }
        if stops {
            return;
        }
        if is_due(tidy_at) {
            tidy_at = (!segments.recycle()).then(|| Instant::now() + ALLOCATE_RETRY);
        }
    }
}

fn lock(path: &Path) -> Result<File, OpenError> {
    let io = |source| OpenError::Io { path: path.to_owned(), source };
    let folder = File::open(path).map_err(io)?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match folder.try_lock() {
            Ok(()) => return Ok(folder),
            Err(TryLockError::Error(error)) => return Err(io(error)),
            Err(TryLockError::WouldBlock) if Instant::now() >= deadline => {
                return Err(OpenError::Busy(path.to_owned()));
            }
            Err(TryLockError::WouldBlock) => thread::sleep(LOCK_RETRY),
        }
    }
}
