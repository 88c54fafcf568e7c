//! State shared by the handles and the two threads of a spool.

use std::any::Any;
use std::collections::{BTreeSet, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use mxfleet_base::config::Limits;
use mxfleet_base::system::clock::wall_us;
use mxfleet_base::system::queue_clock::QueueClock;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::HostId;
use parking_lot::{Condvar, Mutex};

use super::fresh::FreshCache;
use super::fs::{SpoolFile, SpoolFs};
use super::id::IdSource;
use super::index::Index;
use super::replica::Replica;
use super::requests::Queue;
use super::space::DiskSpace;
use super::{EntryId, Ownership, STALL_AFTER, SpoolConfig};

/// The maximum segment size. It leaves headroom because offsets have 32 bits, and the last record
/// may exceed the size.
const SEGMENT_BYTES_MAX: u64 = 2 << 30;

/// The state that the spool's handles, writer thread and housekeeping thread share.
pub(super) struct Shared {
    pub(super) dir: PathBuf,
    pub(super) fs: Arc<dyn SpoolFs>,
    pub(super) limits: Arc<Limits>,
    pub(super) node_id: HostId,
    pub(super) queue: Arc<Queue>,
    pub(super) ids: IdSource,
    /// The clock for the timestamps in queue IDs. The wall clock is used until this is set.
    pub(super) clock: OnceLock<Arc<QueueClock>>,
    pub(super) space: DiskSpace,
    pub(super) fresh: Arc<FreshCache>,
    pub(super) corrupt: AtomicU64,
    /// The number of damaged or unreadable records that were found since the spool was opened.
    pub(super) damaged: AtomicU64,
    /// The entries whose last read has failed; see [`super::Spool::unreadable`].
    pub(super) unreadable: Mutex<BTreeSet<EntryId>>,
    /// The number of writes and syncs that have failed since the spool was opened.
    pub(super) errors: AtomicU64,
    /// Copies new messages to another host.
    pub(super) replica: OnceLock<Weak<dyn Replica>>,
    /// The messages that are being stored on this host and copied to another at the same time.
    storing: Mutex<HashSet<EntryId>>,
    /// The rejected messages that are on their way to the quarantine.
    pub(super) quarantining: Mutex<HashSet<EntryId>>,
    pub(super) housekeeping: WorkSignal,
    /// Whether an iterator over the recovered entries exists, so that compaction must not move
    /// them.
    pub(super) handing_out: AtomicBool,
    pub(super) index: Mutex<Index>,
    writable: AtomicBool,
    /// When the writer began its current batch, or `None` while it waits for work.
    pub(super) busy_since: Mutex<Option<Instant>>,
    /// The lock of the directory, released by [`super::Spool::close`].
    pub(super) lock: Mutex<Option<Box<dyn Any + Send + Sync>>>,
}

impl Shared {
    pub(super) fn new(
        config: SpoolConfig,
        fs: Arc<dyn SpoolFs>,
        lock: Box<dyn Any + Send + Sync>,
        recovered: (Index, IdSource, Vec<String>),
    ) -> Self {
        let SpoolConfig { dir, node_id, limits } = config;
        let (index, ids, corrupt) = recovered;
        Self {
            node_id,
            queue: Arc::new(Queue::new(limits.spool_queue_bytes_max)),
            ids,
            clock: OnceLock::new(),
            space: DiskSpace::new(Arc::clone(&fs), dir.clone(), limits.disk_reserve_bytes),
            fresh: FreshCache::new(limits.fresh_cache_bytes_max),
            corrupt: AtomicU64::new(corrupt.len() as u64),
            damaged: AtomicU64::new(0),
            unreadable: Mutex::default(),
            errors: AtomicU64::new(0),
            replica: OnceLock::new(),
            storing: Mutex::default(),
            quarantining: Mutex::default(),
            housekeeping: WorkSignal::default(),
            handing_out: AtomicBool::new(true),
            index: Mutex::new(index),
            writable: AtomicBool::new(false),
            busy_since: Mutex::default(),
            lock: Mutex::new(Some(lock)),
            dir,
            fs,
            limits,
        }
    }

    pub(super) fn next_id(&self) -> EntryId {
        self.ids.next(self.clock.get().map_or_else(wall_us, |clock| clock.now().us))
    }

    /// Marks a message as being stored, until the returned guard is dropped.
    pub(super) fn begin_storing(
        self: &Arc<Self>,
        id: EntryId,
        ownership: Ownership,
    ) -> StoringGuard {
        self.storing.lock().insert(id);
        StoringGuard { shared: Arc::clone(self), id, ownership, may_stay: false }
    }

    pub(super) fn is_storing(&self, id: EntryId) -> bool {
        self.storing.lock().contains(&id)
    }

    pub(super) fn count_damage(&self) {
        self.damaged.fetch_add(1, Ordering::Relaxed);
        METRICS.spool_corrupt_records_total.inc();
    }

    pub(super) fn is_writable(&self) -> bool {
        self.writable.load(Ordering::Relaxed) && !self.is_stalled()
    }

    /// Returns whether the writer has waited for the disk for too long. A disk that hangs returns
    /// no error.
    pub(super) fn is_stalled(&self) -> bool {
        self.busy_for() >= STALL_AFTER
    }

    pub(super) fn busy_for(&self) -> Duration {
        self.busy_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(super) fn set_writable(&self, writable: bool) {
        self.writable.store(writable, Ordering::Relaxed);
    }

    pub(super) fn segment_bytes(&self) -> u32 {
        let size = self.limits.segment_bytes.min(SEGMENT_BYTES_MAX);
        u32::try_from(size).unwrap_or(u32::MAX)
    }

    pub(super) fn segment_path(&self, segment: u32) -> PathBuf {
        segment_path(&self.dir, segment)
    }

    pub(super) fn sidecar_path(&self, segment: u32) -> PathBuf {
        sidecar_path(&self.dir, segment)
    }

    pub(super) fn corrupt_dir(&self) -> PathBuf {
        self.dir.join("corrupt")
    }

    /// Opens a segment file for reading.
    pub(super) fn open_segment(&self, segment: u32) -> io::Result<Arc<dyn SpoolFile>> {
        self.fs.open(&self.segment_path(segment))
    }

    /// Writes a file atomically and durably on the spool's file system.
    pub(super) fn write_file(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        write_file(self.fs.as_ref(), path, bytes)
    }
}

/// A guard for a message that is being stored and copied. If dropped without `may_stay`, it
/// reports the message as ended.
pub(super) struct StoringGuard {
    shared: Arc<Shared>,
    id: EntryId,
    ownership: Ownership,
    pub(super) may_stay: bool,
}

impl Drop for StoringGuard {
    fn drop(&mut self) {
        if !self.may_stay {
            self.shared.index.lock().changes.add(self.id, self.ownership, true);
        }
        self.shared.storing.lock().remove(&self.id);
    }
}

pub(super) fn segment_path(dir: &Path, segment: u32) -> PathBuf {
    dir.join(format!("{segment:08x}.seg"))
}

pub(super) fn sidecar_path(dir: &Path, segment: u32) -> PathBuf {
    dir.join(format!("{segment:08x}.idx"))
}

/// Writes a file atomically and durably, by syncing a temporary file and renaming it.
///
/// # Errors
///
/// Fails if the disk is full or faulty, or the directory is not writable. `path` then has either
/// its old content or the complete new one, and a `.tmp` file may remain.
pub fn write_file(fs: &dyn SpoolFs, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    match fs.remove(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = fs.create(&temporary)?;
    file.write_at(0, &[bytes])?;
    file.sync_data()?;
    fs.rename(&temporary, path)?;
    path.parent().map_or(Ok(()), |dir| fs.sync_dir(dir))
}

/// Reads a whole file of `fs` into memory.
///
/// # Errors
///
/// Returns `NotFound` if the file does not exist, or the error of a failed read.
pub fn read_file(fs: &dyn SpoolFs, path: &Path) -> io::Result<Vec<u8>> {
    let file = fs.open(path)?;
    let size = usize::try_from(file.bytes()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; size];
    let filled = file.read_at(0, &mut bytes)?;
    bytes.truncate(filled);
    Ok(bytes)
}

/// Signals a background thread that it has work to do, or must stop.
#[derive(Default)]
pub(super) struct WorkSignal {
    rung: Mutex<SignalState>,
    wake: Condvar,
}

#[derive(Default, Clone, Copy)]
struct SignalState {
    work: bool,
    stop: bool,
}

impl WorkSignal {
    pub(super) fn notify(&self) {
        self.change(|rung| rung.work = true);
    }

    /// Asks the waiting thread to end.
    pub(super) fn stop(&self) {
        self.change(|rung| rung.stop = true);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.rung.lock().stop
    }

    /// Waits for work, at most for `timeout`. Returns `false` if the thread must end.
    pub(super) fn wait(&self, timeout: Duration) -> bool {
        let mut rung = self.rung.lock();
        self.wake.wait_while_for(&mut rung, |rung| !rung.work && !rung.stop, timeout);
        rung.work = false;
        !rung.stop
    }

    /// Sleeps for `timeout`, but wakes early if the thread must end.
    pub(super) fn pause(&self, timeout: Duration) {
        self.wake.wait_while_for(&mut self.rung.lock(), |rung| !rung.stop, timeout);
    }

    fn change(&self, change: impl FnOnce(&mut SignalState)) {
        change(&mut self.rung.lock());
        self.wake.notify_all();
    }
}
