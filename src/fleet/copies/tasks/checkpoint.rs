//! How the last process ended, and what this one leaves for the next.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::spawn_blocking;
use mxfleet_delivery::schedule::JobState;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Message};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::copies::Inner;
use crate::copies::disk::records::{Records, Running};

/// How often the journal of deliveries is shortened, and new ends are written.
const EVERY: Duration = Duration::from_secs(1);
/// A message that began this close to the last one on the disk may have been on its way there when
/// the process was killed. Its client has received no 250.
const STORING_US: u64 = 1_000_000;

/// What this process knows about the last one.
#[derive(Debug)]
pub(crate) struct Restart {
    records: Records,
    boot: String,
    /// What the last process has left if it did not stop cleanly.
    last: Option<Running>,
    /// The messages that it may have been sending.
    pub(crate) interrupted: HashSet<EntryId>,
    /// From the newest message on the disk until the first one of this process: microseconds since
    /// 1970, UTC.
    gap_us: Range<u64>,
    went_back: AtomicBool,
    /// The destinations that the next process would find to be unreachable.
    recorded: Mutex<BTreeSet<Destination>>,
    /// One write of that list at a time.
    recording: tokio::sync::Mutex<()>,
}

impl Restart {
    pub(crate) fn new(
        records: Records,
        boot: String,
        interrupted: HashSet<EntryId>,
        gap_us: Range<u64>,
    ) -> Self {
        let last = records.running().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read how the last process ended; assuming a crash");
            Some(Running::default())
        });
        let unreachable = last.iter().flat_map(|last| &last.unreachable);
        let recorded = Mutex::new(unreachable.map(|to| Destination::from(to.as_str())).collect());
        let restart = Self {
            records,
            boot,
            last,
            interrupted,
            gap_us,
            went_back: AtomicBool::new(false),
            recorded,
            recording: tokio::sync::Mutex::default(),
        };
        // After an unclean stop, the old file stays until its consequences are recorded.
        if restart.was_clean() {
            restart.write(&BTreeSet::new())();
        }
        restart
    }

    /// Whether the last process has recorded all its results.
    pub(crate) fn was_clean(&self) -> bool {
        self.last.is_none()
    }

    /// Whether the machine has crashed, so that writes without a sync are lost.
    pub(crate) fn has_machine_crashed(&self) -> bool {
        self.last.as_ref().is_some_and(|last| last.boot.is_empty() || last.boot != self.boot)
    }

    /// Whether the last process certainly sent nothing to the servers of a message when it ended.
    pub(crate) fn was_unreachable(&self, message: &Message) -> bool {
        let is_listed = |to: &Destination| {
            self.last.as_ref().is_some_and(|last| last.unreachable.contains(&to.to_string()))
        };
        message.pending().destinations.iter().all(|to| is_listed(&to.destination))
    }

    /// Whether a message is older than this process.
    pub(crate) fn is_older(&self, id: EntryId) -> bool {
        id.micros() < self.gap_us.end
    }

    /// Whether a crash explains that a message has a copy, but is not on this disk.
    pub(crate) fn may_have_been_storing(&self, id: EntryId) -> bool {
        !self.was_clean() && id.micros().abs_diff(self.gap_us.start) <= STORING_US
    }

    /// The period in which this host has acknowledged no message, unless its disk has lost that.
    pub(crate) fn gap_us(&self) -> Range<u64> {
        self.gap_us.start + STORING_US..self.gap_us.end
    }

    /// Whether other hosts know of something that this disk has lost.
    pub(crate) fn went_back(&self) -> bool {
        self.went_back.load(Ordering::Relaxed)
    }

    /// Report that the disk has lost data, and how that is known.
    pub(crate) fn note_rollback(&self, evidence: &str) {
        self.went_back.store(true, Ordering::Relaxed);
        METRICS.disk_rollbacks_total.inc();
        tracing::error!(
            "the disk of this host has gone back in time or lost data: {evidence}. Mail that has a \
             copy is delivered, and possible duplicates are marked"
        );
    }

    /// Whether the next process would take a destination for unreachable.
    pub(crate) fn is_recorded(&self, to: &Destination) -> bool {
        self.recorded.lock().contains(to)
    }

    /// The blocking call that shows the next process that this one has not stopped cleanly.
    fn write(&self, unreachable: &BTreeSet<Destination>) -> impl FnOnce() + use<> {
        let unreachable = unreachable.iter().map(ToString::to_string).collect();
        let (records, running) =
            (self.records.clone(), Running { boot: self.boot.clone(), unreachable });
        move || {
            if let Err(error) = records.write_running(&running) {
                tracing::warn!(%error, "cannot record that the node runs; after a power loss, \
                    duplicates may not be marked");
            }
        }
    }
}

