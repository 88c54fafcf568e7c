//! Which hosts have copies of this host's messages, and what they have yet to learn. Pure.

pub(super) mod placement;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use mxfleet_cluster::HostId;
use mxfleet_spool::EntryId;

/// A message counts as active until it was not delivered for this long. By then the spool has
/// recorded the results.
pub(crate) const SETTLED_AFTER: Duration = Duration::from_secs(1);

/// The copies of this host's messages.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// By the ID of the holder.
    holders: BTreeMap<HostId, AtHolder>,
    /// Messages that are being delivered, or are about to be, and when they last were. If this host
    /// is lost now, a recipient may receive them twice.
    active: HashMap<EntryId, Instant>,
    /// Messages that need no copy.
    exempt: HashSet<EntryId>,
    /// Messages that need a copy, and have none on a host that answers.
    uncopied: HashSet<EntryId>,
    /// Messages that must not be delivered before the other hosts were asked about them.
    pub(crate) unverified: HashSet<EntryId>,
    /// The other hosts were asked about the messages of the last process.
    pub(crate) is_checked: bool,
}

/// Why a copy is not needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Release {
    /// This host has the message, and another copy if it needs one.
    Surplus,
    /// The message has ended.
    Ended,
}

/// Whether the holders of a message know that it is being delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Announcement {
    /// All of them do, or there are none.
    Confirmed,
    /// One has yet to answer.
    Awaited,
    /// One does not answer.
    Unanswered,
    /// One lacks its copy, perhaps because the message has ended.
    Unverified,
}

/// The copies on one host.
#[derive(Debug, Default)]
struct AtHolder {
    held: HashSet<EntryId>,
    /// Copies that it has yet to delete.
    released: HashMap<EntryId, Release>,
    /// Active messages that it considers waiting.
    unannounced: HashSet<EntryId>,
    /// Waiting messages whose state it lacks.
    outdated: HashSet<EntryId>,
    /// It did not answer in time, so deliveries do not wait for it.
    is_silent: bool,
}

impl AtHolder {
    /// Returns whether it had a copy.
    fn remove(&mut self, id: EntryId) -> bool {
        self.unannounced.remove(&id);
        self.outdated.remove(&id);
        self.held.remove(&id)
    }

    fn release(&mut self, id: EntryId, why: Release) {
        self.remove(id);
        if why == Release::Ended || !self.released.contains_key(&id) {
            self.released.insert(id, why);
        }
    }

    fn may_hold(&self, id: EntryId) -> bool {
        self.held.contains(&id) || self.released.contains_key(&id)
    }
}

impl Ledger {
    /// A host has stored a copy. `active`: the time, if it considers the message active.
    pub(crate) fn add(&mut self, holder: HostId, id: EntryId, active: Option<Instant>) {
        self.uncopied.remove(&id);
        let Some(now) = active else {
            let at = self.holders.entry(holder).or_default();
            at.released.remove(&id);
            at.held.insert(id);
            return at.unannounced.extend(self.active.contains_key(&id).then_some(id));
        };
        self.activate(id, now);
        self.active.insert(id, now);
        let at = self.holders.entry(holder).or_default();
        at.released.remove(&id);
        at.held.insert(id);
    }

    /// A host has listed a copy. If it is new to the ledger, its state there is unknown.
    pub(crate) fn add_listed(&mut self, holder: HostId, id: EntryId) {
        let at = self.holders.entry(holder).or_default();
        if !at.released.contains_key(&id) && at.held.insert(id) {
            let is_active = self.active.contains_key(&id);
            if is_active { &mut at.unannounced } else { &mut at.outdated }.insert(id);
        }
    }

    /// Whether there are no copies.
    pub(crate) fn is_empty(&self) -> bool {
        self.holders.values().all(|at| at.held.is_empty() && at.released.is_empty())
    }

    /// A host should delete a copy that it has, or may have.
    pub(crate) fn release(&mut self, holder: HostId, id: EntryId, why: Release) {
        self.holders.entry(holder).or_default().release(id, why);
    }

