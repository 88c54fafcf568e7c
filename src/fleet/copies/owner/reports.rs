//! What the holders must learn: delivery intents, tombstones, and the results of waiting messages.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use mxfleet_cluster::HostId;
use mxfleet_cluster::settings::CopyRule;
use mxfleet_spool::EntryId;

use super::Owner;
use super::intents::patience;
use super::peer::Release;
use super::placement::Candidate;
use crate::copies::messages::IDS_MAX;

/// A message counts as active until it was not delivered for this long. By then the spool has
/// usually synced the results.
pub(crate) const SETTLED_AFTER: Duration = Duration::from_secs(1);
/// Waiting messages in one report. Each must be read.
const STATES_MAX: usize = 200;

/// Copies that a host should delete.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Releases {
    pub(crate) surplus: Vec<EntryId>,
    pub(crate) ended: Vec<EntryId>,
}

impl Owner {
    /// These messages were being delivered since the last call, or are next.
    pub(crate) fn delivering(&mut self, ids: impl IntoIterator<Item = EntryId>, now: Instant) {
        ids.into_iter().for_each(|id| self.activate(id, now));
        // A delivery that waits for a distant holder would have to declare its intent anew.
        let is_awaited = |id: &EntryId| {
            self.peers.values().any(|peer| !peer.is_silent && peer.unannounced.contains(id))
        };
        let settled =
            self.active.extract_if(|id, last| now - *last >= SETTLED_AFTER && !is_awaited(id));
        let settled: Vec<EntryId> = settled.map(|(id, _)| id).collect();
        self.outdate(&settled);
    }

    /// The holders of messages lack their state. That of an active one is reported when it waits.
    pub(crate) fn outdate(&mut self, ids: &[EntryId]) {
        for id in ids.iter().filter(|id| !self.active.contains_key(id)) {
            for peer in self.peers.values_mut().filter(|peer| peer.held.contains(id)) {
                peer.unannounced.remove(id);
                peer.outdated.insert(*id);
            }
        }
    }

    /// Messages have ended. One of `hosts` gets the tombstones that no holder gets, as a witness,
    /// so that each is on two disks.
    pub(crate) fn ended(&mut self, ids: &[EntryId], hosts: &[Candidate]) {
        let witness = self.choose_witness(hosts);
        for id in ids.iter().copied() {
            self.active.remove(&id);
            self.uncopied.remove(&id);
            let mut is_witnessed = false;
            for peer in self.peers.values_mut().filter(|peer| peer.may_hold(id)) {
                peer.release(id, Release::Ended);
                is_witnessed |= !peer.is_silent;
            }
            if let Some(witness) = witness.filter(|_| !is_witnessed) {
                self.send_tombstones(witness, &[id]);
            }
        }
    }

    /// A host must learn that these messages have ended.
    pub(crate) fn send_tombstones(&mut self, host: HostId, ids: &[EntryId]) {
        ids.iter().for_each(|id| self.peer(host).release(*id, Release::Ended));
    }

    fn choose_witness(&self, hosts: &[Candidate]) -> Option<HostId> {
        self.choose_holder(hosts, &self.hosts_where(|peer| peer.is_silent), CopyRule::Prefer)
    }

    /// The hosts that have something to learn, or may answer again. States count only
    /// `with_states`.
    pub(crate) fn uninformed(&self, with_states: bool) -> Vec<HostId> {
        self.hosts_where(|peer| {
            !peer.unannounced.is_empty()
                || !peer.released.is_empty()
                || peer.is_silent
                || (with_states && peer.is_checked && !peer.outdated.is_empty())
        })
    }

    /// The next delivery intents for a host; `None` if it need not be called. A silent one is
    /// called even without any.
    pub(crate) fn intents_for(&self, holder: HostId) -> Option<Vec<EntryId>> {
        let peer = self.peers.get(&holder).filter(|it| it.is_silent || !it.unannounced.is_empty());
        Some(peer?.unannounced.iter().copied().take(IDS_MAX).collect())
    }

    /// A host has received these intents, and has no copies of those messages that are `missing`.
    pub(crate) fn intents_received(
        &mut self,
        holder: HostId,
        ids: &[EntryId],
        missing: &[EntryId],
        round_trip: Duration,
    ) {
        let peer = self.peer(holder);
        peer.is_silent = round_trip >= patience();
        for id in ids {
            peer.unannounced.remove(id);
        }
        // One of the two has gone back in time, like a virtual machine with its memory.
        for id in missing {
            self.copy_missing(holder, *id);
            self.list_again(holder);
            self.wake.anti_entropy = true;
        }
        self.wake.deliveries = true;
    }

    /// The next copies that a host should delete. `owns`: whether this host has a message.
    pub(crate) fn releases_for(
        &mut self,
        holder: HostId,
        owns: impl Fn(EntryId) -> bool,
    ) -> Releases {
        let (mut releases, mut departed) = (Releases::default(), Vec::new());
        for (id, why) in self.peer(holder).released.iter().take(IDS_MAX) {
            match why {
                Release::Ended => releases.ended.push(*id),
                Release::Surplus if owns(*id) => releases.surplus.push(*id),
                Release::Surplus => departed.push(*id),
            }
        }
        for id in departed {
            self.peer(holder).forget_release(id);
            self.list_again(holder); // its copy may be the only one now
        }
        releases
    }

    /// A host has deleted these copies.
    pub(crate) fn released(&mut self, holder: HostId, releases: &Releases) {
        let peer = self.peer(holder);
        releases.surplus.iter().for_each(|id| peer.confirm(*id, Release::Surplus));
        releases.ended.iter().for_each(|id| peer.confirm(*id, Release::Ended));
        self.wake.deliveries |= !releases.surplus.is_empty();
    }

    /// The next messages of which a host only needs to learn that they wait. Until then, a takeover
    /// would mark them. Their states follow later, because it takes long to read a large queue.
    pub(crate) fn take_unchanged(&mut self, holder: HostId) -> Vec<EntryId> {
        let peer = self.peer(holder);
        take(&mut peer.unchanged, if peer.is_checked { IDS_MAX } else { 0 })
    }

    /// The next messages whose state a host lacks. If it does not receive them, call
    /// [`Owner::outdate`].
    pub(crate) fn take_outdated(&mut self, holder: HostId) -> Vec<EntryId> {
        // Until the messages of the last process are marked, it must remember their intents.
        let peer = self.peer(holder);
        take(&mut peer.outdated, if peer.is_checked { STATES_MAX } else { 0 })
    }

    /// A host does not answer. Deliveries go on without it, and one of `hosts` gets its tombstones.
    pub(crate) fn report_failed(&mut self, holder: HostId, hosts: &[Candidate]) {
        self.peer(holder).is_silent = true;
        if let Some(witness) = self.choose_witness(hosts) {
            let ended = self.peer(holder).released.iter().filter(|it| *it.1 == Release::Ended);
            let ended: Vec<EntryId> = ended.map(|(id, _)| *id).collect();
            self.send_tombstones(witness, &ended);
        }
        self.wake.deliveries = true;
    }

    /// Whether deliveries go on without a host.
    pub(crate) fn is_silent(&self, holder: HostId) -> bool {
        self.peers.get(&holder).is_some_and(|peer| peer.is_silent)
    }
}

fn take(all: &mut HashSet<EntryId>, most: usize) -> Vec<EntryId> {
    let ids = all.extract_if(|_| true).take(most).collect();
    if all.is_empty() {
        all.shrink_to_fit(); // after a restart it has all messages
    }
    ids
}
