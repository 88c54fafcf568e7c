//! Which hosts have copies of this host's messages, and what they know about them. Pure.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use crate::spool::EntryId;

/// A message counts as active until it was not delivered for this long. By then the spool has
/// recorded the results.
pub(super) const SETTLED_AFTER: Duration = Duration::from_secs(1);
/// Waiting messages that are reported at the same time.
const SETTLED_MAX: usize = 500;

/// The copies of this host's messages, by the ID of their holder.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    held: BTreeMap<u64, HashSet<EntryId>>,
    /// Copies whose holders have not confirmed yet that they deleted them.
    released: BTreeMap<u64, HashSet<EntryId>>,
    /// Messages that may be in delivery as far as their holders know, and when they last were. If
    /// this host is lost now, a recipient may receive them twice.
    active: HashMap<EntryId, Instant>,
    /// Messages held by an operator, as far as their holders know.
    on_hold: HashSet<EntryId>,
    /// Messages that need no copy.
    exempt: HashSet<EntryId>,
}

impl Ledger {
    /// A host has a copy. The message may be in delivery.
    pub(super) fn add(&mut self, holder: u64, id: EntryId, now: Instant) {
        if let Some(released) = self.released.get_mut(&holder) {
            released.remove(&id);
        }
        if self.held.entry(holder).or_default().insert(id) {
            self.active.insert(id, now);
        }
    }

    /// Whether there is nothing to report.
    pub(super) fn is_empty(&self) -> bool {
        self.held.values().chain(self.released.values()).all(HashSet::is_empty)
    }

    /// A host should delete a copy that it has, or may have.
    pub(super) fn release(&mut self, holder: u64, id: EntryId) {
        if let Some(held) = self.held.get_mut(&holder) {
            held.remove(&id);
        }
        self.released.entry(holder).or_default().insert(id);
    }

    /// A message has left the queue.
    pub(super) fn finish(&mut self, id: EntryId) {
        self.active.remove(&id);
        self.on_hold.remove(&id);
        for (holder, held) in &mut self.held {
            if held.remove(&id) {
                self.released.entry(*holder).or_default().insert(id);
            }
        }
    }

    /// Note which messages are being delivered now. Returns those whose holders do not know it yet,
    /// by holder.
    pub(super) fn note_running(
        &mut self,
        running: &HashSet<EntryId>,
        now: Instant,
    ) -> Vec<(u64, Vec<EntryId>)> {
        let is_new = |id: &EntryId| !self.active.contains_key(id);
        let started: HashSet<EntryId> = running.iter().copied().filter(is_new).collect();
        let by_holder = self.held.iter().map(|(holder, held)| {
            (*holder, started.iter().copied().filter(|id| held.contains(id)).collect::<Vec<_>>())
        });
        let by_holder: Vec<_> = by_holder.filter(|(_, ids)| !ids.is_empty()).collect();
        let copied = by_holder.iter().flat_map(|(_, ids)| ids);
        let active = copied.chain(running.iter().filter(|id| self.active.contains_key(id)));
        let active: Vec<EntryId> = active.copied().collect();
        self.active.extend(active.into_iter().map(|id| (id, now)));
        by_holder
    }

    /// Active messages that are not being delivered now. They have left the queue, or will wait.
    pub(super) fn at_rest(&self, now: Instant) -> Vec<EntryId> {
        self.active.iter().filter(|(_, at)| **at < now).map(|(id, _)| *id).collect()
    }

    /// Messages that have waited for a while. Report that to their holders.
    pub(super) fn settle(&mut self, now: Instant) -> Vec<EntryId> {
        let is_settled = |at: &Instant| now.saturating_duration_since(*at) >= SETTLED_AFTER;
        let settled = self.active.iter().filter(|(_, at)| is_settled(at)).map(|(id, _)| *id);
        let settled: Vec<EntryId> = settled.take(SETTLED_MAX).collect();
        for id in &settled {
            self.active.remove(id);
        }
        settled
    }

    /// The holders of a message do not know its state, or whether an operator holds it.
    pub(super) fn unsettle(&mut self, id: EntryId, now: Instant) {
        if self.held.values().any(|held| held.contains(&id)) {
            self.active.insert(id, now);
        }
    }

    /// The same for all copies of a host, which may have restarted.
    pub(super) fn unsettle_all(&mut self, holder: u64, now: Instant) {
        let held = self.held.get(&holder).into_iter().flatten();
        self.active.extend(held.map(|id| (*id, now)));
    }

