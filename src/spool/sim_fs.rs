//! A file system in memory with all the faults of real ones, for tests of the spool.
//!
//! A [`SimFs::crash`] loses unsynced writes and names, in any combination and cut at any byte. Any
//! call can fail. After a failed sync the next one succeeds, as on Linux, although the data of the
//! failed one may be lost.

mod file;
mod random;

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use self::file::SimFile;
use super::fs::{SpoolFile, SpoolFs};

pub use random::Random;

/// A fault that a test injects into one file system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The call fails with this error number and has no effect. A failed sync loses its data.
    Errno(i32),
    /// A write stores half of its bytes, then fails with this error number. Other calls just fail.
    Short(i32),
    /// The machine stops: this call and all later ones fail.
    Stop,
}

/// The size of every simulated disk. A smaller capacity stands for the files of other programs.
const DISK_BYTES: u64 = 1 << 40;

pub const EIO: i32 = 5;
pub const ENOSPC: i32 = 28;

/// A simulated file system in memory. Clones are handles to the same one.
#[derive(Clone, Default)]
pub struct SimFs(Arc<Mutex<Disk>>);

#[derive(Default)]
struct Disk {
    files: BTreeMap<u64, File>,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    /// Changes of names since the last sync of their directory, in order.
    renames: Vec<(PathBuf, Option<u64>)>,
    next_file: u64,
    calls: u64,
    written_bytes: u64,
    syncs: u64,
    vain_syncs: u64,
    faults: BTreeMap<u64, Fault>,
    sync_error: Option<i32>,
    write_error: Option<i32>,
    unreadable: Vec<(PathBuf, Range<u64>)>,
    capacity: Option<u64>,
    stopped: bool,
    locked: bool,
}

#[derive(Default, Clone)]
struct File {
    now: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<Change>,
    /// The number of leading changes in `unsynced` that a failed sync has made impossible to sync.
    hopeless: usize,
    removed: bool,
    sync_failed: bool,
}

#[derive(Clone)]
enum Change {
    Write(usize, Vec<u8>),
    Length(usize),
}

impl Change {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::Write(offset, bytes) => {
                let end = offset + bytes.len();
                set_length(content, content.len().max(end));
                content[*offset..end].copy_from_slice(bytes);
            }
            Self::Length(size) => set_length(content, *size),
        }
    }
}

/// Resizes `content` with zeros. `Vec::resize` would make a call per byte in a debug build.
fn set_length(content: &mut Vec<u8>, size: usize) {
    content.truncate(size);
    content.extend_from_slice(&vec![0; size - content.len()]);
}

impl SimFs {
    /// Creates an empty file system without faults or a size limit.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power loss: stops this file system, and returns one with what remains on the
    /// disk. `seed` decides which unsynced changes survive.
    pub fn crash(&self, seed: u64) -> Self {
        self.0.lock().stopped = true;
        let mut random = Random(seed);
        self.after_power_loss(|bound| random.below(bound))
    }

    /// Returns a new file system with only the synced content of this one.
    pub fn synced(&self) -> Self {
        self.after_power_loss(|_| 0)
    }

    /// Returns what a power loss leaves. `below(n)` picks a number below `n`; always picking 0
    /// drops all unsynced changes.
    fn after_power_loss(&self, mut below: impl FnMut(usize) -> usize) -> Self {
        let disk = self.0.lock();
        let mut after = Disk { next_file: disk.next_file, ..Disk::default() };
        after.durable_names.clone_from(&disk.durable_names);
        // A prefix of the name changes survives, as in a journaling file system.
        let kept = below(disk.renames.len() + 1);
        for (path, file) in &disk.renames[..kept] {
            rename(&mut after.durable_names, path, *file);
        }
        after.names.clone_from(&after.durable_names);
        for file in after.names.values() {
            let Some(before) = disk.files.get(file) else { continue };
            let mut content = before.durable.clone();
            let mood = below(3);
            for change in &before.unsynced {
                match (mood, change) {
                    (0, _) => {}
                    (1, change) => change.apply(&mut content),
                    (_, Change::Write(offset, bytes)) if below(2) == 0 => {
                        let torn = bytes[..below(bytes.len() + 1)].to_vec();
                        Change::Write(*offset, torn).apply(&mut content);
                    }
                    (_, change) if below(2) == 0 => change.apply(&mut content),
                    _ => {}
                }
            }
            let durable = content.clone();
            after.files.insert(*file, File { now: content, durable, ..File::default() });
        }
        Self(Arc::new(Mutex::new(after)))
    }

