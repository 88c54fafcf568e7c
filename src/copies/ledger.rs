//! Which hosts have copies of this host's messages, and what they have yet to learn. Pure.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use crate::spool::EntryId;

/// A message counts as active until it was not delivered for this long. By then the spool has
/// recorded the results.
pub(super) const SETTLED_AFTER: Duration = Duration::from_secs(1);

/// The copies of this host's messages.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// By the ID of the holder.
    holders: BTreeMap<u64, AtHolder>,
    /// Messages that are being delivered, or are about to be, and when they last were. If this host
    /// is lost now, a recipient may receive them twice.
    active: HashMap<EntryId, Instant>,
    /// Active messages that are about to leave the spool.
    ended: Vec<EntryId>,
    /// Messages held by an operator, as far as their holders know.
    on_hold: HashSet<EntryId>,
    /// Messages that need no copy.
    exempt: HashSet<EntryId>,
    /// After a start, messages up to this time in their ID may have copies that their holders have
    /// not listed yet. Microseconds since 1970, UTC.
    pub(super) unlisted_until_us: Option<u64>,
}

/// Whether the holders of a message know that it is being delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Announcement {
    /// All of them do, or there are none.
    Confirmed,
    /// One has yet to answer.
    Awaited,
    /// One does not answer.
    Unanswered,
}

/// The copies on one host.
#[derive(Debug, Default)]
struct AtHolder {
    held: HashSet<EntryId>,
    /// Copies that it has yet to delete.
    released: HashSet<EntryId>,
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

    fn release(&mut self, id: EntryId) {
        self.remove(id);
        self.released.insert(id);
    }
}

impl Ledger {
    /// A host has stored a copy, which it considers active.
    pub(super) fn add(&mut self, holder: u64, id: EntryId, now: Instant) {
        self.activate(id, now);
        self.active.insert(id, now);
        let at = self.holders.entry(holder).or_default();
        at.released.remove(&id);
        at.held.insert(id);
    }

    /// A host has listed a copy. If it is new to the ledger, its state there is unknown.
    pub(super) fn add_listed(&mut self, holder: u64, id: EntryId) {
        let at = self.holders.entry(holder).or_default();
        at.released.remove(&id);
        if at.held.insert(id) {
            let is_active = self.active.contains_key(&id);
            if is_active { &mut at.unannounced } else { &mut at.outdated }.insert(id);
        }
    }

    /// Whether there are no copies.
    pub(super) fn is_empty(&self) -> bool {
        self.holders.values().all(|at| at.held.is_empty() && at.released.is_empty())
    }

    /// A host should delete a copy that it has, or may have.
    pub(super) fn release(&mut self, holder: u64, id: EntryId) {
        self.holders.entry(holder).or_default().release(id);
    }

    /// A message is about to leave the spool. Returns whether it is the first one with a copy since
    /// the last call of [`Ledger::take_ended`].
    pub(super) fn end(&mut self, id: EntryId) -> bool {
        let has_copy = self.active.contains_key(&id);
        self.ended.extend(has_copy.then_some(id));
        has_copy && self.ended.len() == 1
    }

    /// The messages that have probably left the spool.
    pub(super) fn take_ended(&mut self) -> Vec<EntryId> {
        std::mem::take(&mut self.ended)
    }

    /// A message has left the queue.
    pub(super) fn finish(&mut self, id: EntryId) {
        self.active.remove(&id);
        self.on_hold.remove(&id);
        for at in self.holders.values_mut().filter(|at| at.held.contains(&id)) {
            at.release(id);
        }
    }

