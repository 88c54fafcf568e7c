//! Erases addresses and deletes old days in trace logs, and in the databases built from them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use mxfleet_base::system::clock::wall_us;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::{HostId, Person};

use super::super::day::{self, DayDatabase};
use super::super::{ErasedRecords, days, lines};
use super::store::Store;
use super::unpack::UnpackState;
use super::{TraceLogSummary, TraceLogs};

impl TraceLogs {
    /// Returns the number of the last address erasure that this host has carried out.
    pub fn last_erasure(&self) -> u64 {
        self.store.lock().manifest.erased
    }

    /// Records that this host has carried out all address erasures up to `number`.
    ///
    /// # Errors
    ///
    /// Fails if the manifest cannot be written. The previous number then stays in effect.
    pub fn set_last_erasure(&self, number: u64) -> io::Result<()> {
        self.store.lock().update_manifest(|manifest| manifest.erased = number)
    }

    /// Erases an address from all trace logs, and calls `own` to erase it from this host's
    /// databases. Replication waits meanwhile. `number` identifies the erasure in the replicated
    /// state.
    pub(in super::super) fn erase(
        &self,
        person: &Person,
        number: Option<u64>,
        own: impl FnOnce() -> io::Result<ErasedRecords>,
    ) -> io::Result<ErasedRecords> {
        let (mut unpacked, mut store) = (self.unpacked.lock(), self.store.lock());
        let mut erased = own()?;
        for (origin, day_us) in store.files() {
            let mut count = 0;
            let change = |text: &[u8]| {
                let found = lines::erase(text, person)?;
                Ok(found.inspect(|(_, lines)| count += lines).map(|(text, _)| text))
            };
            match store.with_file(origin, day_us, |trace_log| trace_log.rewrite(change)) {
                Ok(()) if store.manifest.own == Some(origin) => {} // they were counted
                Ok(()) => erased.records += count,
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {} // it was deleted
                Err(error) => return Err(error),
            }
        }
        for origin in store.origins() {
            for (day_us, path) in days::all(&store.folder(origin))? {
                let day = DayDatabase::open(&path, day_us, self.limits.bytes_max);
                match day.and_then(|mut day| day.erase(person)) {
                    Ok(_) => {}
                    Err(error) if day::is_corruption(&error) => {
                        unpacked.done.remove(&(origin, day_us));
                        days::remove(&path)?;
                    }
                    Err(error) => return Err(io::Error::other(error)),
                }
            }
        }
        if let Some(number) = number.filter(|number| *number == store.manifest.erased + 1) {
            store.update_manifest(|manifest| manifest.erased = number)?;
        }
        Ok(erased)
    }

    /// Returns the addresses in all trace logs for which `is_wanted` is true.
    ///
    /// # Errors
    ///
    /// Fails if a trace log cannot be read or is deleted during the scan, and with `InvalidData` if
    /// one is damaged.
    pub fn find_addresses(&self, is_wanted: impl Fn(&str) -> bool) -> io::Result<BTreeSet<String>> {
        let mut found = BTreeSet::new();
        for (origin, holding) in self.summaries() {
            for (stream, length) in holding.lengths {
                let mut at = 0;
                while at < length {
                    let (text, next) = self.lines(origin, stream, at)?;
                    lines::collect_addresses(&text, &is_wanted, &mut found)
                        .map_err(|_| io::ErrorKind::InvalidData)?;
                    at = next;
                }
            }
        }
        Ok(found)
    }

    /// Deletes the days before `first_us`, and refuses further lines for them.
    pub(in super::super) fn expire(&self, first_us: u64) -> io::Result<()> {
        let (mut unpacked, mut store) = (self.unpacked.lock(), self.store.lock());
        store.expired_us = first_us;
        store.manifest.coverage.retain(|_, coverage| coverage.until_us >= first_us);
        unpacked.done.retain(|(_, day_us), _| *day_us >= first_us);
        store
            .origins()
            .into_iter()
            .try_for_each(|origin| remove_days_before(&mut store, origin, first_us))
    }