    /// Simulates a killed process: stops this handle, and returns one that keeps all unsynced data.
    pub fn kill(&self) -> Self {
        self.0.lock().stopped = true;
        self.copy()
    }

    /// Returns an independent file system with the same content, synced or not.
    pub fn copy(&self) -> Self {
        let disk = self.0.lock();
        Self(Arc::new(Mutex::new(Disk {
            files: disk.files.clone(),
            names: disk.names.clone(),
            durable_names: disk.durable_names.clone(),
            renames: disk.renames.clone(),
            next_file: disk.next_file,
            ..Disk::default()
        })))
    }

    /// Injects `fault` into the `nth` call from now, where 1 is the next call.
    pub fn fail_nth(&self, nth: u64, fault: Fault) {
        let mut disk = self.0.lock();
        let call = disk.calls + nth;
        disk.faults.insert(call, fault);
    }

    /// Cancels the faults from `fail_nth` that have not occurred yet.
    pub fn clear_faults(&self) {
        self.0.lock().faults.clear();
    }

    /// Makes every file sync fail with `errno`, or work again if it is `None`.
    pub fn fail_syncs(&self, errno: Option<i32>) {
        self.0.lock().sync_error = errno;
    }

    /// Makes every write fail with `errno`, or work again if it is `None`.
    pub fn fail_writes(&self, errno: Option<i32>) {
        self.0.lock().write_error = errno;
    }

    /// Makes reads fail with `EIO` if they touch these bytes of a file, or of all files in a folder.
    pub fn fail_reads(&self, unreadable: Vec<(PathBuf, Range<u64>)>) {
        self.0.lock().unreadable = unreadable;
    }

    /// Sets the size of the disk in bytes; `None` removes the limit.
    pub fn set_capacity(&self, size: Option<u64>) {
        self.0.lock().capacity = size;
    }

    /// Returns the number of bytes that were passed to writes so far.
    pub fn written_bytes(&self) -> u64 {
        self.0.lock().written_bytes
    }

    /// Returns the number of file system calls so far.
    pub fn calls(&self) -> u64 {
        self.0.lock().calls
    }

    /// Returns whether the simulated machine has stopped.
    pub fn is_stopped(&self) -> bool {
        self.0.lock().stopped
    }

    /// Returns the number of file syncs so far.
    pub fn syncs(&self) -> u64 {
        self.0.lock().syncs
    }

    /// Returns the number of syncs of files whose sync had failed before. Such syncs prove nothing.
    pub fn syncs_after_failure(&self) -> u64 {
        self.0.lock().vain_syncs
    }

    /// Returns the paths of all files.
    pub fn names(&self) -> Vec<PathBuf> {
        self.0.lock().names.keys().cloned().collect()
    }

    /// Returns the current content of a file, synced or not, or `None` if it does not exist.
    pub fn content(&self, path: &Path) -> Option<Vec<u8>> {
        let disk = self.0.lock();
        Some(disk.files.get(disk.names.get(path)?)?.now.clone())
    }

    /// Returns whether some file would contain `bytes` after any crash.
    pub fn is_durable(&self, bytes: &[u8]) -> bool {
        let disk = self.0.lock();
        let mut files = disk.durable_names.values().filter_map(|number| disk.files.get(number));
        files.any(|file| memchr::memmem::find(&file.durable, bytes).is_some())
    }

    /// Corrupts a file durably with `change`, bypassing the call count and injected faults.
    pub fn damage(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let mut disk = self.0.lock();
        let number = disk.names.get(path).copied();
        if let Some(file) = number.and_then(|number| disk.files.get_mut(&number)) {
            change(&mut file.now);
            file.durable = file.now.clone();
            file.unsynced.clear();
            file.hopeless = 0;
        }
    }

