//! Writes the lines of a log in a separate thread, so that callers neither block nor see I/O
//! errors. If the target is slow or fails, lines are dropped and counted.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{
    FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use mxfleet_util::workers::{blocking_idle, blocking_worker};
use parking_lot::{Condvar, Mutex};

use super::metrics::METRICS;

/// The permissions of a new log file. Only the node's user and group may read the file, because it
/// names senders and recipients.
const FILE_MODE: u32 = 0o640;
/// How long the writer thread waits for more lines, so that a busy node wakes it less often.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// The maximum number of lines that the writer thread handles before it checks for a new target.
const BATCH_LINES_MAX: usize = 4096;
/// The maximum size of one write to the log, unless a single line is longer.
const WRITE_BYTES_MAX: usize = 64 * 1024;
/// The minimum time between two attempts to reopen the log file.
const REOPEN_INTERVAL: Duration = Duration::from_secs(1);

/// The file or stream that a log is written to.
pub enum Target {
    /// Lines are appended to this file, which is reopened if it was deleted or could not be opened.
    File(PathBuf),
    /// Lines are written to a stream, such as standard error.
    Stream(Box<dyn Write + Send>),
}

/// The handle that sends lines to the writer thread. The thread exits once the handle is dropped
/// and all lines are written. It is never joined, because its target may hang.
#[derive(Debug)]
pub(super) struct LineWriter {
    items: SyncSender<Item>,
    shared: Arc<Shared>,
    /// The maximum number of buffered lines about rejections. The rest of the buffer is reserved
    /// for other lines.
    rejections_max: u64,
    /// The callback for a full buffer, which runs for the first of a series of dropped lines.
    too_slow: fn(),
}

#[derive(Debug)]
enum Item {
    Line(String),
    Rejection(String),
    /// The writer thread must switch to the new target in `Shared::next`.
    Wake,
}

#[derive(Default)]
struct Shared {
    /// The number of lines that were sent to the writer thread.
    sent: AtomicU64,
    /// The number of lines that the writer thread has written or dropped.
    done: Mutex<u64>,
    done_changed: Condvar,
    /// The number of lines that were dropped since the last successful write.
    lost: AtomicU64,
    /// The number of buffered lines about rejections.
    rejections: AtomicU64,
    next: Mutex<Option<Target>>,
    /// The device ID of the spool's disk, and the free bytes below which the spool accepts no mail.
    reserve: OnceLock<(u64, u64)>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("sent", &self.sent).finish_non_exhaustive()
    }
}

impl LineWriter {
    /// Starts the writer thread with a buffer of `lines_max` lines. `name` identifies the log in
    /// error messages.
    pub(super) fn start(
        name: &'static str,
        target: Target,
        lines_max: usize,
        too_slow: fn(),
    ) -> io::Result<Self> {
        let (items, taken) = mpsc::sync_channel(lines_max.max(1));
        let shared = Arc::<Shared>::default();
        let rejections_max = (lines_max / 2).max(1) as u64;
        let writer = Self { items, shared: Arc::clone(&shared), rejections_max, too_slow };
        thread::Builder::new().name("log".to_owned()).spawn(move || {
            let mut output = Output::new(name, &shared);
            output.switch(target);
            blocking_worker("log-writer", || write_lines(&taken, &shared, &mut output));
        })?;
        Ok(writer)
    }

    /// Queues a line for writing, or drops it if the buffer is full.
    pub(super) fn send(&self, line: String) {
        if self.items.try_send(Item::Line(line)).is_ok() {
            self.shared.sent.fetch_add(1, Ordering::Relaxed);
        } else {
            self.count_overflow();
        }
    }

    /// Queues a line about a rejection. Clients can cause any number of rejections, so these lines
    /// may fill only half of the buffer. Beyond that, `line` is not called.
    pub(super) fn send_rejection(&self, line: impl FnOnce() -> String) {
        let rejections = &self.shared.rejections;
        if rejections.fetch_add(1, Ordering::Relaxed) < self.rejections_max
            && self.items.try_send(Item::Rejection(line())).is_ok()
        {
            self.shared.sent.fetch_add(1, Ordering::Relaxed);
        } else {
            rejections.fetch_sub(1, Ordering::Relaxed);
            self.count_overflow();
        }
    }

    fn count_overflow(&self) {
        if self.shared.count_dropped(1) == 0 {
            (self.too_slow)();
        }
    }

