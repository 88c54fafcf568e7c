//! The work that follows from changes of records. It is only in memory: after a restart, all
//! messages are verified and all digests are compared.
//!
//! Each event is one method under one lock. It may change the index of the spool, but never waits.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_cluster::HostId;
use mxfleet_cluster::settings::CopyRule;
use mxfleet_spool::{EntryId, MessageRecord, Ownership, RecordChange, Spool};
use tokio::sync::Notify;

use super::messages::Takeover;
use super::peer::{Lane, Peer};
use super::placement::{Candidate, Placement};

/// The state of copies on one host, apart from the records.
#[derive(Debug, Default)]
pub(crate) struct Tracker {
    /// The ID of this host.
    pub(crate) node: HostId,
    pub(crate) peers: BTreeMap<HostId, Peer>,
    pub(crate) placement: Placement,
    /// The messages that this process has accepted or unparked, and not parked since.
    pub(crate) active: HashMap<EntryId, Active>,
    /// Roughly the deliveries of the last second, for each destination.
    pub(crate) pace: HashMap<Destination, usize>,
    /// The messages that are not delivered before the other hosts were asked about them.
    pub(crate) unverified: BTreeMap<EntryId, Unverified>,
    /// The number of those that have waited for longer than is usual.
    pub(crate) isolated: usize,
    /// The messages that are delivered although this host may be lost: their wait is over.
    pub(crate) overdue: HashSet<EntryId>,
    /// The messages that this process has marked because it could not unpark them on both disks.
    pub(crate) marked: HashSet<EntryId>,
    /// The messages that are being transferred to another host.
    pub(crate) transferring: HashSet<EntryId>,
    /// The copies whose owner has answered that it lacks the message.
    pub(crate) disowned: BTreeSet<EntryId>,
    /// The messages that need a copy, and have none on a host that answers.
    pub(crate) uncopied: HashSet<EntryId>,
    /// The messages whose domains have turned out to want no copy.
    pub(crate) exempt: HashSet<EntryId>,
    /// How long this process has been at work. The time in which it was frozen does not count.
    pub(crate) uptime: Duration,
    /// The value of `uptime` when a quorum last confirmed the state of this host.
    pub(crate) current_at: Duration,
    /// The first and the last Raft index at which this host was declared lost, until all messages
    /// from that time are verified.
    pub(crate) losses: Option<(u64, u64)>,
    /// Another host knows that this disk has lost data.
    pub(crate) has_lost_data: bool,
    /// What this host has taken over recently, the newest first.
    pub(crate) takeovers: Vec<Takeover>,
    /// There is something new to verify.
    pub(crate) doubted: Arc<Notify>,
}

/// A message that is not parked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Active {
    /// When it was accepted or unparked.
    pub(crate) since: Instant,
    /// When it was last being delivered, or about to be.
    pub(crate) used: Instant,
    pub(crate) stage: Stage,
}

/// How far a message is on its way from being parked to being sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Unparked,
    /// This disk does not have it as parked.
    Synced,
    /// Nor does its holder.
    Confirmed,
    /// A delivery has begun.
    Sent,
}

/// A message of which another host may have a newer record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Unverified {
    pub(crate) jobs: Jobs,
    pub(crate) cause: Cause,
    /// The value of [`Tracker::uptime`] when its wait began.
    pub(crate) since: Duration,
}

/// Why a message must be verified, the weakest reason first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// Its record has changed, or its holder has not confirmed that record.
    Record,
    /// It was in the spool when this process started.
    Start,
    /// Another host has transferred it to this one.
    Transfer,
    /// This host was declared lost.
    Loss,
}

/// What the scheduler has of an unverified message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Jobs {
    /// Jobs that match its record.
    Scheduled,
    /// The same, but they are withdrawn as soon as none of them runs.
    Suspended,
    /// Jobs that must be withdrawn, if there are any.
    Outdated,
    Withdrawing,
    /// No jobs, and the spool has all results.
    Withdrawn,
}

