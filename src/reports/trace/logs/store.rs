//! The trace logs on this host: a folder for each origin, with a file for each day.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use mxfleet_base::system::clock::wall_us;
use mxfleet_base::system::private;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::HostId;
use serde::{Deserialize, Serialize};

use super::super::days;
use super::file::{TraceLog, TraceLogError};
use super::{Coverage, Stream, StreamLengths};

const SUFFIX: &str = ".log";
const MANIFEST: &str = "manifest.json";

/// The persistent state of the trace logs that cannot be derived from their files.
#[derive(Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Manifest {
    /// The ID of this host, once it writes a trace log.
    pub(super) own: Option<HostId>,
    /// Days whose database has records that this host's trace log lacks.
    pub(super) unexported: BTreeSet<u64>,
    /// The number of the last address erasure that this host has carried out.
    pub(super) erased: u64,
    /// The time before which all days were deleted for lack of space.
    pub(super) evicted_us: u64,
    pub(super) coverage: BTreeMap<HostId, Coverage>,
}

/// The files of all trace logs on this host, with their manifest and stream lengths.
pub(super) struct Store {
    dir: PathBuf,
    /// The most recently used file of each host's trace log, with its day.
    pub(super) open: BTreeMap<HostId, (u64, TraceLog)>,
    pub(super) manifest: Manifest,
    pub(super) lengths: BTreeMap<HostId, StreamLengths>,
    /// The number of the stream to which this process appends its records.
    pub(super) live: u64,
    /// The start of the first day that has not expired.
    pub(super) expired_us: u64,
    /// The size limit for all trace logs, from `limits.trace_bytes_max`.
    bytes_max: u64,
    /// The export in progress: the stream that it writes, and its position in the day's database.
    pub(super) exporting: Option<(Stream, super::export::Cursor)>,
}