    /// Counts a call and locks the disk. Returns `Err` with the fault if the call must fail.
    fn call(&self) -> Result<MutexGuard<'_, Disk>, (MutexGuard<'_, Disk>, Fault)> {
        let mut disk = self.0.lock();
        disk.calls += 1;
        let call = disk.calls;
        match disk.faults.remove(&call) {
            _ if disk.stopped => Err((disk, Fault::Stop)),
            None => Ok(disk),
            Some(fault) => {
                disk.stopped = fault == Fault::Stop;
                Err((disk, fault))
            }
        }
    }

    fn plain_call(&self) -> io::Result<MutexGuard<'_, Disk>> {
        self.call().map_err(|(_, fault)| error(fault))
    }

    fn change_name(&self, path: &Path, file: Option<u64>, disk: &mut Disk) {
        rename(&mut disk.names, path, file);
        disk.renames.push((path.to_owned(), file));
    }
}

fn error(fault: Fault) -> io::Error {
    match fault {
        Fault::Errno(errno) | Fault::Short(errno) => io::Error::from_raw_os_error(errno),
        Fault::Stop => io::Error::other("the machine has stopped"),
    }
}

fn rename(names: &mut BTreeMap<PathBuf, u64>, path: &Path, file: Option<u64>) {
    match file {
        Some(file) => names.insert(path.to_owned(), file),
        None => names.remove(path),
    };
}

fn missing() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl Disk {
    fn used(&self) -> u64 {
        self.files.values().filter(|file| !file.removed).map(|file| file.now.len() as u64).sum()
    }

    fn change(&mut self, number: u64, change: Change) -> io::Result<()> {
        if let Some(errno) = self.write_error {
            return Err(io::Error::from_raw_os_error(errno));
        }
        let capacity = self.capacity.unwrap_or(u64::MAX);
        let used = self.used();
        let file = self.files.get_mut(&number).ok_or_else(missing)?;
        let before = file.now.len();
        let after = match &change {
            Change::Write(offset, bytes) => before.max(offset + bytes.len()),
            Change::Length(size) => *size,
        };
        if after > before && used + (after - before) as u64 > capacity {
            return Err(io::Error::from_raw_os_error(ENOSPC));
        }
        change.apply(&mut file.now);
        file.unsynced.push(change);
        Ok(())
    }
}

impl SpoolFs for SimFs {
    fn create_dir(&self, _: &Path) -> io::Result<()> {
        self.plain_call().map(drop)
    }

    fn lock(&self, _: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        let mut disk = self.plain_call()?;
        if std::mem::replace(&mut disk.locked, true) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(Lock(self.clone())))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn SpoolFile>> {
        let mut disk = self.plain_call()?;
        if disk.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        disk.next_file += 1;
        let number = disk.next_file;
        disk.files.insert(number, File::default());
        self.change_name(path, Some(number), &mut disk);
        Ok(Arc::new(SimFile { fs: self.clone(), number }))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn SpoolFile>> {
        let disk = self.plain_call()?;
        let number = *disk.names.get(path).ok_or_else(missing)?;
        Ok(Arc::new(SimFile { fs: self.clone(), number }))
    }

    fn open_write(&self, path: &Path) -> io::Result<Arc<dyn SpoolFile>> {
        self.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.plain_call()?;
        let number = *disk.names.get(from).ok_or_else(missing)?;
        self.change_name(to, Some(number), &mut disk);
        self.change_name(from, None, &mut disk);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.plain_call()?;
        let number = *disk.names.get(path).ok_or_else(missing)?;
        self.change_name(path, None, &mut disk);
        // The file's space is free at once, though an open handle can still read the file.
        if let Some(file) = disk.files.get_mut(&number) {
            file.removed = true;
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let disk = self.plain_call()?;
        let inside = disk.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(inside.filter_map(|path| path.file_name()?.to_str().map(str::to_owned)).collect())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.plain_call()?;
        let (durable, later): (Vec<_>, Vec<_>) = std::mem::take(&mut disk.renames)
            .into_iter()
            .partition(|(path, _)| path.parent() == Some(dir));
        disk.renames = later;
        for (path, file) in durable {
            rename(&mut disk.durable_names, &path, file);
        }
        Ok(())
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        let disk = self.plain_call()?;
        Ok(disk.capacity.unwrap_or(DISK_BYTES).saturating_sub(disk.used()))
    }

    fn total_bytes(&self, _: &Path) -> io::Result<u64> {
        self.plain_call().map(|_| DISK_BYTES)
    }

    fn inodes(&self, _: &Path) -> io::Result<(u64, u64)> {
        Ok((0, 0))
    }
}

struct Lock(SimFs);

impl Drop for Lock {
    fn drop(&mut self) {
        self.0.0.lock().locked = false;
    }
}
