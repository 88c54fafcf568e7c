//! What this host knows about another host (a peer), and which message records it must still send
//! to that peer. This module does no I/O.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_cluster::timers;
use mxfleet_spool::{Digest, EntryId};
use tokio::sync::Notify;

use super::messages::Heartbeat;

/// A host is down when it has been silent for this long: for two heartbeats, or a usual restart.
const DOWN_AFTER: Duration = timers::round_trips(10);

/// How long a host is tried last after it has failed to store a copy, or was slow to. If its
/// fault lasts, only the messages of one timeout in each such period wait for it.
const FAILED_FOR: Duration = Duration::from_secs(15);

/// The kinds of message records that are sent to a peer. Each kind has its own outbox and one call
/// at a time, so that no kind waits for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// The lane carries the records that this host has changed. Deliveries wait until these records
    /// are confirmed.
    Changes,
    /// The lane carries the IDs of messages that have ended.
    Ends,
    /// The lane carries the records that may differ between the two hosts. After an outage, these
    /// can be all records.
    Comparisons,
}

pub(crate) const LANES: [Lane; 3] = [Lane::Changes, Lane::Ends, Lane::Comparisons];

/// The messages whose current records a peer has not confirmed yet.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    waiting: BTreeSet<EntryId>,
    sent: HashSet<EntryId>,
    /// Whether the last call with records from this outbox has failed.
    pub(crate) is_failing: bool,
    pub(crate) added: Arc<Notify>,
}

impl Outbox {
    pub(crate) fn add(&mut self, id: EntryId) {
        self.waiting.insert(id);
        self.added.notify_one();
    }

    /// Returns up to `most` waiting messages for the next call, and marks them as sent.
    /// [`Outbox::finish`] must follow.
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

    /// Removes a message from the outbox, and returns whether it was there.
    pub(crate) fn remove(&mut self, id: EntryId) -> bool {
        let was_there = self.waiting.remove(&id) | self.sent.remove(&id);
        self.is_failing &= !self.is_empty();
        was_there
    }

    pub(crate) fn contains(&self, id: EntryId) -> bool {
        self.waiting.contains(&id) || self.sent.contains(&id)
    }

    /// Returns the messages in the outbox that are not part of a running call.
    pub(crate) fn waiting(&self) -> &BTreeSet<EntryId> {
        &self.waiting
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.sent.is_empty()
    }
}

/// What this host knows about another host, and the records that it must still send there.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    outboxes: [Outbox; LANES.len()],
    /// The messages of this host of which the peer may have a copy without being their holder.
    pub(crate) surplus: BTreeSet<EntryId>,
    /// When the peer last answered a heartbeat.
    pub(crate) answered_at: Option<Instant>,
    /// The peer's process (`Status::process`) at the last comparison of digests.
    pub(crate) process: Option<u64>,
    silent_since: Option<Instant>,
    /// Whether the peer has answered no heartbeat for [`DOWN_AFTER`].
    pub(crate) is_down: bool,
    /// How the record digests of the two hosts differed at the last heartbeat.
    difference: Digest,
    /// The Raft index of the last heartbeat after which no record remained to be compared. `None`
    /// after a restart or an interruption, until the records are compared again.
    pub(crate) compared_at: Option<u64>,
    /// The length of the peer's queue at the last heartbeat, plus the messages that were
    /// transferred to the peer since.
    pub(crate) queued: u64,
    /// The disk space that the peer had for mail at the last heartbeat.
    pub(crate) room_bytes: Option<u64>,
    /// Whether the peer has reported damaged or unreadable records at the last heartbeat.
    pub(crate) is_damaged: bool,
    /// When the peer last failed to store a copy in time, unless it has done so or restarted since.
    pub(crate) failed_at: Option<Instant>,
    /// The last heartbeat that the peer has sent to this host.
    received: Heartbeat,
    /// Whether the peer's disk lacks data that the peer had synced.
    pub(crate) has_lost_data: bool,
}

impl Peer {
    pub(crate) fn outbox(&mut self, lane: Lane) -> &mut Outbox {
        &mut self.outboxes[lane as usize]
    }

