//! Writes this host's own trace log, and detects when it has lost lines.

use std::io;

use mxfleet_base::system::clock::wall_us;
use mxfleet_state::HostId;

use super::super::batch::DayRecords;
use super::super::{day, days, lines, search};
use super::{Coverage, Stream, StreamLengths, TraceLogs, export};

impl TraceLogs {
    /// Enables this host's trace log permanently, and marks the existing days for export into it.
    pub(in super::super) fn begin(&self, own: HostId) -> io::Result<()> {
        let mut store = self.store.lock();
        if store.manifest.own == Some(own) {
            return Ok(());
        }
        // Today is always included, because records that are being written may create its database.
        let days = days::all(&self.trace_dir)?.into_iter().map(|(start_us, _)| start_us);
        let days = days.chain([days::day_start(wall_us())]).collect();
        store.exporting = None;
        store.update_manifest(|manifest| (manifest.own, manifest.unexported) = (Some(own), days))
    }

    /// Appends records to this host's trace log, if that is enabled. After a failure, the day is
    /// marked for export.
    pub(in super::super) fn record(&self, day_us: u64, records: &DayRecords) {
        let mut store = self.store.lock();
        let Some(own) = store.manifest.own.filter(|_| day_us >= store.first_kept_us()) else {
            return;
        };
        let stream = Stream { day_us, number: store.live };
        if let Err(error) = store.append(own, stream, None, &lines::encode(records)) {
            if !store.manifest.unexported.contains(&day_us) {
                tracing::error!(%error, "cannot write the trace log of the trace for other hosts");
            }
            store.mark_incomplete(own, day_us);
        }
    }

    /// Copies one batch of missing records from the databases into the trace log, and returns
    /// whether the export is complete. Writes that were in progress when the trace log was enabled
    /// must have finished.
    ///
    /// # Errors
    ///
    /// Fails if a database cannot be read, the disk reserve or size limit is reached, or the trace
    /// log or manifest cannot be written. The next call retries. A damaged database is skipped
    /// instead.
    pub fn export(&self) -> io::Result<bool> {
        let mut store = self.store.lock();
        let (Some(own), Some(day_us)) =
            (store.manifest.own, store.manifest.unexported.last().copied())
        else {
            return Ok(true);
        };
        let begun = store.exporting.filter(|(stream, _)| stream.day_us == day_us);
        let new = (Stream { day_us, number: wall_us() }, export::Cursor::default());
        let (stream, before) = begun.unwrap_or(new);
        let (path, mut cursor) = (days::path(&self.trace_dir, day_us), before);
        if day_us >= store.first_kept_us() && path.exists() {
            match search::open(&path).and_then(|db| export::next(&db, day_us, 0, &mut cursor)) {
                Ok(_) if cursor == before => {}
                Ok(records) => {
                    days::check_space(&self.trace_dir, self.limits.reserve_bytes)?;
                    store.append(own, stream, None, &lines::encode(&records))?;
                    store.exporting = Some((stream, cursor));
                    return Ok(false);
                }
                Err(error) if day::is_corruption(&error) => {
                    tracing::error!(%error, "other hosts do not get {}", path.display());
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        store.update_manifest(|manifest| _ = manifest.unexported.remove(&day_us))?;
        store.exporting = None;
        Ok(store.manifest.unexported.is_empty())
    }

    /// Marks this host's trace log as complete up to `until_us`, by which all records must have
    /// been written. Returns `false` instead if the log is disabled or an export is pending.
    pub fn advance_coverage(&self, until_us: u64) -> bool {
        let manifest = &mut self.store.lock().manifest;
        let own = manifest.own.filter(|_| manifest.unexported.is_empty());
        own.inspect(|own| _ = manifest.coverage.insert(*own, Coverage { since_us: 0, until_us }))
            .is_some()
    }

    /// Returns one of this host's streams that is longer on another host, with its local length.
    /// Lines are lost in this way when a disk is reverted to a snapshot.
    pub fn find_truncated_stream(&self, other: &StreamLengths) -> Option<(Stream, u64)> {
        let store = self.store.lock();
        let own = store.lengths.get(&store.manifest.own?);
        let length = |stream| own.and_then(|own| own.get(stream)).copied().unwrap_or(0);
        let is_past = |stream: &Stream| stream.number != store.live;
        let kept =
            other.iter().filter(|(one, _)| one.day_us >= store.first_kept_us() && is_past(one));
        let lost = kept.filter(|(stream, other)| length(stream) < **other);
        lost.map(|(stream, _)| (*stream, length(stream))).next_back()
    }

    /// Starts a new stream if another host has more lines of the current stream than this process
    /// has written. The machine was then rolled back while running, and line positions must not be
    /// reused.
    pub fn detect_rollback(&self, other: &StreamLengths) {
        let mut store = self.store.lock();
        let Some(own) = store.manifest.own else { return };
        let length = |stream| store.lengths.get(&own).and_then(|lengths| lengths.get(stream));
        let is_longer =
            |(stream, other): &(_, _)| length(*stream).is_some_and(|length| length < *other);
        let live = other.iter().filter(|(stream, _)| stream.number == store.live);
        let days: Vec<u64> = live.filter(is_longer).map(|(stream, _)| stream.day_us).collect();
        days.into_iter().for_each(|day_us| store.mark_incomplete(own, day_us));
    }
}