    /// Returns the start of the first day that has not expired.
    pub(in super::super) fn expired_us(&self) -> u64 {
        self.store.lock().expired_us
    }

    /// Enforces the size limit by deleting the oldest days of the trace logs, but never today.
    /// Unpacked databases can be rebuilt, so they get only the space that the trace logs leave.
    ///
    /// # Errors
    ///
    /// Fails if the manifest cannot be written, a folder cannot be listed, or a file cannot be
    /// deleted.
    pub fn make_room(&self) -> io::Result<()> {
        let (mut unpacked, mut store) = (self.unpacked.lock(), self.store.lock());
        let mut sizes: BTreeMap<u64, u64> = BTreeMap::new();
        for (origin, day_us) in store.files() {
            *sizes.entry(day_us).or_default() += store.size(origin, day_us);
        }
        let mut total: u64 = sizes.values().sum();
        for (day_us, size) in sizes.range(..days::day_start(wall_us())) {
            if total <= self.limits.bytes_max {
                break;
            }
            let first_us = day_us + days::DAY_US;
            store.update_manifest(|manifest| {
                manifest.evicted_us = manifest.evicted_us.max(first_us)
            })?;
            unpacked.done.retain(|(_, day_us), _| *day_us >= first_us);
            for origin in store.origins() {
                remove_days_before(&mut store, origin, first_us)?;
            }
            total -= size;
            METRICS.trace_files_evicted_total.inc();
            tracing::warn!(
                "the trace logs are full, so {} was deleted early \
                 (limits.trace_bytes_max)",
                days::name(*day_us)
            );
        }
        evict_databases(&mut unpacked, &store, self.limits.bytes_max.saturating_sub(total))
    }

    /// Deletes the trace log of `origin`, which other hosts have, unless it has changed since
    /// `known`.
    ///
    /// # Errors
    ///
    /// Fails if the manifest cannot be written or the files cannot be deleted. Some days may then
    /// remain.
    pub fn discard(&self, origin: HostId, known: &TraceLogSummary) -> io::Result<()> {
        let (mut unpacked, mut store) = (self.unpacked.lock(), self.store.lock());
        if store.lengths.get(&origin).is_some_and(|lengths| *lengths != known.lengths) {
            return Ok(());
        }
        store.update_manifest(|manifest| _ = manifest.coverage.remove(&origin))?;
        unpacked.done.retain(|(of, _), _| *of != origin);
        remove_days_before(&mut store, origin, u64::MAX)
    }
}

/// Deletes the oldest unpacked databases that do not fit into `room_bytes`, unless a search needs
/// them.
fn evict_databases(unpacked: &mut UnpackState, store: &Store, room_bytes: u64) -> io::Result<()> {
    let mut all = Vec::new();
    for origin in store.origins() {
        all.extend(days::all(&store.folder(origin))?.into_iter().map(|day| (day, origin)));
    }
    all.sort();
    let mut total = 0;
    for ((day_us, path), origin) in all.into_iter().rev() {
        total += days::size(&path);
        if total > room_bytes && !unpacked.is_in_use(origin) {
            unpacked.cached_us = unpacked.cached_us.max(day_us + days::DAY_US);
            unpacked.done.remove(&(origin, day_us));
            days::remove(&path)?;
        }
    }
    Ok(())
}

/// Deletes the trace logs and unpacked databases of `origin` for the days before `first_us`.
fn remove_days_before(store: &mut Store, origin: HostId, first_us: u64) -> io::Result<()> {
    let folder = store.folder(origin);
    if !folder.exists() {
        return Ok(());
    }
    for (_, path) in days::all(&folder)?.iter().filter(|(day_us, _)| *day_us < first_us) {
        days::remove(path)?;
    }
    for (_, day_us) in store.files().into_iter().filter(|file| file.0 == origin) {
        if day_us < first_us {
            store.remove(origin, day_us)?;
        }
    }
    let _ = std::fs::remove_dir(folder); // only if it is empty
    Ok(())
}
