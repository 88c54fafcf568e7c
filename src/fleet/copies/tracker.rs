//! Tracks the work that follows from changes of message records. The tracker is only in memory:
//! after a restart, all messages are verified and all digests are compared.
//!
//! Each event is one method call under the tracker's lock. A method may change the index of the
//! spool, but never waits.
//!
//! A check and its consequence must be under that one lock. The simulator cannot find a mistake
//! here, because it has only one thread.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_spool::{EntryId, MessageRecord, Ownership, RecordChange, Spool};
use mxfleet_state::HostId;
use tokio::sync::Notify;

use super::messages::Takeover;
use super::peer::{Lane, Peer};
use super::placement::{Candidate, choose_holder};

/// The in-memory state of message copies on this host. The message records themselves are in the
/// spool.
#[derive(Debug, Default)]
pub(crate) struct Tracker {
    /// The ID of this host.
    pub(crate) node: HostId,
    pub(crate) peers: BTreeMap<HostId, Peer>,
    /// The messages that this process has accepted or unparked, and not parked since.
    pub(crate) active: HashMap<EntryId, ActiveMessage>,
    /// The approximate number of deliveries in the last second, for each destination.
    pub(crate) pace: HashMap<Destination, usize>,
    /// The messages that must not be delivered until the other hosts have been asked about them.
    pub(crate) unverified: BTreeMap<EntryId, Unverified>,
    /// The number of unverified messages that have waited for longer than usual.
    pub(crate) isolated: usize,
    /// The messages that are delivered although this host may be lost, because their isolation wait
    /// is over.
    pub(crate) overdue: HashSet<EntryId>,
    /// The messages that this process has marked as possible duplicates, because it could not
    /// unpark them both here and at the holder.
    pub(crate) marked: HashSet<EntryId>,
    /// The messages that are being transferred to another host.
    pub(crate) transferring: HashSet<EntryId>,
    /// The copies whose owner has answered that it lacks the message.
    pub(crate) disowned: BTreeSet<EntryId>,
    /// The messages that need a copy, and have none on a host that answers.
    pub(crate) uncopied: HashSet<EntryId>,
    /// The messages that have just been quarantined, and whose first copy is still to come.
    pub(crate) quarantined: HashSet<EntryId>,
    /// The number of messages whose copy is in this host's failure zone, although there is another.
    pub(crate) in_one_zone: u64,
    /// The messages whose domains have turned out to want no copy.
    pub(crate) exempt: HashSet<EntryId>,
    /// How long this process has been running. The time in which it was frozen does not count.
    pub(crate) uptime: Duration,
    /// The value of `uptime` when a quorum last confirmed the state of this host.
    pub(crate) current_at: Duration,
    /// The first and the last Raft index at which this host was declared lost, until all messages
    /// from that time are verified.
    pub(crate) losses: Option<(u64, u64)>,
    /// Whether another host has reported that this host's disk has lost data.
    pub(crate) has_lost_data: bool,
    /// What this host has taken over recently, the newest first.
    pub(crate) takeovers: Vec<Takeover>,
    /// Notified when another message must be verified.
    pub(crate) doubted: Arc<Notify>,
}

/// The progress of a message that is not parked, because it is being delivered or is about to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ActiveMessage {
    /// When the message was accepted or unparked.
    pub(crate) since: Instant,
    /// When the message was last being delivered, or about to be.
    pub(crate) used: Instant,
    pub(crate) stage: UnparkStage,
}

/// How far a message is on its way from being parked to being sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UnparkStage {
    Unparked,
    /// The record on this host's disk no longer has the message as parked.
    Synced,
    /// Neither this host's disk nor the holder has the message as parked.
    Confirmed,
    /// A delivery of the message has begun.
    Sent,
}

/// A message of which another host may have a newer record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Unverified {
    pub(crate) jobs: JobStatus,
    pub(crate) cause: VerifyCause,
    /// The value of [`Tracker::uptime`] when the message began to wait for its verification.
    pub(crate) since: Duration,
}

/// Why a message must be verified, the weakest reason first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum VerifyCause {
    /// The record of the message has changed, or the holder has not confirmed that record.
    Record,
    /// The message was in the spool when this process started.
    Start,
    /// Another host has transferred the message to this host.
    Transfer,
    /// This host was declared lost.
    Loss,
}

/// The state of an unverified message's delivery jobs in the schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobStatus {
    /// The scheduled jobs match the record of the message.
    Scheduled,
    /// The jobs match the record of the message, but are withdrawn as soon as none of them runs.
    Suspended,
    /// Any jobs that the message has in the schedule must be withdrawn.
    Outdated,
    Withdrawing,
    /// The message has no jobs in the schedule, and the spool has all of its results.
    Withdrawn,
}

impl Tracker {
    pub(crate) fn peer(&mut self, host: HostId) -> &mut Peer {
        self.peers.entry(host).or_default()
    }