    /// Makes the log leave more than `bytes` free if it shares a disk with the folder `spool`.
    pub(super) fn set_disk_reserve(&self, spool: &Path, bytes: u64) -> io::Result<()> {
        let device = spool.metadata()?.dev();
        self.shared.reserve.get_or_init(|| (device, bytes));
        Ok(())
    }

    /// Switches to `target` after the lines that are being written.
    pub(super) fn set_target(&self, target: Target) {
        *self.shared.next.lock() = Some(target);
        // If the channel is full, the thread is awake and will check for a new target.
        let _ = self.items.try_send(Item::Wake);
    }

    /// Waits up to `within` for all queued lines to be written, and returns how many remain.
    pub(super) fn flush(&self, within: Duration) -> u64 {
        let sent = self.shared.sent.load(Ordering::Relaxed);
        let mut done = self.shared.done.lock();
        self.shared.done_changed.wait_while_for(&mut done, |done| *done < sent, within);
        sent.saturating_sub(*done)
    }
}

impl Shared {
    /// Adds `lines` to the count of dropped lines, and returns the previous count.
    fn count_dropped(&self, lines: u64) -> u64 {
        METRICS.log_lines_dropped_total.inc_by(lines);
        self.lost.fetch_add(lines, Ordering::Relaxed)
    }
}

fn write_lines(items: &Receiver<Item>, shared: &Shared, output: &mut Output<'_>) {
    while let Ok(first) = blocking_idle(|| items.recv()) {
        thread::sleep(BATCH_DELAY);
        let (mut lines, room) = (0, output.room());
        for item in std::iter::once(first).chain(items.try_iter()).take(BATCH_LINES_MAX) {
            let (line, needs) = match item {
                Item::Line(line) => (line, DiskRoom::ForMail),
                Item::Rejection(line) => {
                    shared.rejections.fetch_sub(1, Ordering::Relaxed);
                    (line, DiskRoom::ForAll)
                }
                Item::Wake => {
                    output.apply_new_target();
                    continue;
                }
            };
            lines += 1;
            if room >= needs { output.add(&line) } else { METRICS.log_lines_dropped_total.inc() }
        }
        output.write();
        *shared.done.lock() += lines;
        shared.done_changed.notify_all();
        // Check for a new target here too, because `Item::Wake` is lost if the channel was full.
        output.apply_new_target();
    }
}

/// The kinds of log lines for which the spool's disk still has enough free space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DiskRoom {
    None,
    ForMail,
    ForAll,
}

impl DiskRoom {
    fn from_free_bytes(free: u64, reserve: u64) -> Self {
        match free.saturating_sub(reserve) {
            spare if spare >= reserve => Self::ForAll,
            spare if spare >= reserve / 16 => Self::ForMail,
            _ => Self::None,
        }
    }
}

/// The writer thread's current target and write buffer. A failure of the target is logged once, and
/// so is its recovery.
struct Output<'a> {
    name: &'static str,
    shared: &'a Shared,
    /// The open file or stream; `None` if the file could not be opened.
    sink: Option<Sink>,
    /// The file that [`Output::open`] opens.
    path: Option<PathBuf>,
    opened_at: Option<Instant>,
    open_failed: bool,
    write_failed: bool,
    /// Complete lines to be written.
    lines: Vec<u8>,
    /// Whether the last write ended in the middle of a line.
    is_torn: bool,
    room: DiskRoom,
}

enum Sink {
    File(File),
    Stream(Box<dyn Write + Send>),
}

impl<'a> Output<'a> {
    fn new(name: &'static str, shared: &'a Shared) -> Self {
        Self {
            name,
            shared,
            sink: None,
            path: None,
            opened_at: None,
            open_failed: false,
            write_failed: false,
            lines: Vec::new(),
            is_torn: false,
            room: DiskRoom::ForAll,
        }
    }

    /// Returns which lines the free disk space allows. If the space cannot be measured, all lines
    /// are allowed, and a broken disk shows when the write fails.
    fn room(&mut self) -> DiskRoom {
        let measured = || {
            let (Sink::File(file), (device, reserve)) =
                (self.sink.as_ref()?, self.shared.reserve.get()?)
            else {
                return None;
            };
            file.metadata().ok().filter(|found| found.is_file() && found.dev() == *device)?;
            let disk = rustix::fs::fstatvfs(file).ok()?;
            Some(DiskRoom::from_free_bytes(disk.f_bavail.saturating_mul(disk.f_frsize), *reserve))
        };
        let room = measured().unwrap_or(DiskRoom::ForAll);
        if room < std::mem::replace(&mut self.room, room) {
            let which = if room == DiskRoom::None { "all lines" } else { "rejections" };
            tracing::error!("the disk of the spool is nearly full, so {} drops {which}", self.name);
        }
        room
    }