    /// Compare what an operator holds with what the holders know.
    pub(super) fn note_holds(&mut self, on_hold: HashSet<EntryId>, now: Instant) {
        let changed: Vec<EntryId> = on_hold.symmetric_difference(&self.on_hold).copied().collect();
        changed.into_iter().for_each(|id| self.unsettle(id, now));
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
        let with_it = self.held.iter().filter(|(_, held)| held.contains(&id));
        with_it.map(|(holder, _)| *holder).collect()
    }

    /// The hosts with copies.
    pub(super) fn hosts(&self) -> Vec<u64> {
        let held = self.held.iter().filter(|(_, held)| !held.is_empty());
        held.map(|(holder, _)| *holder).collect()
    }

    /// All messages with copies.
    pub(super) fn copied(&self) -> HashSet<EntryId> {
        self.held.values().flatten().copied().collect()
    }

    /// Messages whose only copies are on such hosts.
    pub(super) fn held_by(&self, is_meant: impl Fn(u64) -> bool) -> Vec<EntryId> {
        let others: HashSet<u64> = self.held.keys().copied().filter(|h| !is_meant(*h)).collect();
        let meant = self.held.iter().filter(|(holder, _)| is_meant(**holder));
        let ids = meant.flat_map(|(_, held)| held.iter().copied());
        ids.filter(|id| !self.is_held(*id, &others)).collect()
    }

    /// Those of `ids` that need a copy and have none on these hosts.
    pub(super) fn missing(&self, ids: &[EntryId], hosts: &HashSet<u64>) -> Vec<EntryId> {
        let is_missing = |id: &EntryId| !self.exempt.contains(id) && !self.is_held(*id, hosts);
        ids.iter().copied().filter(is_missing).collect()
    }

    fn is_held(&self, id: EntryId, hosts: &HashSet<u64>) -> bool {
        hosts.iter().any(|host| self.held.get(host).is_some_and(|held| held.contains(&id)))
    }

    /// Release copies on other hosts than these, if these have one, too. If there are no such
    /// hosts, copies on hosts that leave service are released nevertheless.
    pub(super) fn release_others(&mut self, hosts: &HashSet<u64>, leaves: impl Fn(u64) -> bool) {
        let others: Vec<u64> = self.held.keys().copied().filter(|h| !hosts.contains(h)).collect();
        for holder in others {
            let held = self.held.remove(&holder).unwrap_or_default();
            let is_last = hosts.is_empty() && leaves(holder);
            let (released, kept): (HashSet<EntryId>, HashSet<EntryId>) = held
                .into_iter()
                .partition(|id| is_last || self.exempt.contains(id) || self.is_held(*id, hosts));
            self.released.entry(holder).or_default().extend(released);
            if !kept.is_empty() {
                self.held.insert(holder, kept);
            }
        }
    }

    /// Copies to delete, by holder.
    pub(super) fn released(&self) -> Vec<(u64, Vec<EntryId>)> {
        let released = self.released.iter().filter(|(_, ids)| !ids.is_empty());
        released.map(|(holder, ids)| (*holder, ids.iter().copied().collect())).collect()
    }

    /// Those that a host should still delete.
    pub(super) fn still_released(&self, holder: u64, ids: Vec<EntryId>) -> Vec<EntryId> {
        let released = self.released.get(&holder);
        let is_released = |id: &EntryId| released.is_some_and(|released| released.contains(id));
        ids.into_iter().filter(is_released).collect()
    }

    /// The copies that a host has.
    pub(super) fn held_at(&self, holder: u64) -> HashSet<EntryId> {
        self.held.get(&holder).cloned().unwrap_or_default()
    }

    /// A host has lost these copies.
    pub(super) fn remove(&mut self, holder: u64, ids: impl Iterator<Item = EntryId>) {
        if let Some(held) = self.held.get_mut(&holder) {
            for id in ids {
                held.remove(&id);
            }
        }
    }

    /// A host has deleted these copies.
    pub(super) fn confirm(&mut self, holder: u64, ids: &[EntryId]) {
        for id in ids {
            let was_released = self.released.get_mut(&holder).is_some_and(|ids| ids.remove(id));
            // It was copied there again meanwhile, and that copy may be deleted, too.
            if !was_released && let Some(held) = self.held.get_mut(&holder) {
                held.remove(id);
            }
        }
    }

    /// A host has left the fleet with its copies.
    pub(super) fn forget(&mut self, is_gone: impl Fn(u64) -> bool) {
        self.held.retain(|holder, _| !is_gone(*holder));
        self.released.retain(|holder, _| !is_gone(*holder));
    }
}

#[cfg(test)]
mod tests;
