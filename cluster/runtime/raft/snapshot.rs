//! Snapshots: plain files, written and read as a stream of small records.
//!
//! A file has a head (fleet and log index), the parts of the state, and a tail with their number
//! and digest. It is written under a temporary name, synced, read back and renamed, so a file with
//! a final name is complete and readable. Only then are older files and log entries deleted.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Seek as _, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mxfleet_state::hosts::Hash;
use mxfleet_state::{Parts, Purpose, State};
use mxfleet_util::codec::{HEAD_BYTES, Kind};
use mxfleet_util::{codec, panics};
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::raft::{LogId, Snapshot, SnapshotMeta};

const SUFFIX: &str = "snap";
const PARTIAL: &str = "partial";
/// The maximum size of a snapshot. Ten million blacklist entries are about 0.3 GB.
pub(crate) const FILE_BYTES_MAX: u64 = 8 << 30;

/// The file of a snapshot.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    pub(crate) path: PathBuf,
}

/// A snapshot as openraft passes it between the state machine and the network.
#[derive(Debug, Clone, Default)]
pub(crate) struct SnapshotData {
    pub(crate) meta: SnapshotMeta,
    pub(crate) path: PathBuf,
}

impl SnapshotData {
    pub(crate) fn into_snapshot(self) -> Snapshot {
        let SnapshotMeta { last_log_id, last_membership, .. } = self.meta.clone();
        Snapshot { meta: openraft::SnapshotMeta { last_log_id, last_membership }, snapshot: self }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Head {
    fleet: u128,
    meta: SnapshotMeta,
}

/// The last record of a snapshot, with the number of its parts and their digest.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Trailer {
    parts: u64,
    digest: Hash,
}

/// The folder of a node's snapshots.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotDir {
    dir: PathBuf,
    fleet: u128,
    /// The number of transfers that have begun. They may overlap.
    received: Arc<AtomicU64>,
}

