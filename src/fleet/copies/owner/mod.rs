//! The state of a host as the owner of its messages. Pure: each event is one method, so that no
//! other event comes between a check and its consequence. The files are families of events.

pub(super) mod anti_entropy;
mod destinations;
mod dispute;
pub(super) mod intents;
mod peer;
pub(super) mod placement;
pub(super) mod reports;
#[cfg(test)]
mod tests;
pub(super) mod verification;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use mxfleet_cluster::HostId;
use mxfleet_spool::EntryId;

use self::destinations::Destinations;
use self::dispute::Dispute;
use self::intents::Isolation;
use self::peer::{Peer, Release};
use self::verification::Startup;
use super::previous::Previous;

/// Which hosts have copies of this host's messages, and which messages may be delivered.
#[derive(Debug, Default)]
pub(crate) struct Owner {
    previous: Arc<Previous>,
    peers: BTreeMap<HostId, Peer>,
    /// Messages that are being delivered, or are about to be, and when they last were. If this host
    /// is lost now, a recipient may receive them twice.
    active: HashMap<EntryId, Instant>,
    /// Messages that need no copy.
    exempt: HashSet<EntryId>,
    /// Messages that need a copy, and have none on a host that answers.
    uncopied: HashSet<EntryId>,
    /// Messages that must not be delivered before the other hosts were asked about them.
    unverified: HashSet<EntryId>,
    /// Messages that are not scheduled: another host may deliver them, or they could not be read.
    pub(crate) suspended: HashSet<EntryId>,
    pub(crate) destinations: Destinations,
    startup: Startup,
    isolation: Isolation,
    dispute: Option<Dispute>,
    /// The last survey has listed the copies of all hosts that answered.
    is_surveyed: bool,
    wake: Wake,
}

/// The tasks that have work because of an event.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wake {
    /// Messages need a copy or a check.
    pub(crate) anti_entropy: bool,
    /// A holder has something to learn.
    pub(crate) reporter: bool,
    /// Deliveries that wait for holders may have their answer.
    pub(crate) deliveries: bool,
}

impl Owner {
    pub(crate) fn new(previous: Arc<Previous>) -> Self {
        Self { destinations: Destinations::after(&previous), previous, ..Self::default() }
    }

    /// The tasks to wake because of the events since the last call.
    pub(crate) fn take_wake(&mut self) -> Wake {
        std::mem::take(&mut self.wake)
    }

    /// A host has stored a copy. `is_active`: the copy counts as a delivery intent.
    pub(crate) fn copied(&mut self, holder: HostId, id: EntryId, is_active: bool, now: Instant) {
        self.uncopied.remove(&id);
        if is_active {
            self.activate(id, now);
            self.active.insert(id, now);
        }
        let peer = self.peers.entry(holder).or_default();
        self.wake.reporter |= peer.held.is_empty();
        peer.forget_release(id);
        peer.held.insert(id);
        if !is_active && self.active.contains_key(&id) {
            peer.unannounced.insert(id);
        }
    }

    /// A host has not confirmed a copy, and should delete it. A copy that it had before stays: it
    /// may be the only one, or have been taken over, so deliveries must wait for that host.
    pub(crate) fn copy_unconfirmed(&mut self, holder: HostId, id: EntryId, is_active: bool) {
        let peer = self.peer(holder);
        if !peer.held.contains(&id) {
            let may_be_at_rest = !is_active || peer.unconfirmed.contains(&id);
            peer.release(id, Release::Surplus);
            peer.unconfirmed.extend(may_be_at_rest.then_some(id));
        }
        peer.surveys_left = peer::LATE_COPY_SURVEYS;
        self.list_again(holder);
    }

    /// A message is acknowledged without the copy that it needs.
    pub(crate) fn accepted_without_copy(&mut self, id: EntryId) {
        self.uncopied.insert(id);
    }

    /// A message needs no copy.
    pub(crate) fn exempt(&mut self, id: EntryId) {
        self.uncopied.remove(&id);
        self.exempt.insert(id);
    }

    /// A host turns out to have a copy. If that is new, its state there is unknown.
    pub(crate) fn copy_found(&mut self, holder: HostId, id: EntryId) {
        let peer = self.peers.entry(holder).or_default();
        if !peer.released.contains_key(&id) && peer.held.insert(id) {
            let is_active = self.active.contains_key(&id);
            if is_active { &mut peer.unannounced } else { &mut peer.outdated }.insert(id);
        }
    }

    /// A holder is about to become the owner of a message. It does not know of the other holders,
    /// so they get the delivery intent from this host.
    pub(crate) fn handing_over(&mut self, receiver: HostId, id: EntryId) {
        for holder in self.holders_of(id).into_iter().filter(|holder| *holder != receiver) {
            self.peer(holder).announce(id);
            self.wake.reporter = true;
        }
    }

    /// A holder has become the owner of a message.
    pub(crate) fn handed_over(&mut self, holder: HostId, id: EntryId) {
        self.peer(holder).remove(id);
    }

    /// The hosts with a copy of a message.
    pub(crate) fn holders_of(&self, id: EntryId) -> Vec<HostId> {
        self.hosts_where(|peer| peer.held.contains(&id))
    }

    /// The hosts with copies.
    pub(crate) fn holders(&self) -> Vec<HostId> {
        self.hosts_where(|peer| !peer.held.is_empty())
    }

    /// Whether a host has a copy of a message, or has not confirmed that it has none.
    pub(crate) fn may_hold(&self, holder: HostId, id: EntryId) -> bool {
        self.peers.get(&holder).is_some_and(|peer| peer.may_hold(id))
            || self.is_unlisted(holder, id)
    }

    /// Whether the last process may have stored a copy on a host that has not listed its copies.
    fn is_unlisted(&self, host: HostId, id: EntryId) -> bool {
        self.previous.is_older(id)
            && self.peers.get(&host).is_none_or(|peer| peer.process.is_none())
    }

    /// The messages that have copies, but none on these hosts.
    pub(crate) fn held_elsewhere(&self, hosts: &[HostId]) -> Vec<EntryId> {
        let copied = self.peers.values().flat_map(|peer| &peer.held);
        copied.copied().filter(|id| !self.is_held(*id, hosts)).collect()
    }

    /// Whether one of these hosts has a copy of a message.
    pub(crate) fn is_held(&self, id: EntryId, hosts: &[HostId]) -> bool {
        hosts.iter().any(|host| self.peers.get(host).is_some_and(|peer| peer.held.contains(&id)))
    }

    /// The number of messages that need a copy and have none.
    pub(crate) fn without_copy(&self) -> usize {
        self.uncopied.len()
    }

    /// Whether no host that answers has a copy about which this one has yet to decide.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_surveyed
            && self.peers.values().all(|peer| peer.is_silent || peer.released.is_empty())
    }

    fn peer(&mut self, host: HostId) -> &mut Peer {
        self.peers.entry(host).or_default()
    }

    fn hosts_where(&self, is_meant: impl Fn(&Peer) -> bool) -> Vec<HostId> {
        self.peers.iter().filter(|(_, peer)| is_meant(peer)).map(|(host, _)| *host).collect()
    }
}
