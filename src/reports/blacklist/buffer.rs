//! The blacklist events that the fleet has not counted yet. This module does no I/O.

use std::collections::{HashMap, VecDeque};

use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::blacklist::RecipientEvent;

/// The maximum encoded size of a batch, which keeps it within a Raft log entry of 64 KiB.
const BATCH_BYTES_MAX: usize = 44 << 10;
/// The maximum encoded size of an event, not counting its address and its reply.
const OVERHEAD_BYTES: usize = 36;

/// Events that are proposed together.
#[derive(Debug, Clone)]
pub(super) struct Batch {
    /// The request ID, which stays the same when the proposal is repeated.
    pub(super) id: u128,
    pub(super) events: Vec<RecipientEvent>,
}

/// The events that wait for the fleet, in the order in which they happened.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    /// The oldest events, from their first proposal until its outcome is known.
    batch: Option<Batch>,
    waiting: VecDeque<RecipientEvent>,
    /// The number of buffered rejections of each address. Accepted mail must clear these too.
    rejections: HashMap<String, u32>,
}

impl Buffer {
    /// Appends an event. Beyond `waiting_max`, drops the oldest event that is not in the batch.
    pub(super) fn push(&mut self, event: RecipientEvent, waiting_max: usize) {
        if let RecipientEvent::Rejected { .. } = &event {
            *self.rejections.entry(event.key().into_owned()).or_default() += 1;
        }
        self.waiting.push_back(event);
        if self.waiting.len() > waiting_max
            && let Some(oldest) = self.waiting.pop_front()
        {
            self.forget(&oldest);
            METRICS.blacklist_events_dropped_total.inc();
        }
        self.update_metric();
    }

    pub(super) fn has_rejection(&self, address: &str) -> bool {
        self.rejections.contains_key(address)
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.batch.as_ref().map_or(0, |batch| batch.events.len())
    }

    /// Returns the batch to propose: the unfinished one, or else a new one with the ID `new_id`.
    pub(super) fn batch(&mut self, new_id: u128) -> Batch {
        if let Some(unfinished) = &self.batch {
            return unfinished.clone();
        }
        let (mut events, mut bytes) = (Vec::new(), 0);
        while let Some(event) =
            self.waiting.pop_front_if(|next| bytes + encoded_bytes_max(next) <= BATCH_BYTES_MAX)
        {
            bytes += encoded_bytes_max(&event);
            events.push(event);
        }
        self.batch.insert(Batch { id: new_id, events }).clone()
    }

    /// Removes the batch, once the fleet has counted or refused it.
    pub(super) fn finish_batch(&mut self) {
        for event in self.batch.take().into_iter().flat_map(|batch| batch.events) {
            self.forget(&event);
        }
        self.update_metric();
    }

    /// Subtracts an event that has left the buffer from `rejections`.
    fn forget(&mut self, event: &RecipientEvent) {
        let RecipientEvent::Rejected { .. } = event else { return };
        let address = &*event.key();
        if let Some(count) = self.rejections.get_mut(address) {
            *count -= 1;
            if *count == 0 {
                self.rejections.remove(address);
            }
        }
    }

    fn update_metric(&self) {
        METRICS.blacklist_events_pending.set(i64::try_from(self.len()).unwrap_or(i64::MAX));
    }
}

fn encoded_bytes_max(event: &RecipientEvent) -> usize {
    match event {
        RecipientEvent::Rejected { address, reply, .. } => {
            address.len() + reply.len() + OVERHEAD_BYTES
        }
        RecipientEvent::Accepted { address, .. } => address.len() + OVERHEAD_BYTES,
    }
}
