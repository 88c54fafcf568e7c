//! What the owner knows about one other host, and what that host has yet to learn.

use std::collections::{HashMap, HashSet};
use std::time::Instant;

use mxfleet_spool::EntryId;

use super::placement::Fitness;

/// A call that has timed out may still store its copies, after their release and after the next
/// listing. So the host is listed again when it has answered this many surveys, some 20 seconds.
pub(super) const LATE_COPY_SURVEYS: u8 = 10;

/// Why a copy is not needed, the weaker reason first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Release {
    /// This host has the message, and another copy if it needs one.
    Surplus,
    /// The message has ended.
    Ended,
}

#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The messages of which it has copies.
    pub(super) held: HashSet<EntryId>,
    /// Copies that it has yet to delete.
    pub(super) released: HashMap<EntryId, Release>,
    /// Those of them that it may have stored as at rest, without a confirmation.
    pub(super) unconfirmed: HashSet<EntryId>,
    /// Active messages whose delivery intent it lacks.
    pub(super) unannounced: HashSet<EntryId>,
    /// Waiting messages whose state it lacks.
    pub(super) outdated: HashSet<EntryId>,
    /// Those of them with the same open recipients there. It only does not know that they wait.
    pub(super) unchanged: HashSet<EntryId>,
    /// It did not answer in time, so deliveries do not wait for it.
    pub(super) is_silent: bool,
    /// `Status::process` at the last complete listing of its copies.
    pub(super) process: Option<u64>,
    /// `Status::version` when the last listing began; `None` if another one is needed.
    pub(super) version: Option<u64>,
    /// The surveys that remain of [`LATE_COPY_SURVEYS`].
    pub(super) surveys_left: u8,
    /// Since when it has orphans that wait for a third host.
    pub(super) postponed_since: Option<Instant>,
    /// The messages of the last process were checked against its first listing.
    pub(super) is_checked: bool,
    pub(super) fitness: Fitness,
}

impl Peer {
    /// Returns whether it had a copy.
    pub(super) fn remove(&mut self, id: EntryId) -> bool {
        self.unconfirmed.remove(&id);
        self.unannounced.remove(&id);
        self.outdated.remove(&id);
        self.unchanged.remove(&id);
        self.held.remove(&id)
    }

    /// It needs the delivery intent of a message, instead of its state.
    pub(super) fn announce(&mut self, id: EntryId) {
        self.outdated.remove(&id);
        self.unchanged.remove(&id);
        self.unannounced.insert(id);
    }

    /// It should delete a copy that it has, or may have.
    pub(super) fn release(&mut self, id: EntryId, why: Release) {
        self.remove(id);
        let reason = self.released.entry(id).or_insert(why);
        *reason = why.max(*reason);
    }

    /// It has deleted a copy for this reason.
    pub(super) fn confirm(&mut self, id: EntryId, why: Release) {
        match self.released.get(&id) {
            Some(now) if *now == why => self.forget_release(id),
            // It has ended meanwhile, and the host lacks the tombstone.
            Some(_) => {}
            // A copy was stored there meanwhile, perhaps after this release: repeat it.
            None if why == Release::Ended && self.held.contains(&id) => self.release(id, why),
            // It was copied there again meanwhile, and that copy may be deleted, too.
            None => drop(self.remove(id)),
        }
    }

    pub(super) fn forget_release(&mut self, id: EntryId) {
        self.released.remove(&id);
        self.unconfirmed.remove(&id);
    }

    pub(super) fn may_hold(&self, id: EntryId) -> bool {
        self.held.contains(&id) || self.released.contains_key(&id)
    }
}
