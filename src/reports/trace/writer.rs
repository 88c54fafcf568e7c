//! The thread that writes the trace.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use mxfleet_base::system::clock::wall_us;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::Person;
use mxfleet_util::workers::blocking_idle;

use super::batch::{Batch, DayRecords, Notified};
use super::day::{CACHE_BYTES, DayDatabase, is_corruption};
use super::dropped::DroppedPeriods;
use super::logs::TraceLogs;
use super::prune::prune;
use super::rejections::Rejections;
use super::{ErasedRecords, Request, TraceLimits, days, history, lines};

/// How long events are collected before they are written together. Waking the thread for each event
/// would cost more than writing the event.
const COMMIT_EVERY: Duration = Duration::from_millis(500);
/// How long rejections are aggregated in memory before they are written.
const REJECTIONS_FLUSH_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of open databases: today's, and those of older messages that are retried.
const OPEN_DATABASES_MAX: usize = 6;

/// A string that sorts after every date, and so selects all days as an upper bound.
const AFTER_ALL_DATES: &str = "~";

/// The callers that wait until the current batch is written.
#[derive(Default)]
struct FlushWaiters {
    /// The reply channels, which receive the time up to which rejections are written.
    answers: Vec<mpsc::Sender<u64>>,
    /// Whether a caller needs all pending rejections to be written too.
    with_rejections: bool,
}

/// The state of the thread that writes the trace.
pub(super) struct Writer {
    dir: PathBuf,
    limits: TraceLimits,
    rejections: Arc<Rejections>,
    dropped: Arc<DroppedPeriods>,
    rejections_written: Instant,
    /// The time up to which all rejections are written, in microseconds since 1970, UTC.
    rejections_us: u64,
    logs: Arc<TraceLogs>,
    open: BTreeMap<u64, DayDatabase>,
    /// The days whose records are being dropped, which is logged once for each.
    dropping: BTreeSet<u64>,
}

impl Writer {
    pub(super) fn new(
        dir: &Path,
        limits: TraceLimits,
        rejections: Arc<Rejections>,
        dropped: Arc<DroppedPeriods>,
        logs: Arc<TraceLogs>,
    ) -> Self {
        Self {
            dir: dir.to_owned(),
            limits,
            rejections,
            dropped,
            rejections_written: Instant::now(),
            rejections_us: 0,
            logs,
            open: BTreeMap::new(),
            dropping: BTreeSet::new(),
        }
    }

