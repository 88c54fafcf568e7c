//! Turns the trace log of another host into databases, which are searched like this host's own.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use mxfleet_cluster::HostId;

use super::super::day::{self, Day};
use super::super::{days, lines};
use super::{Lengths, TraceLogs};

/// How long the databases that a search needs are made and kept, even beyond the limit.
const IN_USE_FOR: Duration = Duration::from_mins(10);

/// What has been unpacked.
#[derive(Default)]
pub(super) struct Unpacked {
    /// The streams that each origin and day had when it was last unpacked completely.
    pub(super) done: BTreeMap<(HostId, u64), Lengths>,
    /// When somebody last searched the records of an origin.
    searched: BTreeMap<HostId, Instant>,
    /// There is no room for the databases of earlier days, so they are made only for a search.
    pub(super) cached_us: u64,
}

impl Unpacked {
    /// Whether somebody is likely to search the records of this origin again.
    pub(super) fn is_in_use(&self, origin: HostId) -> bool {
        self.searched.get(&origin).is_some_and(|at| at.elapsed() < IN_USE_FOR)
    }
}

impl TraceLogs {
    /// The folder with the databases of an origin.
    pub(in super::super) fn folder(&self, origin: HostId) -> PathBuf {
        self.store.lock().folder(origin)
    }

    /// Unpack the days of a period for a search. Returns the day at which `deadline` passed.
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

    /// Unpack some more for later searches: all days of an origin that somebody searches, and as
    /// many as fit of one that `has_left`. Returns whether more is left.
    pub fn prepare(&self, origin: HostId, has_left: bool, deadline: Instant) -> io::Result<bool> {
        let mut unpacked = self.unpacked.lock();
        let since_us = match unpacked.is_in_use(origin) {
            true => 0,
            false if has_left => unpacked.cached_us,
            false => return Ok(false),
        };
        self.unpack_days(&mut unpacked, origin, &(since_us..=u64::MAX), deadline)
            .map(|day| day.is_some())
    }

    /// The first day of which the hosts that have left have databases, unless that is every day.
    pub(in super::super) fn cached_us(&self) -> Option<u64> {
        Some(self.unpacked.lock().cached_us).filter(|cached_us| *cached_us > self.expired_us())
    }

    /// The newest day is first.
    fn unpack_days(
        &self,
        unpacked: &mut Unpacked,
        origin: HostId,
        period_us: &RangeInclusive<u64>,
        deadline: Instant,
    ) -> io::Result<Option<u64>> {
        let mut days: BTreeMap<u64, Lengths> = BTreeMap::new();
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

    /// Returns whether the time was sufficient.
    fn unpack_day(
        &self,
        origin: HostId,
        day_us: u64,
        lengths: &Lengths,
        deadline: Instant,
    ) -> io::Result<bool> {
        let path = days::path(&self.folder(origin), day_us);
        // The next attempt begins anew if the database is damaged.
        let failed = |error: rusqlite::Error| match day::is_damage(&error) {
            true => days::remove(&path).err().unwrap_or_else(|| io::Error::other(error)),
            false => io::Error::other(error),
        };
        days::create(&path)?;
        let mut day = Day::open(&path, day_us, self.limits.bytes_max).map_err(failed)?;
        for (stream, length) in lengths {
            let mut at = day.replayed(stream.number).map_err(failed)?;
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

    /// Delete the databases of an origin that answers for itself. Its trace log stays.
    pub fn pack(&self, origin: HostId) -> io::Result<()> {
        let mut unpacked = self.unpacked.lock();
        unpacked.searched.remove(&origin);
        unpacked.done.retain(|(of, _), _| *of != origin);
        let found = days::all(&self.folder(origin)).unwrap_or_default(); // there may be no folder
        found.iter().try_for_each(|(_, path)| days::remove(path))
    }
}
