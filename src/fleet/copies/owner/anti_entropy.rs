//! Compares the queue, the copies that the owner knows of, and those that the holders have.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use mxfleet_cluster::HostId;
use mxfleet_spool::EntryId;

use super::Owner;
use super::peer::Release;
use crate::copies::evidence::Activity;
use crate::copies::messages::Listed;

/// A listing of the copies on a host, in progress.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) holder: HostId,
    /// The copies that it had before, and has not listed yet.
    unseen: HashSet<EntryId>,
    /// Copies of messages that this host does not have.
    orphans: Vec<EntryId>,
}

impl Owner {
    /// No host answers, and there is no quorum. Returns whether that is new.
    pub(crate) fn cut_off(&mut self) -> bool {
        !std::mem::replace(&mut self.isolation.is_cut_off, true)
    }

    /// All hosts were asked. `is_complete`: the copies of those that answered are known.
    pub(crate) fn surveyed(&mut self, is_complete: bool, is_cut_off: bool) {
        (self.is_surveyed, self.isolation.is_cut_off) = (is_complete, is_cut_off);
    }

    /// A host has answered with this status. Returns a listing if its copies may have changed.
    pub(crate) fn answered(
        &mut self,
        holder: HostId,
        process: u64,
        version: u64,
    ) -> Option<Listing> {
        let peer = self.peers.entry(holder).or_default();
        peer.version.take_if(|_| peer.surveys_left == 1);
        peer.surveys_left = peer.surveys_left.saturating_sub(1);
        if (peer.process, peer.version.replace(version)) == (Some(process), Some(version)) {
            return None;
        }
        if peer.process.is_some_and(|before| before != process) {
            // It has forgotten which of them are active.
            peer.outdated.extend(peer.held.iter().filter(|id| !self.active.contains_key(id)));
        }
        Some(Listing { holder, unseen: peer.held.clone(), orphans: Vec::new() })
    }

    /// A host has listed a copy. `open`: the recipients without an outcome, if this host owns it.
    pub(crate) fn listed(&mut self, listing: &mut Listing, copy: Listed, open: Option<u64>) {
        let (holder, id) = (listing.holder, copy.id);
        let Some(open) = open else {
            return listing.orphans.extend((!copy.is_outgoing).then_some(id));
        };
        let is_known = listing.unseen.remove(&id) || !self.previous.is_older(id);
        if !is_known && !self.peer(holder).is_checked {
            self.startup.note_copy(id, copy.activity, copy.open < open);
        }
        self.copy_found(holder, id);
        let peer = self.peer(holder);
        if copy.activity == Activity::Unreported && copy.open == open && peer.outdated.contains(&id)
        {
            peer.unchanged.insert(id);
        }
    }

    /// A host has listed all its copies. Returns those of messages that this host does not have.
    pub(crate) fn listed_all(
        &mut self,
        listing: Listing,
        owns: impl Fn(EntryId) -> bool,
    ) -> Vec<EntryId> {
        for id in listing.unseen {
            match owns(id) {
                true => self.copy_missing(listing.holder, id),
                false => drop(self.peer(listing.holder).remove(id)),
            }
        }
        listing.orphans
    }

    /// A third host may own the messages of orphans at `holder`. Returns whether they wait for
    /// another listing, which they do for `limit` at most.
    pub(crate) fn postpone(&mut self, holder: HostId, limit: Duration, now: Instant) -> bool {
        let waits = now - *self.peer(holder).postponed_since.get_or_insert(now) < limit;
        if waits {
            self.list_again(holder);
        }
        waits
    }

    /// This host has compared all copies that a process of another one has listed. Returns whether
    /// it has decided about all of them.
    pub(crate) fn reconciled(&mut self, holder: HostId, process: u64) -> bool {
        let peer = self.peer(holder);
        peer.process = Some(process);
        peer.postponed_since.take_if(|_| peer.version.is_some());
        peer.postponed_since.is_none()
    }

    /// The hosts for which it has, with their process at that time.
    pub(crate) fn reconciled_with(&self) -> Vec<(HostId, u64)> {
        let decided = self.peers.iter().filter(|(_, peer)| peer.postponed_since.is_none());
        decided.filter_map(|(host, peer)| Some((*host, peer.process?))).collect()
    }

    /// List the copies on a host in the next survey, even if a listing is in progress.
    pub(crate) fn list_again(&mut self, holder: HostId) {
        self.peer(holder).version = None;
    }

    /// The same for all hosts.
    pub(crate) fn list_all_again(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.version = None);
    }

    /// Keep these exemptions, and decide again about all other messages.
    pub(crate) fn keep_exempt(&mut self, is_kept: impl Fn(EntryId) -> bool) {
        self.exempt.retain(|id| is_kept(*id));
    }

    /// Hosts have left the fleet with their copies.
    pub(crate) fn forget_hosts(&mut self, is_gone: impl Fn(HostId) -> bool) {
        self.peers.retain(|host, _| !is_gone(*host));
    }

    /// Messages have left this host without a tombstone. Returns their copies, which are forgotten.
    pub(crate) fn departed(
        &mut self,
        ids: impl Iterator<Item = EntryId>,
    ) -> BTreeMap<HostId, Vec<EntryId>> {
        let mut copies = BTreeMap::<HostId, Vec<EntryId>>::new();
        for id in ids {
            self.active.remove(&id);
            self.uncopied.remove(&id);
            for holder in self.holders_of(id) {
                self.peer(holder).remove(id);
                copies.entry(holder).or_default().push(id);
            }
        }
        copies
    }

    /// Those of `ids` that need a copy and have none on these hosts.
    pub(crate) fn lacking(&self, ids: &[EntryId], hosts: &[HostId]) -> Vec<EntryId> {
        let is_lacking = |id: &EntryId| !self.exempt.contains(id) && !self.is_held(*id, hosts);
        ids.iter().copied().filter(is_lacking).collect()
    }

    /// These messages lack a copy. Returns those to copy now. `counts`: whether a message without a
    /// copy is still a problem.
    pub(crate) fn recount(
        &mut self,
        mut lacking: Vec<EntryId>,
        counts: impl Fn(EntryId) -> bool,
    ) -> Vec<EntryId> {
        let is_held = |id: &EntryId| self.peers.values().any(|peer| peer.held.contains(id));
        self.uncopied.retain(|id| counts(*id) && !is_held(id));
        self.uncopied.extend(lacking.iter().filter(|id| counts(**id)));
        // A new copy would show the next process a message that certainly waits for its delivery.
        lacking.retain(|id| !self.suspended.contains(id) && !self.unverified.contains(id));
        lacking
    }

    /// Release copies on other hosts than these, if these have one, too. Copies on a host that
    /// `leaves` and cannot be replaced are released nevertheless.
    pub(crate) fn release_others(&mut self, hosts: &[HostId], leaves: impl Fn(HostId) -> bool) {
        for holder in self.holders().into_iter().filter(|holder| !hosts.contains(holder)) {
            let is_last = leaves(holder);
            for id in self.peer(holder).held.clone() {
                if is_last || self.exempt.contains(&id) || self.is_held(id, hosts) {
                    self.peer(holder).release(id, Release::Surplus);
                }
            }
        }
    }
}