impl SnapshotDir {
    /// Opens or creates the snapshot folder, and removes incomplete files of an earlier run.
    ///
    /// `purged` is the last log entry that was deleted. openraft deletes entries as soon as it has
    /// received a snapshot, before the file gets its final name. After a crash in between, only
    /// that file has the state, so it is taken over.
    pub(crate) fn open(dir: PathBuf, fleet: u128, purged: Option<LogId>) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        let this = Self { dir, fleet, received: Arc::default() };
        let newest = this.newest()?.and_then(|file| index_of(&file.path));
        let missing = purged.filter(|purged| newest.is_none_or(|newest| newest < purged.index));
        for entry in fs::read_dir(&this.dir)? {
            let path = entry?.path();
            if path.extension().is_none_or(|e| e != PARTIAL) {
                continue;
            }
            match missing {
                Some(missing) if this.adopt(&path, missing)? => {}
                _ => fs::remove_file(path)?,
            }
        }
        Ok(this)
    }

    /// Gives the file `partial` its final name if it is the snapshot that ends at `missing`.
    /// Returns whether it is.
    fn adopt(&self, partial: &Path, missing: LogId) -> io::Result<bool> {
        match read_file(partial, self.fleet) {
            Ok((meta, _)) if meta.last_log_id == Some(missing) => {
                self.finish(partial, &meta)?;
                tracing::info!(
                    index = missing.index,
                    "a received snapshot was taken over after a crash"
                );
                Ok(true)
            }
            // The file must not be deleted, because a newer version of the program can read it.
            Err(error) if codec::is_newer(&error) => Err(error),
            Err(error) if error.kind() != io::ErrorKind::InvalidData => Err(error),
            Ok(_) | Err(_) => Ok(false),
        }
    }

    /// Returns the file of the newest complete snapshot, if there is one.
    pub(crate) fn newest(&self) -> io::Result<Option<SnapshotFile>> {
        let mut newest: Option<(u64, PathBuf)> = None;
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            if let Some(index) = index_of(&path)
                && newest.as_ref().is_none_or(|(best, _)| *best < index)
            {
                newest = Some((index, path));
            }
        }
        Ok(newest.map(|(_, path)| SnapshotFile { path }))
    }

    /// Writes `state` as the snapshot that `meta` describes, and deletes older snapshots.
    pub(crate) fn write(&self, meta: &SnapshotMeta, state: &State) -> io::Result<SnapshotFile> {
        let partial = self.partial(&meta.snapshot_id);
        let written = create(&partial)
            .and_then(|file| write_to(&file, self.fleet, meta, state))
            .and_then(|()| self.finish(&partial, meta));
        if written.is_err() {
            // Deleting the incomplete file frees its space. If that fails, the next start removes
            // it.
            let _ = fs::remove_file(&partial);
        }
        written
    }

    /// Returns a new temporary file into which a snapshot is to be received.
    pub(crate) fn incoming_path(&self) -> PathBuf {
        self.partial(&format!("received-{}", self.received.fetch_add(1, Ordering::Relaxed) + 1))
    }

    /// Checks a received snapshot, gives it its final name, and returns the file with the state in
    /// it.
    pub(crate) fn install(
        &self,
        received: &Path,
        meta: &SnapshotMeta,
    ) -> io::Result<(SnapshotFile, State)> {
        let (found, state) = read_file(received, self.fleet)?;
        if found != *meta {
            return Err(damaged("it is not the announced snapshot"));
        }
        if received.parent() == Some(&self.dir) {
            return Ok((self.finish(received, meta)?, state));
        }
        let partial = self.partial(&meta.snapshot_id);
        fs::copy(received, &partial)?;
        Ok((self.finish(&partial, meta)?, state))
    }

    /// Reads a snapshot, which must belong to this fleet.
    pub(crate) fn read(&self, file: &SnapshotFile) -> io::Result<(SnapshotMeta, State)> {
        read_file(&file.path, self.fleet)
    }

    fn partial(&self, id: &str) -> PathBuf {
        let id: String = id.chars().filter(|c| c.is_ascii_alphanumeric() || *c == '-').collect();
        self.dir.join(format!("{id}.{PARTIAL}"))
    }

    fn finish(&self, partial: &Path, meta: &SnapshotMeta) -> io::Result<SnapshotFile> {
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let path = self.dir.join(format!("{index:020}.{SUFFIX}"));
        File::open(partial)?.sync_all()?;
        fs::rename(partial, &path)?;
        File::open(&self.dir)?.sync_all()?;
        self.remove_older(index);
        Ok(SnapshotFile { path })
    }

    /// Deletes the snapshots whose log index is below `than`. A failure only costs space.
    fn remove_older(&self, than: u64) {
        let Ok(entries) = fs::read_dir(&self.dir) else { return };
        for path in entries.flatten().map(|entry| entry.path()) {
            if index_of(&path).is_some_and(|index| index < than)
                && let Err(error) = fs::remove_file(&path)
            {
                tracing::warn!(path = %path.display(), %error, "an old snapshot was not deleted");
            }
        }
    }
}

fn index_of(path: &Path) -> Option<u64> {
    if path.extension()? != SUFFIX {
        return None;
    }
    path.file_stem()?.to_str()?.parse().ok()
}

fn create(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(true).open(path)
}

/// Writes a snapshot at the current position of `file`, syncs it, and reads it back.
pub(crate) fn write_to(
    mut file: &File,
    fleet: u128,
    meta: &SnapshotMeta,
    state: &State,
) -> io::Result<()> {
    let work = || {
        let start = file.stream_position()?;
        write_records(file, fleet, meta, state)?;
        if file.stream_position()? - start > FILE_BYTES_MAX {
            return Err(io::Error::other("it is too large to be sent to another host"));
        }
        file.seek(SeekFrom::Start(start))?;
        let read = scan(BufReader::new(file), Some(fleet), State::check_parts);
        read.map(drop).map_err(|error| io::Error::other(format!("it cannot be read back: {error}")))
    };
    panics::contain(work).map_err(io::Error::other)?
}