    /// A message is being delivered, or is about to be.
    pub(super) fn activate(&mut self, id: EntryId, now: Instant) {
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

    /// Active messages that are not being delivered now. They have left the queue, or will wait.
    pub(super) fn at_rest(&self, now: Instant) -> Vec<EntryId> {
        self.active.iter().filter(|(_, at)| **at < now).map(|(id, _)| *id).collect()
    }

    /// Messages that have waited for a while are no longer active.
    pub(super) fn settle(&mut self, now: Instant) {
        let is_settled = |at: Instant| now.saturating_duration_since(at) >= SETTLED_AFTER;
        let settled = self.active.extract_if(|_, at| is_settled(*at)).map(|(id, _)| id);
        let settled: Vec<EntryId> = settled.collect();
        settled.into_iter().for_each(|id| self.outdate(id));
    }

    /// The holders of a message lack its state. That of an active one is reported when it waits.
    pub(super) fn outdate(&mut self, id: EntryId) {
        if self.active.contains_key(&id) {
            return;
        }
        for at in self.holders.values_mut().filter(|at| at.held.contains(&id)) {
            at.unannounced.remove(&id);
            at.outdated.insert(id);
        }
    }

    /// The same for all copies on a host, which may have restarted.
    pub(super) fn outdate_all(&mut self, holder: u64) {
        if let Some(at) = self.holders.get_mut(&holder) {
            at.outdated.extend(at.held.iter().filter(|id| !self.active.contains_key(id)));
        }
    }

    /// Compare what an operator holds with what the holders know.
    pub(super) fn note_holds(&mut self, on_hold: HashSet<EntryId>) {
        let changed: Vec<EntryId> = on_hold.symmetric_difference(&self.on_hold).copied().collect();
        changed.into_iter().for_each(|id| self.outdate(id));
        self.on_hold = on_hold;
    }

    /// A message needs no copy.
    pub(super) fn exempt(&mut self, id: EntryId) {
        self.exempt.insert(id);
    }

    /// Keep these exemptions, and decide again about all other messages.
    pub(super) fn keep_exempt(&mut self, is_kept: impl Fn(EntryId) -> bool) {
        self.exempt.retain(|id| is_kept(*id));
    }

    /// The hosts with a copy of a message.
    pub(super) fn holders(&self, id: EntryId) -> Vec<u64> {
        self.hosts_where(|at| at.held.contains(&id))
    }

    /// The hosts with copies.
    pub(super) fn hosts(&self) -> Vec<u64> {
        self.hosts_where(|at| !at.held.is_empty())
    }

    /// The hosts that have something to learn, or may answer again. States count only
    /// `with_states`.
    pub(super) fn uninformed(&self, with_states: bool) -> Vec<u64> {
        self.hosts_where(|at| {
            !at.unannounced.is_empty()
                || !at.released.is_empty()
                || (at.is_silent && !at.held.is_empty())
                || (with_states && !at.outdated.is_empty())
        })
    }

    fn hosts_where(&self, is_meant: impl Fn(&AtHolder) -> bool) -> Vec<u64> {
        self.holders.iter().filter(|(_, at)| is_meant(at)).map(|(holder, _)| *holder).collect()
    }

    /// All messages with copies.
    pub(super) fn copied(&self) -> Vec<EntryId> {
        self.holders.values().flat_map(|at| &at.held).copied().collect()
    }

    /// Messages whose only copies are on such hosts.
    pub(super) fn held_by(&self, is_meant: impl Fn(u64) -> bool) -> Vec<EntryId> {
        let others: HashSet<u64> = self.holders.keys().copied().filter(|h| !is_meant(*h)).collect();
        let meant = self.holders.iter().filter(|(holder, _)| is_meant(**holder));
        let ids = meant.flat_map(|(_, at)| at.held.iter().copied());
        ids.filter(|id| !self.is_held(*id, &others)).collect()
    }

    /// Those of `ids` that need a copy and have none on these hosts.
    pub(super) fn missing(&self, ids: &[EntryId], hosts: &HashSet<u64>) -> Vec<EntryId> {
        let is_missing = |id: &EntryId| !self.exempt.contains(id) && !self.is_held(*id, hosts);
        ids.iter().copied().filter(is_missing).collect()
    }

    fn is_held(&self, id: EntryId, hosts: &HashSet<u64>) -> bool {
        hosts.iter().any(|host| self.holders.get(host).is_some_and(|at| at.held.contains(&id)))
    }

    /// Release copies on other hosts than these, if these have one, too. If there are no such
    /// hosts, copies on hosts that leave service are released nevertheless.
    pub(super) fn release_others(&mut self, hosts: &HashSet<u64>, leaves: impl Fn(u64) -> bool) {
        for holder in self.hosts().into_iter().filter(|holder| !hosts.contains(holder)) {
            let is_last = hosts.is_empty() && leaves(holder);
            for id in self.held_at(holder) {
                if is_last || self.exempt.contains(&id) || self.is_held(id, hosts) {
                    self.release(holder, id);
                }
            }
        }
    }

    /// At most `most` messages of which a host must learn that they are active; `None` if it need
    /// not be called. A silent one is called even without any.
    pub(super) fn unannounced(&self, holder: u64, most: usize) -> Option<Vec<EntryId>> {
        let at = self.holders.get(&holder).filter(|at| at.is_silent || !at.unannounced.is_empty());
        Some(at?.unannounced.iter().copied().take(most).collect())
    }

    /// The delivery of a message is about to begin.
    pub(super) fn announce(&mut self, id: EntryId, now: Instant) -> Announcement {
        self.activate(id, now);
        let uninformed = || self.holders.values().filter(|at| at.unannounced.contains(&id));
        if Some(id.micros()) <= self.unlisted_until_us || uninformed().any(|at| !at.is_silent) {
            return Announcement::Awaited;
        }
        uninformed().next().map_or(Announcement::Confirmed, |_| Announcement::Unanswered)
    }

    /// A message has waited too long for its holders. Others do not wait for them.
    pub(super) fn stop_awaiting(&mut self, id: EntryId) {
        self.unlisted_until_us = None;
        self.holders.values_mut().for_each(|at| at.is_silent |= at.unannounced.contains(&id));
    }

    /// Whether deliveries may be waiting for a host.
    pub(super) fn is_awaited(&self, holder: u64) -> bool {
        self.holders.get(&holder).is_some_and(|at| !at.is_silent && !at.unannounced.is_empty())
    }

    /// Note whether a host has answered an announcement in time.
    pub(super) fn note_answer(&mut self, holder: u64, is_in_time: bool) {
        if let Some(at) = self.holders.get_mut(&holder) {
            at.is_silent = !is_in_time;
        }
    }

    /// A host has learned that these messages are active.
    pub(super) fn announced(&mut self, holder: u64, ids: &[EntryId]) {
        if let Some(at) = self.holders.get_mut(&holder) {
            for id in ids {
                at.unannounced.remove(id);
            }
        }
    }

    /// At most `most` messages whose state a host lacks. If it does not receive them, call
    /// [`Ledger::outdate`].
    pub(super) fn take_outdated(&mut self, holder: u64, most: usize) -> Vec<EntryId> {
        let Some(at) = self.holders.get_mut(&holder) else { return Vec::new() };
        let ids = at.outdated.extract_if(|_| true).take(most).collect();
        if at.outdated.is_empty() {
            at.outdated.shrink_to_fit(); // after a restart it has all messages
        }
        ids
    }

    /// At most `most` copies that a host should delete.
    pub(super) fn released(&self, holder: u64, most: usize) -> Vec<EntryId> {
        let at = self.holders.get(&holder).into_iter();
        at.flat_map(|at| &at.released).copied().take(most).collect()
    }

    /// The copies that a host has.
    pub(super) fn held_at(&self, holder: u64) -> HashSet<EntryId> {
        self.holders.get(&holder).map(|at| at.held.clone()).unwrap_or_default()
    }

    /// A host has lost these copies.
    pub(super) fn remove(&mut self, holder: u64, ids: impl Iterator<Item = EntryId>) {
        if let Some(at) = self.holders.get_mut(&holder) {
            for id in ids {
                at.remove(id);
            }
        }
    }

    /// A host has deleted these copies.
    pub(super) fn confirm(&mut self, holder: u64, ids: &[EntryId]) {
        let Some(at) = self.holders.get_mut(&holder) else { return };
        for id in ids {
            // It was copied there again meanwhile, and that copy may be deleted, too.
            if !at.released.remove(id) {
                at.remove(*id);
            }
        }
    }

    /// A host has left the fleet with its copies.
    pub(super) fn forget(&mut self, is_gone: impl Fn(u64) -> bool) {
        self.holders.retain(|holder, _| !is_gone(*holder));
    }
}

#[cfg(test)]
mod tests;