impl Store {
    /// Opens the trace logs in `dir`. Unreadable files are logged and skipped, since other hosts
    /// have copies.
    pub(super) fn open(dir: &Path, bytes_max: u64) -> Self {
        let manifest = match std::fs::read(dir.join(MANIFEST)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Manifest::default()),
            read => read.and_then(|json| Ok(serde_json::from_slice(&json)?)),
        };
        let manifest = manifest.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read {MANIFEST} in {}", dir.display());
            Manifest::default()
        });
        let mut store = Self {
            dir: dir.to_owned(),
            open: BTreeMap::new(),
            manifest,
            lengths: BTreeMap::new(),
            live: wall_us(),
            expired_us: 0,
            bytes_max,
            exporting: None,
        };
        for (origin, day_us) in store.files() {
            if let Err(error) = store.reload(origin, day_us) {
                tracing::error!(%error, origin, "cannot read a trace log of the trace");
                store.mark_incomplete(origin, day_us);
            }
        }
        store
    }

    /// Reads the lengths of a day's streams from the day's file.
    pub(super) fn reload(&mut self, origin: HostId, day_us: u64) -> io::Result<()> {
        let found = match self.path(origin, day_us).exists() {
            true => self.with_file(origin, day_us, TraceLog::lengths)?,
            false => Vec::new(),
        };
        let found: StreamLengths =
            found.into_iter().map(|(number, lines)| (Stream { day_us, number }, lines)).collect();
        let lengths = self.lengths.entry(origin).or_default();
        let known: StreamLengths =
            lengths.extract_if(.., |stream, _| stream.day_us == day_us).collect();
        lengths.extend(&found);
        self.lengths.retain(|_, lengths| !lengths.is_empty());
        if known.iter().any(|(stream, length)| found.get(stream) < Some(length)) {
            self.mark_incomplete(origin, day_us); // somebody else has deleted the file
        }
        Ok(())
    }

    /// Applies `change` to the manifest and saves it. If saving fails, the manifest is unchanged.
    pub(super) fn update_manifest(&mut self, change: impl FnOnce(&mut Manifest)) -> io::Result<()> {
        let mut manifest = self.manifest.clone();
        change(&mut manifest);
        std::fs::create_dir_all(&self.dir)?;
        private::write_json(&self.dir.join(MANIFEST), &manifest)?;
        self.manifest = manifest;
        Ok(())
    }

    /// Returns the start of the first day that has neither expired nor been evicted.
    pub(super) fn first_kept_us(&self) -> u64 {
        self.expired_us.max(self.manifest.evicted_us)
    }

    pub(super) fn folder(&self, origin: HostId) -> PathBuf {
        self.dir.join(origin.to_string())
    }

    /// Returns the hosts that have a folder of trace logs here.
    pub(super) fn origins(&self) -> Vec<HostId> {
        let entries = std::fs::read_dir(&self.dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }

    /// Returns the host and the day of each trace log file.
    pub(super) fn files(&self) -> Vec<(HostId, u64)> {
        let of = |origin| {
            let days = days::with_suffix(&self.folder(origin), SUFFIX).unwrap_or_default();
            days.into_iter().map(move |(day_us, _)| (origin, day_us))
        };
        self.origins().into_iter().flat_map(of).collect()
    }

    pub(super) fn path(&self, origin: HostId, day_us: u64) -> PathBuf {
        self.folder(origin).join(days::name(day_us) + SUFFIX)
    }

    /// Returns the size in bytes of the trace log file of `origin` for one day.
    pub(super) fn size(&self, origin: HostId, day_us: u64) -> u64 {
        days::size(&self.path(origin, day_us))
    }

    /// Fails if today's files alone exceed the size limit, so that deleting earlier days would not
    /// help. The check precedes each write, because a whole day may arrive within seconds.
    pub(super) fn check_size(&self) -> io::Result<()> {
        let today = Stream { day_us: days::day_start(wall_us()), number: 0 };
        let mut files = BTreeSet::new();
        for (origin, lengths) in &self.lengths {
            files.extend(lengths.range(today..).map(|(stream, _)| (*origin, stream.day_us)));
        }
        let total: u64 = files.into_iter().map(|(origin, day_us)| self.size(origin, day_us)).sum();
        match total > self.bytes_max {
            true => Err(io::Error::other("the trace logs have reached limits.trace_bytes_max")),
            false => Ok(()),
        }
    }

    /// Runs `work` on a trace log file. A damaged file is deleted, so that it is exported or
    /// received again.
    pub(super) fn with_file<T>(
        &mut self,
        origin: HostId,
        day_us: u64,
        work: impl FnOnce(&TraceLog) -> Result<T, TraceLogError>,
    ) -> io::Result<T> {
        let path = self.path(origin, day_us);
        let open = self.open.remove(&origin).filter(|(day, _)| *day == day_us && path.exists());
        let open = open.map_or_else(|| TraceLog::open(&path), |(_, trace_log)| Ok(trace_log));
        match open.and_then(|trace_log| Ok((work(&trace_log)?, trace_log))) {
            Ok((done, trace_log)) => {
                self.open.insert(origin, (day_us, trace_log));
                Ok(done)
            }
            Err(TraceLogError::Io(error)) => Err(error),
            Err(error @ TraceLogError::Damaged(_)) => {
                tracing::error!("deleted {}: {error}", path.display());
                METRICS.trace_files_damaged_total.inc();
                self.mark_incomplete(origin, day_us);
                self.remove(origin, day_us)?;
                Err(io::Error::new(io::ErrorKind::InvalidData, error))
            }
        }
    }

    /// Records that the trace log of `origin` lacks records of a day. For this host's own log, the
    /// day is exported again.
    pub(super) fn mark_incomplete(&mut self, origin: HostId, day_us: u64) {
        let mut is_new = self.manifest.coverage.remove(&origin).is_some();
        if self.manifest.own == Some(origin) {
            // A new stream is started, because other hosts may have more lines of the existing
            // streams.
            (self.live, self.exporting) = (wall_us(), None);
            is_new |= self.manifest.unexported.insert(day_us);
        }
        if is_new && let Err(error) = self.update_manifest(|_| {}) {
            tracing::warn!(%error, "cannot record that a trace log of the trace is incomplete");
        }
    }

    /// Checks the size limit, and appends lines to a stream with [`TraceLog::append`].
    pub(super) fn append(
        &mut self,
        origin: HostId,
        stream: Stream,
        first: Option<u64>,
        lines: &[u8],
    ) -> io::Result<u64> {
        self.check_size()?;
        std::fs::create_dir_all(self.folder(origin))?;
        let append = |trace_log: &TraceLog| trace_log.append(stream.number, first, lines);
        let length = self.with_file(origin, stream.day_us, append)?;
        self.lengths.entry(origin).or_default().insert(stream, length);
        Ok(length)
    }

    /// Deletes the trace log file of `origin` for one day.
    pub(super) fn remove(&mut self, origin: HostId, day_us: u64) -> io::Result<()> {
        if let Some(lengths) = self.lengths.get_mut(&origin) {
            lengths.retain(|stream, _| stream.day_us != day_us);
        }
        self.lengths.retain(|_, lengths| !lengths.is_empty());
        self.open.remove(&origin);
        days::remove(&self.path(origin, day_us))
    }
}