fn write_records(file: &File, fleet: u128, meta: &SnapshotMeta, state: &State) -> io::Result<()> {
    let mut out = BufWriter::with_capacity(256 << 10, file);
    out.write_all(&codec::encode(Kind::SnapshotHead, &Head { fleet, meta: meta.clone() })?)?;
    let mut digest = Context::new(&SHA256);
    let mut parts = 0;
    state.save(Purpose::Snapshot, &mut |part| {
        digest.update(&part);
        parts += 1;
        out.write_all(&part)
    })?;
    let tail = Trailer { parts, digest: finish(digest) };
    out.write_all(&codec::encode(Kind::SnapshotTail, &tail)?)?;
    out.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()
}

fn read_file(path: &Path, fleet: u128) -> io::Result<(SnapshotMeta, State)> {
    read_from(BufReader::with_capacity(256 << 10, File::open(path)?), Some(fleet))
}

/// Checks that a received snapshot is complete and matches its digest.
pub(crate) fn check(path: &Path) -> io::Result<()> {
    let input = BufReader::with_capacity(256 << 10, File::open(path)?);
    scan(input, None, |mut parts| (&mut parts).try_for_each(|part| part.map(drop))).map(drop)
}

/// Reads and verifies a whole snapshot, which must belong to `fleet` if that is given.
pub(crate) fn read_from(
    input: impl Read,
    fleet: Option<u128>,
) -> io::Result<(SnapshotMeta, State)> {
    scan(input, fleet, State::load)
}

/// Reads all records of a snapshot and checks its digest. `load` must take all parts of the state.
pub(crate) fn scan<T>(
    mut input: impl Read,
    fleet: Option<u128>,
    load: impl FnOnce(Parts<'_>) -> io::Result<T>,
) -> io::Result<(SnapshotMeta, T)> {
    let head: Head = codec::decode(Kind::SnapshotHead, &read_bytes(&mut input)?)?;
    if fleet.is_some_and(|fleet| fleet != head.fleet) {
        return Err(damaged("it belongs to another fleet"));
    }
    let (mut digest, mut parts, mut tail) = (Context::new(&SHA256), 0, None);
    let mut next_part = || {
        let bytes = read_bytes(&mut input)?;
        if codec::has_kind(Kind::SnapshotTail, &bytes) {
            tail = Some(codec::decode(Kind::SnapshotTail, &bytes)?);
            return Ok(None);
        }
        digest.update(&bytes);
        parts += 1;
        Ok(Some(bytes))
    };
    let loaded = load(&mut std::iter::from_fn(|| next_part().transpose()))?;
    if tail != Some(Trailer { parts, digest: finish(digest) }) || input.read(&mut [0])? != 0 {
        return Err(damaged("its parts do not match its digest"));
    }
    Ok((head.meta, loaded))
}

/// Returns the SHA-256 digest of a state. Equal states have equal digests.
pub(crate) fn digest(state: &State) -> io::Result<Hash> {
    let mut digest = Context::new(&SHA256);
    state.save(Purpose::Digest, &mut |part| {
        digest.update(&part);
        Ok(())
    })?;
    Ok(finish(digest))
}

fn finish(digest: Context) -> Hash {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest.finish().as_ref());
    hash
}

fn read_bytes(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut head = [0; HEAD_BYTES];
    input.read_exact(&mut head).map_err(eof_as_damage)?;
    let (_, length) = codec::read_head(&head)?;
    let mut bytes = head.to_vec();
    bytes.resize(HEAD_BYTES + length, 0);
    input.read_exact(&mut bytes[HEAD_BYTES..]).map_err(eof_as_damage)?;
    Ok(bytes)
}

fn eof_as_damage(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => damaged("it is cut short"),
        _ => error,
    }
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_owned())
}