/// Bring the list of unreachable destinations on the disk up to date.
pub(crate) async fn record_unreachable(inner: &Inner, is_forced: bool) {
    let restart = &inner.restart;
    let _turn = restart.recording.lock().await;
    let unreachable = {
        let (sending, mut recorded) = (inner.sending.lock(), restart.recorded.lock());
        if sending.unreachable == *recorded && !is_forced {
            return;
        }
        // During the write, the disk has the old list or the new one.
        recorded.extend(sending.unreachable.iter().cloned());
        sending.unreachable.clone()
    };
    let _ = spawn_blocking(restart.write(&unreachable)).await; // or the node stops
    *restart.recorded.lock() = unreachable;
}

/// Keep the journal of deliveries and the record of ended messages on the disk up to date.
pub(crate) async fn keep_records(inner: &Arc<Inner>, queue: &QueueManager) {
    let (mut is_first, mut was_written) = (true, true);
    loop {
        sleep(EVERY).await;
        was_written = write_ends(inner, was_written).await;
        // What the last process has left is needed until its messages are marked.
        if inner.ledger.lock().is_checked && shorten_journal(inner, queue).await {
            record_unreachable(inner, std::mem::take(&mut is_first)).await;
        }
    }
}

/// Record that this process has stopped cleanly. Deliveries that were aborted stay in the journal.
pub(crate) async fn finish(inner: &Arc<Inner>, queue: &QueueManager) {
    let is_checked = inner.ledger.lock().is_checked;
    if write_ends(inner, true).await
        && is_checked
        && shorten_journal(inner, queue).await
        && shorten_journal(inner, queue).await
        && let Err(error) = inner.restart.records.remove_running()
    {
        tracing::warn!(%error, "cannot record the clean stop");
    }
}

/// Returns whether the ends are on stable storage. `is_logged`: whether a failure is.
pub(crate) async fn write_ends(inner: &Arc<Inner>, is_logged: bool) -> bool {
    inner.collect_ends();
    let inner = Arc::clone(inner);
    let written = spawn_blocking(move || inner.ended.write()).await;
    if let (Ok(Err(error)), true) = (&written, is_logged) {
        tracing::warn!(%error, "cannot write the record of ended messages yet");
    }
    matches!(written, Ok(Ok(())))
}

/// Erase the older half of the journal. Returns `false` if results are not on stable storage.
async fn shorten_journal(inner: &Inner, queue: &QueueManager) -> bool {
    let (mut older, is_empty) = {
        let sending = inner.sending.lock();
        (sending.older(), sending.is_empty())
    };
    let has_results = !older.is_empty();
    if is_empty && !has_results {
        inner.sending.lock().erase_older(Instant::now());
        return true;
    }
    queue.schedule(|schedule| {
        older.retain(|(id, to)| schedule.jobs.state(*id, to) == Some(JobState::Running));
    });
    if has_results && inner.spool.flush().await.is_err() {
        return false;
    }
    let (mut sending, now) = (inner.sending.lock(), Instant::now());
    older.iter().for_each(|(id, to)| sending.add(*id, to, now));
    sending.erase_older(now);
    true
}