impl Tracker {
    pub(crate) fn peer(&mut self, host: HostId) -> &mut Peer {
        self.peers.entry(host).or_default()
    }

    /// Stop delivering a message until it is verified. `jobs` applies if it was not unverified yet,
    /// or if it leads to a withdrawal.
    pub(crate) fn doubt(&mut self, id: EntryId, cause: Cause, jobs: Jobs) -> &mut Unverified {
        self.doubted.notify_one();
        let entry =
            self.unverified.entry(id).or_insert(Unverified { jobs, cause, since: self.uptime });
        entry.cause = entry.cause.max(cause);
        if matches!((entry.jobs, jobs), (_, Jobs::Outdated) | (Jobs::Scheduled, Jobs::Suspended)) {
            entry.jobs = jobs;
        }
        entry
    }

    /// The ownership of a message that this host owns and has verified.
    pub(crate) fn owned(&self, spool: &Spool, id: EntryId) -> Option<Ownership> {
        spool
            .ownership_of(id)
            .filter(|it| it.owner() == self.node && !self.unverified.contains_key(&id))
    }

    /// Write the next version of a record, and send it to all hosts that have the message.
    pub(crate) fn revise(
        &mut self,
        spool: &Spool,
        id: EntryId,
        next: impl FnOnce(Ownership) -> Ownership,
    ) {
        let Some((old, new)) = spool.ownership_of(id).zip(spool.revise(id, next)) else { return };
        if let Some(former) = old.holder().filter(|host| new.hosts().all(|it| it != *host)) {
            self.peer(former).surplus.insert(id);
        }
        self.publish(id, new);
    }

    /// Send the record of a message to all hosts that have it.
    pub(crate) fn publish(&mut self, id: EntryId, ownership: Ownership) {
        let surplus = self.peers.values_mut().filter(|peer| peer.surplus.contains(&id));
        surplus.for_each(|peer| peer.outbox(Lane::Changes).add(id));
        let node = self.node;
        for host in ownership.hosts().filter(|host| *host != node) {
            self.peer(host).outbox(Lane::Changes).add(id);
        }
    }

    /// An exchange has shown whether a host has a message. `ownership` is `None` if either lacks it.
    pub(crate) fn note_copy(&mut self, host: HostId, id: EntryId, ownership: Option<Ownership>) {
        match ownership.is_some_and(|it| it.owner() == self.node && it.holder() != Some(host)) {
            true => self.peer(host).surplus.insert(id),
            false => self.peer(host).surplus.remove(&id),
        };
    }

    /// The spool has noted a change. Returns whether it is an end that needs a witness.
    pub(crate) fn changed(&mut self, change: RecordChange) -> bool {
        let RecordChange { id, ownership, has_ended } = change;
        // A delivery may outlast the ownership. Other changes of a copy have come from other hosts.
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
                needs_witness &= peer.fails(Lane::Ends);
            }
        }
        needs_witness
    }

    /// This host does not own a message any more.
    pub(crate) fn forget(&mut self, id: EntryId) {
        self.active.remove(&id);
        self.marked.remove(&id);
        self.exempt.remove(&id);
        self.uncopied.remove(&id);
    }

    /// Whether a record is that of a transfer which is not on stable storage yet.
    pub(crate) fn is_tentative(&self, id: EntryId, record: &MessageRecord) -> bool {
        self.transferring.contains(&id) && !record.is_owned_by(self.node)
    }

    /// Send ends that no holder gets to one of `hosts`, so that each tombstone is on two disks.
    pub(crate) fn send_to_witness(&mut self, ids: &[EntryId], hosts: &[Candidate]) {
        let failing = self.peers.iter().filter(|(_, peer)| peer.fails(Lane::Ends));
        let failing = Vec::from_iter(failing.map(|(host, _)| *host));
        if let Some(witness) = self.placement.choose_holder(hosts, &failing, CopyRule::Require) {
            ids.iter().for_each(|id| self.peer(witness).outbox(Lane::Ends).add(*id));
        }
    }
}