#[cfg(test)]
mod tests {
    use mxfleet_state::{Command, Request};
    use mxfleet_util::UnixTime;

    use super::*;
    use crate::raft::log_id;

    fn sample() -> State {
        let mut state = State::default();
        for n in 0..100 {
            let _ =
                state.apply(n, &Request::new(n.into(), "ops", UnixTime::from_ms(n), Command::Tick));
        }
        state
    }

    #[test]
    fn a_snapshot_reads_back_and_a_newer_one_replaces_it() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = SnapshotDir::open(dir.path().join("s"), 7, None).unwrap();
        assert!(snapshots.newest().unwrap().is_none());
        let state = sample();
        let mut meta = SnapshotMeta { snapshot_id: "a".to_owned(), ..Default::default() };
        snapshots.write(&meta, &state).unwrap();
        meta.last_log_id = Some(log_id(1, 1, 99));
        snapshots.write(&meta, &state).unwrap();
        let newest = snapshots.newest().unwrap().unwrap();
        let (found, read) = snapshots.read(&newest).unwrap();
        assert_eq!(found, meta);
        assert_eq!(digest(&read).unwrap(), digest(&state).unwrap());
        assert_eq!(fs::read_dir(dir.path().join("s")).unwrap().count(), 1);
        let other = SnapshotDir::open(dir.path().join("s"), 8, None).unwrap();
        assert!(other.read(&newest).is_err(), "of another fleet");
    }

    #[test]
    fn a_snapshot_received_before_a_crash_is_used_if_the_log_needs_it() {
        let dir = tempfile::tempdir().unwrap();
        let arrived = dir.path().join("received-1.partial");
        let last = log_id(1, 1, 99);
        let meta = SnapshotMeta { last_log_id: Some(last), ..Default::default() };
        let write = || write_to(&create(&arrived).unwrap(), 7, &meta, &sample()).unwrap();
        let open = |purged| SnapshotDir::open(dir.path().to_owned(), 7, purged).unwrap();
        let cases = [None, Some(log_id(1, 1, 98)), Some(last)];
        for purged in cases {
            write();
            let found = open(purged).newest().unwrap();
            assert_eq!(found.is_some(), purged == Some(last), "{purged:?}");
            assert!(!arrived.exists());
        }
        assert_eq!(
            open(Some(last)).newest().unwrap().map(|s| open(None).read(&s).unwrap().0),
            Some(meta.clone())
        );
        fs::remove_file(dir.path().join(format!("{:020}.snap", 99))).unwrap();
        write();
        let whole = fs::read(&arrived).unwrap();
        fs::write(&arrived, &whole[..whole.len() - 1]).unwrap();
        assert!(open(Some(last)).newest().unwrap().is_none(), "it is cut short");
    }

    #[test]
    fn a_snapshot_that_cannot_be_read_back_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        let only_writable = File::create(dir.path().join("x")).unwrap();
        let error = write_to(&only_writable, 7, &SnapshotMeta::default(), &sample()).unwrap_err();
        assert!(error.to_string().starts_with("it cannot be read back"), "{error}");
    }

    #[test]
    fn any_damage_to_a_snapshot_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        write_to(&create(&path).unwrap(), 7, &SnapshotMeta::default(), &sample()).unwrap();
        let good = fs::read(&path).unwrap();
        for at in 0..good.len() {
            fs::write(&path, &good[..at]).unwrap();
            assert!(read_file(&path, 7).is_err() && check(&path).is_err(), "cut at {at}");
            let mut bad = good.clone();
            bad[at] ^= 0x20;
            fs::write(&path, &bad).unwrap();
            assert!(read_file(&path, 7).is_err(), "byte {at}");
        }
        let longer = [good.as_slice(), b"x"].concat();
        fs::write(&path, longer).unwrap();
        assert!(read_file(&path, 7).is_err(), "trailing bytes");
    }
}