    /// Stops the delivery of a message until it is verified. `jobs` takes effect if the message was
    /// not unverified yet, or if the new state leads to a withdrawal of its jobs.
    pub(crate) fn mark_unverified(
        &mut self,
        id: EntryId,
        cause: VerifyCause,
        jobs: JobStatus,
    ) -> &mut Unverified {
        self.doubted.notify_one();
        let entry =
            self.unverified.entry(id).or_insert(Unverified { jobs, cause, since: self.uptime });
        entry.cause = entry.cause.max(cause);
        if matches!(
            (entry.jobs, jobs),
            (_, JobStatus::Outdated) | (JobStatus::Scheduled, JobStatus::Suspended)
        ) {
            entry.jobs = jobs;
        }
        entry
    }

    /// Returns the ownership of a message if this host owns the message and has verified it.
    pub(crate) fn verified_ownership(&self, spool: &Spool, id: EntryId) -> Option<Ownership> {
        spool
            .ownership_of(id)
            .filter(|it| it.owner() == self.node && !self.unverified.contains_key(&id))
    }

    /// Writes the next version of a message's record, and queues it for all hosts that have the
    /// message.
    pub(crate) fn revise(
        &mut self,
        spool: &Spool,
        id: EntryId,
        next: impl FnOnce(Ownership) -> Ownership,
    ) {
        let Some((old, new)) = spool.ownership_of(id).zip(spool.revise_ownership(id, next)) else {
            return;
        };
        if let Some(former) = old.holder().filter(|host| new.hosts().all(|it| it != *host)) {
            self.peer(former).surplus.insert(id);
        }
        self.publish(id, new);
    }

    /// Queues the record of a message for all other hosts that have the message.
    pub(crate) fn publish(&mut self, id: EntryId, ownership: Ownership) {
        let surplus = self.peers.values_mut().filter(|peer| peer.surplus.contains(&id));
        surplus.for_each(|peer| peer.outbox(Lane::Changes).add(id));
        let node = self.node;
        for host in ownership.hosts().filter(|host| *host != node) {
            self.peer(host).outbox(Lane::Changes).add(id);
        }
    }

    /// Notes whether `host` has a surplus copy of a message, as an exchange of records has shown.
    /// `ownership` is `None` if either host lacks the message.
    pub(crate) fn note_copy(&mut self, host: HostId, id: EntryId, ownership: Option<Ownership>) {
        match ownership.is_some_and(|it| it.owner() == self.node && it.holder() != Some(host)) {
            true => self.peer(host).surplus.insert(id),
            false => self.peer(host).surplus.remove(&id),
        };
    }

    /// Returns the hosts that have a surplus copy of a message, with its current record.
    pub(crate) fn surplus_holders(&self, id: EntryId) -> impl Iterator<Item = HostId> {
        let has_text = move |peer: &Peer| peer.surplus.contains(&id) && !peer.lacks_record(id);
        self.peers.iter().filter(move |(_, peer)| has_text(peer)).map(|(host, _)| *host)
    }

    /// Queues a change in the spool for the hosts that have the message. Returns whether the
    /// message has ended and needs a witness for its tombstone.
    pub(crate) fn note_change(&mut self, change: RecordChange) -> bool {
        let RecordChange { id, ownership, has_ended } = change;
        // An unverified message counts as this host's, because a delivery may outlast the
        // ownership. All other changes of a copy have come from other hosts.
        let is_own = ownership.owner() == self.node || self.unverified.contains_key(&id);
        if !has_ended {
            if is_own {
                self.publish(id, ownership);
            }
            return false;
        }
        self.forget(id);
        let mut needs_witness = is_own;
        for (host, peer) in &mut self.peers {
            let was_due =
                peer.outbox(Lane::Changes).remove(id) | peer.outbox(Lane::Comparisons).remove(id);
            if peer.surplus.remove(&id)
                || was_due
                || is_own && ownership.hosts().any(|it| it == *host)
            {
                peer.outbox(Lane::Ends).add(id);
                needs_witness &= peer.is_failing(Lane::Ends);
            }
        }
        needs_witness
    }

    /// Forgets the delivery state of a message that this host no longer owns.
    pub(crate) fn forget(&mut self, id: EntryId) {
        self.active.remove(&id);
        self.marked.remove(&id);
        self.exempt.remove(&id);
        self.uncopied.remove(&id);
    }

    /// Returns whether a record results from a transfer that is not on stable storage yet.
    pub(crate) fn is_tentative(&self, id: EntryId, record: &MessageRecord) -> bool {
        self.transferring.contains(&id) && !record.is_owned_by(self.node)
    }

    /// Reports ended messages that have no reachable holder to one of `hosts`, so that each
    /// tombstone is on two disks.
    pub(crate) fn send_to_witness(&mut self, ids: &[EntryId], mut hosts: Vec<Candidate>) {
        hosts.retain(|host| !self.peer(host.id).is_failing(Lane::Ends));
        if let Some(witness) = choose_holder(&hosts, &self.peers, &[]) {
            ids.iter().for_each(|id| self.peer(witness).outbox(Lane::Ends).add(*id));
        }
    }
}