    /// Writes events in batches until all senders of the channel are dropped.
    pub(super) fn run(&mut self, requests: &Receiver<Request>) {
        loop {
            let (mut batch, mut waiting) = (Batch::default(), FlushWaiters::default());
            match blocking_idle(|| requests.recv_timeout(REJECTIONS_FLUSH_INTERVAL)) {
                Ok(request) => self.process(request, &mut batch, &mut waiting),
                Err(RecvTimeoutError::Timeout) if self.rejections.is_empty() => continue,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            // A `Sync` request to an idle writer is answered at once, but does not cut a running
            // batch short.
            let is_idle = !waiting.answers.is_empty();
            let deadline = Instant::now() + if is_idle { Duration::ZERO } else { COMMIT_EVERY };
            loop {
                for request in requests.try_iter().take(self.limits.events_max) {
                    self.process(request, &mut batch, &mut waiting);
                }
                let left = deadline.saturating_duration_since(Instant::now());
                if waiting.with_rejections || left.is_zero() {
                    break;
                }
                std::thread::park_timeout(left);
            }
            self.commit(batch, waiting.with_rejections);
            self.dropped.save();
            for done in waiting.answers {
                let _ = done.send(self.rejections_us); // the receiver may be gone
            }
        }
        self.commit(Batch::default(), true);
    }

    fn process(&mut self, request: Request, batch: &mut Batch, waiting: &mut FlushWaiters) {
        match request {
            Request::Accepted(accepted) => batch.accepted(*accepted),
            Request::Rejected(rejected) => batch.rejected(*rejected),
            Request::Attempted(attempted) => batch.attempted(*attempted),
            Request::Notified(notified) => batch.notified.push(*notified),
            Request::Returned(notified) => {
                let id = batch
                    .key_of(notified.id)
                    .or_else(|| history::locate(&self.dir, notified.id).ok()?);
                batch.notified.push(Notified { id: id.unwrap_or(notified.id), ..*notified });
            }
            Request::Witnessed(changes) => changes.into_iter().for_each(|one| batch.witnessed(one)),
            Request::Sync(done) => waiting.answers.push(done),
            Request::Flush(done) => {
                waiting.answers.push(done);
                waiting.with_rejections = true;
            }
            Request::Erase(person, number, done) => {
                self.commit(std::mem::take(batch), true);
                let logs = Arc::clone(&self.logs);
                let erased = logs.erase(&person, number, || self.erase(&person));
                let _ = done.send(erased); // the receiver may be gone
            }
            Request::Recover(piece, packed, done) => {
                let appended = Arc::clone(&self.logs).append_with_hook(piece, &packed, |text| {
                    let records = lines::decode(text).map_err(|_| io::ErrorKind::InvalidData)?;
                    let day = self.open_day(piece.stream.day_us);
                    day.and_then(|day| day.merge(&records)).map_err(io::Error::other)
                });
                let _ = done.send(appended); // the receiver may be gone
            }
            Request::Expire(first_day) => {
                if let Err(error) = self.expire(&first_day) {
                    tracing::warn!(%error, "cannot delete old days of the trace");
                }
            }
        }
    }

    fn commit(&mut self, batch: Batch, with_rejections: bool) {
        let mut days: BTreeMap<u64, DayRecords> = BTreeMap::new();
        for (id, change) in batch.changes {
            days.entry(days::day_start(id.micros())).or_default().changes.push(change);
        }
        for notified in batch.notified {
            days.entry(days::day_start(notified.id.micros())).or_default().notified.push(notified);
        }
        let now_us = wall_us();
        if self.rejections.is_empty() {
            self.rejections_us = now_us;
        }
        if with_rejections || self.rejections_written.elapsed() >= REJECTIONS_FLUSH_INTERVAL {
            (self.rejections_written, self.rejections_us) = (Instant::now(), now_us);
            for row in self.rejections.take() {
                days.entry(days::day_start(row.first_us)).or_default().rejections.push(row);
            }
        }
        for (start_us, mut records) in days {
            records.changes.sort_unstable_by_key(|change| change.id);
            let result = self.write(start_us, &records);
            let records = records.changes.len() + records.notified.len() + records.rejections.len();
            match result {
                Ok(()) if self.dropping.remove(&start_us) => {
                    tracing::info!(day = days::name(start_us), "the trace is written again");
                }
                Ok(()) => {}
                Err(error) => {
                    self.dropped.add(records as u64, now_us);
                    if self.dropping.insert(start_us) {
                        let day = days::name(start_us);
                        tracing::error!(day, %error, "cannot write the trace; records are dropped");
                    }
                }
            }
        }
    }

    fn write(&mut self, start_us: u64, records: &DayRecords) -> io::Result<()> {
        if !self.open.contains_key(&start_us) {
            self.make_room()?;
        }
        days::check_space(&self.dir, self.limits.reserve_bytes)?;
        // Only this day's size is checked, because older days were evicted when its database was
        // opened.
        if days::size(&days::path(&self.dir, start_us)) >= self.limits.bytes_max {
            return Err(io::Error::other("this day has reached limits.trace_bytes_max"));
        }
        // The trace log is written before the database, so that it lacks nothing after a crash.
        self.logs.record(start_us, records);
        let written = self.open_day(start_us).and_then(|day| day.write(records));
        let Err(error) = written else { return Ok(()) };
        self.open.remove(&start_us);
        if !is_corruption(&error) {
            return Err(io::Error::other(error));
        }
        let aside = days::set_aside(&days::path(&self.dir, start_us))?;
        let aside = aside.display();
        tracing::error!(%error, "a day of the trace is damaged and was renamed to {aside}");
        METRICS.trace_files_damaged_total.inc();
        self.open_day(start_us).and_then(|day| day.write(records)).map_err(io::Error::other)
    }

    fn open_day(&mut self, start_us: u64) -> rusqlite::Result<&mut DayDatabase> {
        // The newest day gets most of the cache, so the previously newest day is closed to free its
        // share.
        let is_newest = self.open.last_key_value().is_none_or(|(last, _)| *last < start_us);
        let others = CACHE_BYTES / 4;
        let cache_bytes =
            if is_newest { CACHE_BYTES - others } else { others / (OPEN_DATABASES_MAX - 1) };
        if is_newest {
            self.open.pop_last();
        }
        while self.open.len() >= OPEN_DATABASES_MAX && !self.open.contains_key(&start_us) {
            self.open.pop_first();
        }
        match self.open.entry(start_us) {
            std::collections::btree_map::Entry::Occupied(open) => Ok(open.into_mut()),
            std::collections::btree_map::Entry::Vacant(new) => {
                let path = days::path(&self.dir, start_us);
                days::create(&path)
                    .map_err(|error| rusqlite::Error::ToSqlConversionFailure(error.into()))?;
                let day = DayDatabase::open(&path, start_us, self.limits.bytes_max)?;
                Ok(new.insert(day.with_cache(cache_bytes)?))
            }
        }
    }

    /// Deletes the oldest days until the trace is within its size limit, but never today.
    fn make_room(&mut self) -> io::Result<()> {
        let found = days::all(&self.dir)?;
        let mut total: u64 = found.iter().map(|(_, path)| days::size(path)).sum();
        for (start_us, path) in found {
            if total <= self.limits.bytes_max || start_us == days::day_start(wall_us()) {
                break;
            }
            total -= days::size(&path);
            self.remove(start_us, &path)?;
            METRICS.trace_files_evicted_total.inc();
            tracing::warn!(
                path = %path.display(),
                "the trace is full, so its oldest day was deleted early (limits.trace_bytes_max)"
            );
        }
        Ok(())
    }

    fn expire(&mut self, first_day: &str) -> io::Result<()> {
        // Past days are closed to free their caches and write-ahead logs. A retried message reopens
        // its day.
        self.open.retain(|start_us, _| *start_us == days::day_start(wall_us()));
        days::remove_damaged(&self.dir, first_day)?;
        let Some(first_us) = days::parse_date(first_day) else { return Ok(()) };
        self.dropped.expire(first_us);
        // Pruning runs once a day, because its result changes only when `first_day` does.
        if first_us != self.logs.expired_us() {
            for (start_us, path) in days::all(&self.dir)?.iter().filter(|day| day.0 < first_us) {
                self.open.remove(start_us);
                let has_rest = prune(path, *start_us, first_us, self.limits.bytes_max)
                    .inspect_err(|error| tracing::warn!(%error, "cannot keep late results in {}", path.display()));
                if !has_rest.unwrap_or(false) {
                    self.remove(*start_us, path)?;
                }
            }
        }
        self.logs.expire(first_us)
    }

    fn remove(&mut self, start_us: u64, path: &Path) -> io::Result<()> {
        self.open.remove(&start_us);
        self.dropping.remove(&start_us);
        days::remove(path)
    }

    fn erase(&mut self, person: &Person) -> io::Result<ErasedRecords> {
        // An address can be erased from a damaged database only by deleting the whole file.
        let damaged_days = days::remove_damaged(&self.dir, AFTER_ALL_DATES)?;
        let mut erased = ErasedRecords { records: 0, damaged_days };
        for (start_us, path) in days::all(&self.dir)? {
            match self.open_day(start_us).and_then(|day| day.erase(person)) {
                Ok(count) => erased.records += count,
                Err(error) if is_corruption(&error) => {
                    tracing::error!(%error, "deleted {}: no address can be erased", path.display());
                    self.remove(start_us, &path)?;
                    erased.damaged_days += 1;
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        Ok(erased)
    }
}