    /// A host has not confirmed a copy, and should delete it. A copy that it had before stays in
    /// the ledger: it may be the only one, or have been taken over, so deliveries must wait for it.
    pub(crate) fn release_unconfirmed(&mut self, holder: HostId, id: EntryId) {
        if !self.holders(id).contains(&holder) {
            self.release(holder, id, Release::Surplus);
        }
    }

    /// A message has ended. The `witness` learns of it if no holder does.
    pub(crate) fn finish(&mut self, id: EntryId, witness: Option<HostId>) {
        self.active.remove(&id);
        self.uncopied.remove(&id);
        let mut is_witnessed = false;
        for at in self.holders.values_mut().filter(|at| at.may_hold(id)) {
            at.release(id, Release::Ended);
            is_witnessed |= !at.is_silent;
        }
        if let Some(witness) = witness.filter(|_| !is_witnessed) {
            self.release(witness, id, Release::Ended);
        }
    }

    /// A message has left this host without an end. Returns its holders, which are forgotten.
    pub(crate) fn depart(&mut self, id: EntryId) -> Vec<HostId> {
        self.active.remove(&id);
        self.uncopied.remove(&id);
        self.holders
            .iter_mut()
            .filter_map(|(holder, at)| at.remove(id).then_some(*holder))
            .collect()
    }

    /// Add messages without a copy, and keep those that `is_kept` and that still have none.
    pub(crate) fn recount(&mut self, uncopied: Vec<EntryId>, is_kept: impl Fn(EntryId) -> bool) {
        let holders = &self.holders;
        let is_held = |id: &EntryId| holders.values().any(|at| at.held.contains(id));
        self.uncopied.retain(|id| is_kept(*id) && !is_held(id));
        self.uncopied.extend(uncopied);
    }

    /// The messages that need a copy and have none.
    pub(crate) fn uncopied(&mut self) -> &mut HashSet<EntryId> {
        &mut self.uncopied
    }

    /// A message is being delivered, or is about to be.
    pub(crate) fn activate(&mut self, id: EntryId, now: Instant) {
        if let Some(last) = self.active.get_mut(&id) {
            *last = now;
            return;
        }
        for at in self.holders.values_mut().filter(|at| at.held.contains(&id)) {
            self.active.insert(id, now);
            at.outdated.remove(&id);
            at.unannounced.insert(id);
        }
    }

    /// Messages that have waited for a while are no longer active.
    pub(crate) fn settle(&mut self, now: Instant) {
        let is_settled = |at: Instant| now.saturating_duration_since(at) >= SETTLED_AFTER;
        let settled = self.active.extract_if(|_, at| is_settled(*at)).map(|(id, _)| id);
        let settled: Vec<EntryId> = settled.collect();
        settled.into_iter().for_each(|id| self.outdate(id));
    }

    /// The holders of a message lack its state. That of an active one is reported when it waits.
    pub(crate) fn outdate(&mut self, id: EntryId) {
        if self.active.contains_key(&id) {
            return;
        }
        for at in self.holders.values_mut().filter(|at| at.held.contains(&id)) {
            at.unannounced.remove(&id);
            at.outdated.insert(id);
        }
    }

    /// The same for all copies on a host, which may have restarted.
    pub(crate) fn outdate_all(&mut self, holder: HostId) {
        if let Some(at) = self.holders.get_mut(&holder) {
            at.outdated.extend(at.held.iter().filter(|id| !self.active.contains_key(id)));
        }
    }

    /// A message needs no copy.
    pub(crate) fn exempt(&mut self, id: EntryId) {
        self.uncopied.remove(&id);
        self.exempt.insert(id);
    }

    /// Keep these exemptions, and decide again about all other messages.
    pub(crate) fn keep_exempt(&mut self, is_kept: impl Fn(EntryId) -> bool) {
        self.exempt.retain(|id| is_kept(*id));
    }

    /// The hosts with a copy of a message.
    pub(crate) fn holders(&self, id: EntryId) -> Vec<HostId> {
        self.hosts_where(|at| at.held.contains(&id))
    }

    /// Whether a host has a copy of a message, or has not confirmed that it has deleted it.
    pub(crate) fn may_hold(&self, holder: HostId, id: EntryId) -> bool {
        self.holders.get(&holder).is_some_and(|at| at.may_hold(id))
    }