    fn add(&mut self, line: &str) {
        if self.lines.len() + line.len() > WRITE_BYTES_MAX {
            self.write();
        }
        self.lines.extend_from_slice(line.as_bytes());
    }

    /// Switches to the new target, if one has been set.
    fn apply_new_target(&mut self) {
        let next = self.shared.next.lock().take();
        if let Some(next) = next {
            self.write();
            self.switch(next);
            if !self.open_failed {
                tracing::info!("{} reopened", self.name);
            }
        }
    }

    fn switch(&mut self, target: Target) {
        self.open_failed = false;
        match target {
            Target::Stream(stream) => {
                (self.sink, self.path, self.is_torn) = (Some(Sink::Stream(stream)), None, false);
            }
            Target::File(path) => {
                self.path = Some(path);
                self.open();
            }
        }
    }

    /// Opens the log file. If that fails, the old target remains in use.
    fn open(&mut self) {
        let Some(path) = &self.path else { return };
        self.opened_at = Some(Instant::now());
        match open(path) {
            Ok(file) => {
                (self.sink, self.is_torn, self.open_failed) =
                    (Some(Sink::File(file)), false, false);
            }
            Err(error) => {
                if !std::mem::replace(&mut self.open_failed, true) {
                    tracing::error!("cannot open {} {}: {error}", self.name, path.display());
                }
            }
        }
    }

    /// Reopens the log file if it could not be opened or has been deleted. A renamed file stays in
    /// use until log rotation sends its signal.
    fn reopen_if_lost(&mut self) {
        let is_deleted = match &self.sink {
            Some(Sink::File(file)) => file.metadata().is_ok_and(|found| found.nlink() == 0),
            _ => false,
        };
        if (is_deleted || self.open_failed)
            && self.opened_at.is_none_or(|at| at.elapsed() >= REOPEN_INTERVAL)
        {
            self.open();
        }
    }

    fn write(&mut self) {
        if self.lines.is_empty() {
            return;
        }
        self.reopen_if_lost();
        let mut lines = std::mem::take(&mut self.lines);
        if self.is_torn {
            lines.insert(0, b'\n');
        }
        let (written, result) = match &mut self.sink {
            Some(sink) => write_until_error(sink, &lines),
            None => (0, Ok(())),
        };
        if let Some(last) = written.checked_sub(1) {
            self.is_torn = lines[last] != b'\n';
        }
        let dropped = memchr::memchr_iter(b'\n', &lines[written..]).count() as u64;
        if dropped > 0 {
            self.shared.count_dropped(dropped);
        }
        match result {
            Err(error) if !std::mem::replace(&mut self.write_failed, true) => {
                tracing::error!("cannot write {}: {error}; lines are dropped", self.name);
            }
            Ok(()) if dropped == 0 => {
                self.write_failed = false;
                let lost = self.shared.lost.swap(0, Ordering::Relaxed);
                if lost > 0 {
                    tracing::warn!("{} works again; {lost} lines were dropped", self.name);
                }
            }
            _ => {}
        }
        lines.clear();
        self.lines = lines;
    }
}

/// Writes `bytes` until an error occurs. Returns the number of bytes written, even on failure.
fn write_until_error(sink: &mut Sink, bytes: &[u8]) -> (usize, io::Result<()>) {
    let target: &mut dyn Write = match sink {
        Sink::File(file) => file,
        Sink::Stream(stream) => stream,
    };
    let mut written = 0;
    while written < bytes.len() {
        match target.write(&bytes[written..]) {
            Ok(0) => return (written, Err(io::ErrorKind::WriteZero.into())),
            Ok(size) => written += size,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return (written, Err(error)),
        }
    }
    (written, target.flush())
}

/// Opens a log file for appending.
///
/// A FIFO is opened for reading and writing, because opening it only for writing waits for a
/// reader.
fn open(path: &Path) -> io::Result<File> {
    let is_fifo = std::fs::metadata(path).is_ok_and(|found| found.file_type().is_fifo());
    let mut options = File::options();
    options.append(true).read(is_fifo).mode(FILE_MODE);
    match options.clone().create_new(true).open(path) {
        // A new file needs its mode set explicitly, because the umask removes the group's
        // permissions.
        Ok(new) => {
            new.set_permissions(Permissions::from_mode(FILE_MODE))?;
            Ok(new)
        }
        // An existing file keeps the mode that logrotate or the operator has set.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            options.create(true).open(path)
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests;
