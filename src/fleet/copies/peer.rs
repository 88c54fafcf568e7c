//! What this host knows about another one, and which records that one has yet to get. No I/O.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_cluster::timers;
use mxfleet_spool::{Digest, EntryId};
use tokio::sync::Notify;

use super::messages::Heartbeat;

/// A host is down when it has been silent for this long: for two heartbeats, or a usual restart.
const DOWN_AFTER: Duration = timers::round_trips(10);

/// Each of these has one call at a time, so that none waits for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Records that this host has changed. Deliveries wait for these.
    Changes,
    /// Messages that have ended.
    Ends,
    /// Records that may differ. After an outage, these can be all.
    Comparisons,
}

pub(crate) const LANES: [Lane; 3] = [Lane::Changes, Lane::Ends, Lane::Comparisons];

/// The messages whose present records a host has not confirmed.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    waiting: BTreeSet<EntryId>,
    sent: HashSet<EntryId>,
    /// The last call has failed.
    pub(crate) is_failing: bool,
    pub(crate) added: Arc<Notify>,
}

impl Outbox {
    pub(crate) fn add(&mut self, id: EntryId) {
        self.waiting.insert(id);
        self.added.notify_one();
    }

    /// The messages for the next call. [`Outbox::finish`] must follow.
    pub(crate) fn take(&mut self, most: usize) -> Vec<EntryId> {
        let ids = Vec::from_iter(std::iter::from_fn(|| self.waiting.pop_first()).take(most));
        self.sent.extend(&ids);
        ids
    }

    pub(crate) fn finish(&mut self, ids: &[EntryId], is_confirmed: bool) {
        for id in ids {
            self.is_failing = !is_confirmed;
            if self.sent.remove(id) && !is_confirmed {
                self.add(*id);
            }
        }
    }

    /// Returns whether the message was in it.
    pub(crate) fn remove(&mut self, id: EntryId) -> bool {
        let was_there = self.waiting.remove(&id) | self.sent.remove(&id);
        self.is_failing &= !self.is_empty();
        was_there
    }

    pub(crate) fn contains(&self, id: EntryId) -> bool {
        self.waiting.contains(&id) || self.sent.contains(&id)
    }

    /// The messages that are not in a call.
    pub(crate) fn waiting(&self) -> &BTreeSet<EntryId> {
        &self.waiting
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.sent.is_empty()
    }
}

/// One other host.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    outboxes: [Outbox; LANES.len()],
    /// The messages of this host of which it may have a copy without being their holder.
    pub(crate) surplus: BTreeSet<EntryId>,
    /// When it last answered a heartbeat.
    pub(crate) answered_at: Option<Instant>,
    /// `Status::process` at the last comparison of digests.
    pub(crate) process: Option<u64>,
    silent_since: Option<Instant>,
    /// See [`DOWN_AFTER`].
    pub(crate) is_down: bool,
    /// How the digests differed at the last heartbeat.
    difference: Digest,
    /// The Raft index of the last heartbeat after which no record remained to be compared. `None`
    /// after a restart or an interruption, until the records are compared again.
    pub(crate) compared_at: Option<u64>,
    /// `Status::queued`, plus the messages that were transferred to it since.
    pub(crate) queued: u64,
    /// The last heartbeat that it has sent.
    received: Heartbeat,
    /// See `Status::has_lost_data`.
    pub(crate) has_lost_data: bool,
}

impl Peer {
    pub(crate) fn outbox(&mut self, lane: Lane) -> &mut Outbox {
        &mut self.outboxes[lane as usize]
    }

    /// Whether it has not answered the last heartbeat.
    pub(crate) fn is_silent(&self) -> bool {
        self.silent_since.is_some()
    }

    /// Whether a call in this lane would probably fail.
    pub(crate) fn fails(&self, lane: Lane) -> bool {
        self.is_silent() || self.outboxes[lane as usize].is_failing
    }

    /// Whether it has yet to confirm the record of a message.
    pub(crate) fn lacks(&self, id: EntryId) -> bool {
        self.outboxes.iter().any(|outbox| outbox.contains(id))
    }

    /// Whether it has all changes and ends, or cannot get them now.
    pub(crate) fn is_informed(&self) -> bool {
        let is_done = |lane| self.fails(lane) || self.outboxes[lane as usize].is_empty();
        is_done(Lane::Changes) && is_done(Lane::Ends)
    }

    /// Whether the two hosts have the same records.
    pub(crate) fn agrees(&self) -> bool {
        self.compared_at.is_some()
            && self.difference.is_empty()
            && self.outboxes.iter().all(Outbox::is_empty)
    }

    /// It has not answered the heartbeat that was `sent` at this time.
    pub(crate) fn missed(&mut self, sent: Instant, now: Instant) {
        self.is_down = now - *self.silent_since.get_or_insert(sent) >= DOWN_AFTER;
    }

    /// It has answered a heartbeat. Returns whether that ends an interruption, and the buckets to
    /// compare. Calls in progress cause differences too, so at other times one counts only if it lasts.
    pub(crate) fn answer(&mut self, process: u64, difference: Digest) -> (bool, Digest) {
        let has_restarted = self.process.replace(process) != Some(process);
        let before = std::mem::replace(&mut self.difference, difference.clone());
        if self.silent_since.take().is_some() || has_restarted {
            (self.is_down, self.compared_at) = (false, None);
            self.outboxes.iter_mut().for_each(|outbox| outbox.is_failing = false);
            (true, difference)
        } else if self.outbox(Lane::Comparisons).is_empty() {
            (false, difference.intersection(&before))
        } else {
            (false, Digest::default())
        }
    }

    /// This host was lost, so the other one may have changed records without it.
    pub(crate) fn distrust(&mut self) {
        (self.process, self.compared_at) = (None, None);
    }

    /// It has sent a heartbeat. Returns whether it has restarted.
    pub(crate) fn receive(&mut self, heartbeat: Heartbeat) -> bool {
        let has_restarted = heartbeat.process != self.received.process;
        if has_restarted {
            self.has_lost_data = heartbeat.position_at_start < self.received.position;
        }
        self.received = Heartbeat {
            position: heartbeat.position.max(heartbeat.position_at_start),
            ..heartbeat
        };
        has_restarted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_confirms_no_change_that_was_made_while_it_ran() {
        let (mut outbox, id) = (Outbox::default(), EntryId::new(1, 2).unwrap());
        outbox.add(id);
        let first = outbox.take(10);
        outbox.add(id);
        outbox.finish(&first, true);
        for is_confirmed in [false, true] {
            assert_eq!(outbox.take(10), [id]);
            assert!(outbox.contains(id));
            outbox.finish(&[id], is_confirmed);
        }
        assert!(outbox.is_empty() && !outbox.is_failing);
    }

    #[test]
    fn a_host_has_lost_data_if_it_starts_before_a_position_that_it_had_synced() {
        let mut peer = Peer::default();
        for (process, start, now, expected) in [
            (1, 0, 5, false),
            (2, 5, 9, false),
            (3, 7, 7, true),
            (3, 7, 12, true),
            (4, 12, 12, false),
        ] {
            peer.receive(Heartbeat { process, position_at_start: (1, start), position: (1, now) });
            assert_eq!(peer.has_lost_data, expected, "process {process}");
        }
    }
}
