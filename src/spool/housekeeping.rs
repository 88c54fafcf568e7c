//! The housekeeping thread: removes segments that are no longer needed, writes sidecars and
//! compacts.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_executor::block_on;
use mxfleet_base::share::{Resource, limited};
use mxfleet_base::system::clock::{micros, wall_us};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_util::workers::{blocking_idle, note_progress};
use tokio::sync::oneshot;

use super::compact;
use super::item;
use super::requests::Request;
use super::scan::{Scan, ScanDepth, ScannedPart};
use super::shared::Shared;
use super::shares;
use super::sidecar::Sidecar;

/// How often housekeeping runs if nothing wakes it earlier.
pub(super) const TICK: Duration = Duration::from_secs(1);

/// Runs housekeeping until the spool is closed.
pub(super) fn run(shared: &Arc<Shared>) {
    while blocking_idle(|| shared.housekeeping.wait(TICK)) {
        update_metrics(shared);
        loop {
            match block_on(step(shared)) {
                Ok(true) => note_progress(),
                Ok(false) => break,
                // The next housekeeping run retries the failed task.
                Err(error) => {
                    tracing::warn!(%error, "housekeeping of the spool failed");
                    break;
                }
            }
        }
    }
}

/// Does one housekeeping task. Returns `false` if there is none, or if it must wait.
///
/// The task blocks on the disk, but awaits the writer, which shares its thread in the simulator.
pub(super) async fn step(shared: &Arc<Shared>) -> io::Result<bool> {
    let done = shared.index.lock().segments.next_to_remove();
    if let Some(number) = done {
        let is_newest = || shared.index.lock().segments.newest() == Some(number);
        // The newest segment records the latest queue ID. If it were removed without a successor,
        // the next start would mistake the spool for a new one.
        if is_newest() {
            seal(shared, number).await;
        }
        if is_newest() {
            return Ok(false); // the spool is closed, or the disk is full
        }
        remove(shared, number)?;
        return Ok(true);
    }
    let bare = shared.index.lock().segments.without_sidecar();
    if let Some(number) = bare {
        write_sidecar(shared, number)?;
        return Ok(true);
    }
    if shared.handing_out.load(Ordering::Acquire) {
        return Ok(false);
    }
    let now_us = wall_us();
    let age_us = micros(shared.limits.delivered_text_retention);
    let overdue = shared.index.lock().segments.overdue(now_us, age_us);
    let overdue = match overdue {
        Some((number, false)) => return Ok(seal(shared, number).await),
        overdue => overdue.map(|(number, _)| number),
    };
    let wasteful = shared.index.lock().segments.next_to_compact(shared.limits.compact_live_percent);
    let Some(number) = wasteful.or(overdue) else { return Ok(false) };
    let compacted = compact::compact(shared, number).await;
    if !matches!(compacted, Ok(true)) {
        shared.index.lock().segments.postpone(number, now_us);
    }
    compacted
}

/// Makes the writer start a new segment, so that `segment` can be compacted. Returns `false` if the
/// writer has ended.
async fn seal(shared: &Shared, segment: u32) -> bool {
    let (answer, answered) = oneshot::channel();
    shared.queue.push(Request::Seal { segment, answer });
    answered.await.is_ok()
}

/// Deletes a segment's files. The directory is synced before the index forgets the segment, because
/// other segments may depend on its absence.
fn remove(shared: &Shared, number: u32) -> io::Result<()> {
    let removed = shared.fs.remove(&shared.segment_path(number));
    ignore_missing(removed)?;
    ignore_missing(shared.fs.remove(&shared.sidecar_path(number)))?;
    shared.fs.sync_dir(&shared.dir)?;
    shared.index.lock().segments.remove(number);
    shared.space.invalidate();
    Ok(())
}

fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Writes the sidecar (index file) of a sealed segment. A damaged segment gets no sidecar, so that
/// the next start scans the segment itself.
fn write_sidecar(shared: &Shared, number: u32) -> io::Result<()> {
    let (salt, end) = {
        let mut index = shared.index.lock();
        let Some(segment) = index.segments.get_mut(number) else { return Ok(()) };
        // Writing the sidecar is tried only once. Without a sidecar, the next start merely takes
        // longer.
        segment.has_sidecar = true;
        (segment.salt, segment.end)
    };
    let file = shared.open_segment(number)?;
    let mut scan = Scan::new(file, salt, u64::from(end), ScanDepth::Meta);
    let mut sidecar = Sidecar::new(number, salt, end);
    while let Some(found) = scan.next()? {
        let ScannedPart::Record { at, header, meta } = found else { return Ok(()) };
        sidecar.id_max = sidecar.id_max.max(header.id.micros());
        match item::read(at, &header, &meta) {
            Ok(Some(item)) => sidecar.push(&item),
            Ok(None) => {}
            Err(item::InvalidRecord) => return Ok(()),
        }
    }
    if scan.tail().end != end || scan.tail().is_torn() {
        return Ok(());
    }
    shared.write_file(&shared.sidecar_path(number), &sidecar.encode())
}

/// Updates the metrics of the spool's messages and disk space.
pub(super) fn update_metrics(shared: &Shared) {
    let stats = shared.index.lock().stats();
    let corrupt = shared.corrupt.load(Ordering::Relaxed);
    let states = [
        ("queued", stats.messages - stats.held),
        ("held", stats.held),
        ("quarantined", stats.quarantined),
        ("corrupt", corrupt),
    ];
    for (state, count) in states {
        METRICS.spool_messages.with_label_values(&[state]).set(gauge(count));
    }
    METRICS.spool_kept_messages.set(gauge(stats.kept));
    METRICS.spool_kept_copies.set(gauge(stats.kept_copies));
    METRICS.spool_bytes.set(gauge(stats.segment_bytes));
    let full = shares::full(shared);
    METRICS.spool_shares_full.set(gauge(full.len() as u64));
    full.into_iter().for_each(|party| _ = limited::note(Resource::Spool, party));
    shared.space.update_metrics();
}

fn gauge(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