    /// The hosts that do not answer.
    pub(crate) fn silent(&self) -> Vec<HostId> {
        self.hosts_where(|at| at.is_silent)
    }

    /// Whether a host that answers has yet to delete copies.
    pub(crate) fn must_release(&self) -> bool {
        self.holders.values().any(|at| !at.is_silent && !at.released.is_empty())
    }

    /// The hosts with copies.
    pub(crate) fn hosts(&self) -> Vec<HostId> {
        self.hosts_where(|at| !at.held.is_empty())
    }

    /// The hosts that have something to learn, or may answer again. States count only
    /// `with_states`.
    pub(crate) fn uninformed(&self, with_states: bool) -> Vec<HostId> {
        self.hosts_where(|at| {
            !at.unannounced.is_empty()
                || !at.released.is_empty()
                || at.is_silent
                || (with_states && !at.outdated.is_empty())
        })
    }

    fn hosts_where(&self, is_meant: impl Fn(&AtHolder) -> bool) -> Vec<HostId> {
        self.holders.iter().filter(|(_, at)| is_meant(at)).map(|(holder, _)| *holder).collect()
    }

    /// All messages with copies.
    pub(crate) fn copied(&self) -> Vec<EntryId> {
        self.holders.values().flat_map(|at| &at.held).copied().collect()
    }

    /// Messages whose only copies are on such hosts.
    pub(crate) fn held_by(&self, is_meant: impl Fn(HostId) -> bool) -> Vec<EntryId> {
        let others: HashSet<HostId> =
            self.holders.keys().copied().filter(|h| !is_meant(*h)).collect();
        let meant = self.holders.iter().filter(|(holder, _)| is_meant(**holder));
        let ids = meant.flat_map(|(_, at)| at.held.iter().copied());
        ids.filter(|id| !self.is_held(*id, &others)).collect()
    }

    /// Those of `ids` that need a copy and have none on these hosts.
    pub(crate) fn missing(&self, ids: &[EntryId], hosts: &HashSet<HostId>) -> Vec<EntryId> {
        let is_missing = |id: &EntryId| !self.exempt.contains(id) && !self.is_held(*id, hosts);
        ids.iter().copied().filter(is_missing).collect()
    }

    fn is_held(&self, id: EntryId, hosts: &HashSet<HostId>) -> bool {
        hosts.iter().any(|host| self.holders.get(host).is_some_and(|at| at.held.contains(&id)))
    }

    /// Release copies on other hosts than these, if these have one, too. Copies on a host that
    /// `leaves` and cannot be replaced are released nevertheless.
    pub(crate) fn release_others(
        &mut self,
        hosts: &HashSet<HostId>,
        leaves: impl Fn(HostId) -> bool,
    ) {
        for holder in self.hosts().into_iter().filter(|holder| !hosts.contains(holder)) {
            let is_last = leaves(holder);
            for id in self.held_at(holder) {
                if is_last || self.exempt.contains(&id) || self.is_held(id, hosts) {
                    self.release(holder, id, Release::Surplus);
                }
            }
        }
    }

    /// At most `most` messages of which a host must learn that they are active; `None` if it need
    /// not be called. A silent one is called even without any.
    pub(crate) fn unannounced(&self, holder: HostId, most: usize) -> Option<Vec<EntryId>> {
        let at = self.holders.get(&holder).filter(|at| at.is_silent || !at.unannounced.is_empty());
        Some(at?.unannounced.iter().copied().take(most).collect())
    }

    /// The delivery of a message is about to begin. `is_older`: it is from the last process.
    pub(crate) fn announce(&mut self, id: EntryId, is_older: bool, now: Instant) -> Announcement {
        if self.unverified.contains(&id) {
            return Announcement::Unverified;
        }
        if is_older && !self.is_checked {
            return Announcement::Awaited;
        }
        self.activate(id, now);
        let uninformed = || self.holders.values().filter(|at| at.unannounced.contains(&id));
        if uninformed().any(|at| !at.is_silent) {
            return Announcement::Awaited;
        }
        uninformed().next().map_or(Announcement::Confirmed, |_| Announcement::Unanswered)
    }