    /// Returns whether the peer has not answered the last heartbeat.
    pub(crate) fn is_silent(&self) -> bool {
        self.silent_since.is_some()
    }

    /// Returns whether the peer would probably fail to store a copy, so that others are tried first.
    pub(crate) fn is_last_resort(&self) -> bool {
        let has_failed = self.failed_at.is_some_and(|at| at.elapsed() < FAILED_FOR);
        has_failed || self.is_silent() || self.room_bytes == Some(0)
    }

    /// Returns whether a call to the peer in this lane would probably fail.
    pub(crate) fn is_failing(&self, lane: Lane) -> bool {
        self.is_silent() || self.outboxes[lane as usize].is_failing
    }

    /// Returns whether the peer has yet to confirm the record of a message.
    pub(crate) fn lacks_record(&self, id: EntryId) -> bool {
        self.outboxes.iter().any(|outbox| outbox.contains(id))
    }

    /// Returns whether the peer has received all changed records and ended messages, or cannot
    /// receive them now. One missed heartbeat does not show that: the peer may just have started.
    pub(crate) fn is_informed(&self) -> bool {
        let is_done = |lane| {
            let outbox = &self.outboxes[lane as usize];
            self.is_down || outbox.is_failing || outbox.is_empty()
        };
        is_done(Lane::Changes) && is_done(Lane::Ends)
    }

    /// Returns whether this host and the peer have the same message records.
    pub(crate) fn is_in_sync(&self) -> bool {
        self.compared_at.is_some()
            && self.difference.is_empty()
            && self.outboxes.iter().all(Outbox::is_empty)
    }

    /// Notes that the peer has not answered the heartbeat from the time `sent`.
    pub(crate) fn note_missed_heartbeat(&mut self, sent: Instant, now: Instant) {
        self.is_down = now - *self.silent_since.get_or_insert(sent) >= DOWN_AFTER;
    }

    /// Notes that the peer has answered a heartbeat. Returns whether the answer ends an
    /// interruption, and the digest buckets to compare. Calls in progress cause differences too, so
    /// without an interruption a difference counts only if it lasts for two heartbeats.
    pub(crate) fn note_heartbeat_answer(
        &mut self,
        process: u64,
        difference: Digest,
    ) -> (bool, Digest) {
        let has_restarted = self.process.replace(process) != Some(process);
        let before = std::mem::replace(&mut self.difference, difference.clone());
        if self.silent_since.take().is_some() || has_restarted {
            (self.is_down, self.compared_at) = (false, None);
            self.outboxes.iter_mut().for_each(|outbox| outbox.is_failing = false);
            (true, difference)
        } else if !self.outbox(Lane::Comparisons).is_empty() {
            (false, Digest::default())
        } else if self.is_damaged {
            // The peer may have given a message up. While others in its bucket are retried, the
            // difference is never the same twice.
            (false, difference)
        } else {
            (false, difference.intersection(&before))
        }
    }

    /// Forces a new comparison of records. This host was lost, so the peer may have changed records
    /// in its absence.
    pub(crate) fn reset_comparison(&mut self) {
        (self.process, self.compared_at) = (None, None);
    }

    /// Notes a heartbeat from the peer, and returns whether the peer has restarted.
    pub(crate) fn receive(&mut self, heartbeat: Heartbeat) -> bool {
        let has_restarted = heartbeat.process != self.received.process;
        if has_restarted {
            self.has_lost_data = heartbeat.position_at_start < self.received.position;
            (self.is_down, self.failed_at) = (false, None);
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
    fn a_difference_that_keeps_changing_is_compared_only_with_a_damaged_peer() {
        let difference = |sum| serde_json::from_value(serde_json::json!({ "7": sum })).unwrap();
        let mut peer = Peer::default();
        peer.note_heartbeat_answer(1, Digest::default());
        for (sum, is_damaged, is_compared) in
            [(1, false, false), (2, false, false), (2, false, true), (3, true, true)]
        {
            peer.is_damaged = is_damaged;
            let (_, buckets) = peer.note_heartbeat_answer(1, difference(sum));
            assert_eq!(!buckets.is_empty(), is_compared, "sum {sum}");
        }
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
