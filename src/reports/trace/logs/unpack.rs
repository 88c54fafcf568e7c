//! Turns the trace log of another host into databases, which are searched like this host's own.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use mxfleet_state::HostId;

use super::super::day::{self, DayDatabase};
use super::super::{days, lines};
use super::{StreamLengths, TraceLogs};

/// How long after a search the databases of the searched host are built and kept, even beyond the
/// size limit.
const KEEP_AFTER_SEARCH: Duration = Duration::from_mins(10);

/// Tracks which trace logs have been unpacked into searchable databases.
#[derive(Default)]
pub(super) struct UnpackState {
    /// The stream lengths at the last complete unpacking, by host and day.
    pub(super) done: BTreeMap<(HostId, u64), StreamLengths>,
    /// When the records of each host were last searched.
    searched: BTreeMap<HostId, Instant>,
    /// The first day whose databases fit on disk. Earlier days are unpacked only for a search.
    pub(super) cached_us: u64,
}

impl UnpackState {
    /// Returns whether the records of `origin` were searched recently, and so are likely to be
    /// again.
    pub(super) fn is_in_use(&self, origin: HostId) -> bool {
        self.searched.get(&origin).is_some_and(|at| at.elapsed() < KEEP_AFTER_SEARCH)
    }
}

impl TraceLogs {
    /// Returns the folder with the trace logs and unpacked databases of the host `origin`.
    pub(in super::super) fn folder(&self, origin: HostId) -> PathBuf {
        self.store.lock().folder(origin)
    }

    /// Unpacks the days in `period_us` for a search. If `deadline` passes, returns the unfinished
    /// day.
    pub(in super::super) fn unpack(
        &self,
        origin: HostId,
        period_us: &RangeInclusive<u64>,
        deadline: Instant,
    ) -> io::Result<Option<u64>> {
        let mut unpacked = self.unpacked.lock();
        unpacked.searched.insert(origin, Instant::now());
        self.unpack_days(&mut unpacked, origin, period_us, deadline)
    }

    /// Unpacks days for later searches until `deadline`: all days if `origin` was searched
    /// recently, or as many as fit if it has left the fleet. Returns whether work remains.
    ///
    /// # Errors
    ///
    /// Fails if the disk reserve or size limit is reached, a trace log cannot be read, or a
    /// database cannot be written. A damaged database is deleted, so the next call rebuilds it.
    pub fn unpack_ahead(
        &self,
        origin: HostId,
        has_left: bool,
        deadline: Instant,
    ) -> io::Result<bool> {
        let mut unpacked = self.unpacked.lock();
        let since_us = match unpacked.is_in_use(origin) {
            true => 0,
            false if has_left => unpacked.cached_us,
            false => return Ok(false),
        };
        self.unpack_days(&mut unpacked, origin, &(since_us..=u64::MAX), deadline)
            .map(|day| day.is_some())
    }

    /// Returns the first day that stays unpacked for hosts that have left, or `None` if all days
    /// do.
    pub(in super::super) fn cached_us(&self) -> Option<u64> {
        Some(self.unpacked.lock().cached_us).filter(|cached_us| *cached_us > self.expired_us())
    }

    /// Unpacks the days in `period_us`, newest first. If `deadline` passes, returns the unfinished
    /// day.
    fn unpack_days(
        &self,
        unpacked: &mut UnpackState,
        origin: HostId,
        period_us: &RangeInclusive<u64>,
        deadline: Instant,
    ) -> io::Result<Option<u64>> {
        let mut days: BTreeMap<u64, StreamLengths> = BTreeMap::new();
        for (stream, length) in self.store.lock().lengths.get(&origin).into_iter().flatten() {
            days.entry(stream.day_us).or_default().insert(*stream, *length);
        }
        let period_us = days::day_start(*period_us.start())..=*period_us.end();
        for (day_us, lengths) in days.into_iter().rev().filter(|day| period_us.contains(&day.0)) {
            if unpacked.done.get(&(origin, day_us)) == Some(&lengths) {
                continue;
            }
            if !self.unpack_day(origin, day_us, &lengths, deadline)? {
                return Ok(Some(day_us));
            }
            unpacked.done.insert((origin, day_us), lengths);
        }
        Ok(None)
    }

    /// Replays one day of a trace log into its database, and returns whether that finished before
    /// `deadline`.
    fn unpack_day(
        &self,
        origin: HostId,
        day_us: u64,
        lengths: &StreamLengths,
        deadline: Instant,
    ) -> io::Result<bool> {
        let path = days::path(&self.folder(origin), day_us);
        // A damaged database is deleted, so that the next attempt rebuilds it.
        let failed = |error: rusqlite::Error| match day::is_corruption(&error) {
            true => days::remove(&path).err().unwrap_or_else(|| io::Error::other(error)),
            false => io::Error::other(error),
        };
        days::create(&path)?;
        let mut day = DayDatabase::open(&path, day_us, self.limits.bytes_max).map_err(failed)?;
        for (stream, length) in lengths {
            let mut at = day.replayed_lines(stream.number).map_err(failed)?;
            while at < *length {
                if Instant::now() >= deadline {
                    return Ok(false);
                }
                days::check_space(&self.trace_dir, self.limits.reserve_bytes)?;
                self.store.lock().check_size()?;
                let (text, next) = self.lines(origin, *stream, at)?;
                let records = lines::decode(&text).map_err(|_| io::ErrorKind::InvalidData)?;
                day.replay(&records, stream.number, next).map_err(failed)?;
                at = next;
            }
        }
        Ok(true)
    }

    /// Deletes the unpacked databases of `origin`, which answers searches itself. Its trace log
    /// stays.
    ///
    /// # Errors
    ///
    /// Fails if a database file cannot be deleted.
    pub fn remove_unpacked(&self, origin: HostId) -> io::Result<()> {
        let mut unpacked = self.unpacked.lock();
        unpacked.searched.remove(&origin);
        unpacked.done.retain(|(of, _), _| *of != origin);
        let found = days::all(&self.folder(origin)).unwrap_or_default(); // there may be no folder
        found.iter().try_for_each(|(_, path)| days::remove(path))
    }
}
