//! The in-memory queue of blacklist events that are on disk but not yet counted by the fleet.

use std::collections::{HashMap, VecDeque};

use mxfleet_base::telemetry::metrics::METRICS;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::record::{Event, Record};

/// The maximum number of events in a batch. Together with `BATCH_BYTES_MAX`, it keeps a batch
/// within a Raft log entry of 64 KiB.
const BATCH_EVENTS_MAX: usize = 1000;
const BATCH_BYTES_MAX: usize = 44 << 10;

/// The backlog of events, shared by the outbox, which fills it, and the recorder, which drains it.
#[derive(Debug)]
pub(super) struct SharedBacklog {
    pub(super) events: Mutex<Backlog>,
    events_max: usize,
    added: Notify,
}

impl SharedBacklog {
    pub(super) fn new(events: Vec<(u64, Event)>, events_max: usize) -> Self {
        let mut backlog = Backlog::default();
        for (number, event) in events {
            backlog.push(number, event, events_max);
        }
        Self { events: Mutex::new(backlog), events_max, added: Notify::new() }
    }

    /// Adds the events among `records`, which must already be on disk. Returns the number of the
    /// newest event that was dropped to make room.
    pub(super) fn add(&self, records: Vec<Record>) -> Option<u64> {
        let mut dropped = None;
        let mut backlog = self.events.lock();
        for record in records {
            if let Record::Event(number, event) = record {
                dropped = backlog.push(number, event, self.events_max).or(dropped);
            }
        }
        drop(backlog);
        self.added.notify_one();
        dropped
    }

    /// Waits until the backlog contains an event.
    pub(super) async fn wait(&self) {
        while self.events.lock().len() == 0 {
            self.added.notified().await;
        }
    }
}

/// The blacklist events that the fleet has not counted yet, ordered by event number.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    pending: VecDeque<(u64, Event)>,
    /// The number of pending rejections for each address. Accepted mail must clear these too.
    rejections: HashMap<String, u32>,
    /// The number of events at the front that are in the current batch, and must not be dropped.
    in_flight: usize,
}

impl Backlog {
    /// Appends an event. Beyond `events_max`, drops the oldest event that is not in the current
    /// batch, and returns its number.
    fn push(&mut self, number: u64, event: Event, events_max: usize) -> Option<u64> {
        if event.is_rejection() {
            *self.rejections.entry(event.address().to_owned()).or_default() += 1;
        }
        self.pending.push_back((number, event));
        let is_full = self.pending.len() > events_max.max(1) && self.pending.len() > self.in_flight;
        let dropped = if is_full { self.pending.remove(self.in_flight) } else { None };
        self.update_metric();
        let (number, event) = dropped?;
        self.uncount_rejection(&event);
        METRICS.blacklist_events_dropped_total.inc();
        Some(number)
    }

    /// Returns whether a rejection of `address` is pending.
    pub(super) fn has_rejection(&self, address: &str) -> bool {
        self.rejections.contains_key(address)
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns the events of the next batch: up to number `last` if given, or else as many as fit.
    /// They stay in the backlog until [`Self::remove_through`].
    pub(super) fn batch(&mut self, last: Option<u64>) -> Vec<(u64, Event)> {
        let mut bytes = 0;
        let fits = |(number, event): &&(u64, Event)| match last {
            Some(last) => *number <= last,
            None => {
                bytes += event.encoded_bytes_max();
                bytes <= BATCH_BYTES_MAX
            }
        };
        let events_max = if last.is_some() { usize::MAX } else { BATCH_EVENTS_MAX };
        let batch: Vec<_> =
            self.pending.iter().take(events_max).take_while(fits).cloned().collect();
        self.in_flight = batch.len();
        batch
    }

    /// Removes all events up to `number`, once the fleet has counted or refused them.
    pub(super) fn remove_through(&mut self, number: u64) {
        while let Some((_, event)) = self.pending.pop_front_if(|(first, _)| *first <= number) {
            self.uncount_rejection(&event);
        }
        self.in_flight = 0;
        self.update_metric();
    }

    fn uncount_rejection(&mut self, event: &Event) {
        if !event.is_rejection() {
            return;
        }
        if let Some(count) = self.rejections.get_mut(event.address()) {
            *count -= 1;
            if *count == 0 {
                self.rejections.remove(event.address());
            }
        }
    }

    fn update_metric(&self) {
        let pending = i64::try_from(self.pending.len()).unwrap_or(i64::MAX);
        METRICS.blacklist_events_pending.set(pending);
    }
}