    /// A message has waited too long for its holders. Others do not wait for them.
    pub(crate) fn stop_awaiting(&mut self, id: EntryId) {
        self.holders.values_mut().for_each(|at| at.is_silent |= at.unannounced.contains(&id));
    }

    /// Whether deliveries may be waiting for a host.
    pub(crate) fn is_awaited(&self, holder: HostId) -> bool {
        self.holders.get(&holder).is_some_and(|at| !at.is_silent && !at.unannounced.is_empty())
    }

    /// Note whether a host has answered in time. If not, the `witness` learns of its ends.
    pub(crate) fn note_answer(
        &mut self,
        holder: HostId,
        is_in_time: bool,
        witness: Option<HostId>,
    ) {
        let Some(at) = self.holders.get_mut(&holder) else { return };
        at.is_silent = !is_in_time;
        if let Some(witness) = witness {
            let ended = self.released(holder, usize::MAX).1;
            ended.into_iter().for_each(|id| self.release(witness, id, Release::Ended));
        }
    }

    /// A host has learned that these messages are active.
    pub(crate) fn announced(&mut self, holder: HostId, ids: &[EntryId]) {
        if let Some(at) = self.holders.get_mut(&holder) {
            for id in ids {
                at.unannounced.remove(id);
            }
        }
    }

    /// At most `most` messages whose state a host lacks. If it does not receive them, call
    /// [`Ledger::outdate`].
    pub(crate) fn take_outdated(&mut self, holder: HostId, most: usize) -> Vec<EntryId> {
        let Some(at) = self.holders.get_mut(&holder) else { return Vec::new() };
        let ids = at.outdated.extract_if(|_| true).take(most).collect();
        if at.outdated.is_empty() {
            at.outdated.shrink_to_fit(); // after a restart it has all messages
        }
        ids
    }

    /// At most `most` copies that a host should delete: surplus ones, and those of ended messages.
    pub(crate) fn released(&self, holder: HostId, most: usize) -> (Vec<EntryId>, Vec<EntryId>) {
        let released = self.holders.get(&holder).into_iter().flat_map(|at| &at.released);
        let (mut surplus, mut ended) = (Vec::new(), Vec::new());
        for (id, why) in released.take(most) {
            match why {
                Release::Surplus => surplus.push(*id),
                Release::Ended => ended.push(*id),
            }
        }
        (surplus, ended)
    }

    /// The copies that a host has.
    pub(crate) fn held_at(&self, holder: HostId) -> HashSet<EntryId> {
        self.holders.get(&holder).map(|at| at.held.clone()).unwrap_or_default()
    }

    /// A host lacks the copies of these messages, perhaps because it has taken them over. This is
    /// one step: a message without a holder and without doubt could be delivered at once.
    pub(crate) fn miss(&mut self, holder: HostId, ids: &[EntryId]) {
        self.remove(holder, ids.iter().copied());
        self.unverified.extend(ids);
    }

    /// A host has lost these copies.
    pub(crate) fn remove(&mut self, holder: HostId, ids: impl Iterator<Item = EntryId>) {
        if let Some(at) = self.holders.get_mut(&holder) {
            for id in ids {
                at.remove(id);
            }
        }
    }

    /// A host has deleted these copies for this reason.
    pub(crate) fn confirm(&mut self, holder: HostId, ids: &[EntryId], why: Release) {
        let Some(at) = self.holders.get_mut(&holder) else { return };
        for id in ids {
            match at.released.get(id) {
                Some(now) if *now == why => drop(at.released.remove(id)),
                // It has ended meanwhile, which the host has yet to record.
                Some(_) => {}
                // A copy was stored there meanwhile, perhaps after this release: repeat it.
                None if why == Release::Ended && at.held.contains(id) => at.release(*id, why),
                // It was copied there again meanwhile, and that copy may be deleted, too.
                None => drop(at.remove(*id)),
            }
        }
    }

    /// A host has left the fleet with its copies.
    pub(crate) fn forget(&mut self, is_gone: impl Fn(HostId) -> bool) {
        self.holders.retain(|holder, _| !is_gone(*holder));
    }
}

#[cfg(test)]
mod tests;
