//! Messages that wait because another host may deliver them, and the ways in which that wait ends.
//!
//! A lost host returns even if it cannot ask all others what they have taken over. Its earlier
//! messages are then *disputed*: they are treated as if it were still lost. They are marked as
//! possible duplicates before the return, so a restart may forget the dispute.

use std::collections::HashSet;
use std::time::Duration;

use mxfleet_cluster::{HostId, timers};
use mxfleet_spool::EntryId;

use super::Owner;
use crate::copies::protocol::Loss;

/// A host that starts or returns usually reaches the fleet within this time. Until then, its wait is
/// no problem, and `queue retry` does not end it.
const USUAL_WAIT: Duration = timers::round_trips(7);

/// The messages that a host which does not answer may have taken over.
#[derive(Debug)]
pub(super) struct Dispute {
    /// The first loss of this host that is not settled.
    loss: Loss,
    ids: HashSet<EntryId>,
    /// How long this process has been running since then.
    pub(super) waited: Duration,
}

impl Owner {
    /// The messages among `ids` that one of these hosts may have taken over.
    pub(crate) fn exposed_to(&self, hosts: &[HostId], ids: &[EntryId]) -> Vec<EntryId> {
        let is_exposed = |id: &EntryId| {
            self.previous.is_older(*id)
                || self.suspended.contains(id)
                || hosts.iter().any(|host| self.may_hold(*host, *id))
        };
        ids.iter()
            .copied()
            .filter(|id| !hosts.is_empty() && !self.is_disputed(*id) && is_exposed(id))
            .collect()
    }

    /// This host returns from a `loss` without knowing whether these messages were taken over.
    pub(crate) fn dispute(&mut self, loss: Loss, mut ids: Vec<EntryId>) {
        ids.retain(|id| !self.isolation.released.contains(id));
        if !ids.is_empty() {
            let new = Dispute { loss, ids: HashSet::new(), waited: self.isolation.waited };
            self.dispute.get_or_insert(new).ids.extend(ids);
        }
    }

    pub(crate) fn is_disputed(&self, id: EntryId) -> bool {
        self.dispute.as_ref().is_some_and(|dispute| dispute.ids.contains(&id))
    }

    /// The disputed messages. The dispute ends if it has lasted for `limit`.
    pub(crate) fn disputed(&mut self, limit: Duration) -> Option<(Loss, Vec<EntryId>)> {
        self.dispute.take_if(|dispute| dispute.waited >= limit || dispute.ids.is_empty());
        self.dispute.as_ref().map(|it| (it.loss, it.ids.iter().copied().collect()))
    }

    /// These messages are not disputed any more.
    pub(crate) fn settle(&mut self, ids: &[EntryId]) {
        for id in ids {
            if let Some(dispute) = &mut self.dispute {
                dispute.ids.remove(id);
            }
        }
    }

    /// Whether a message may be taken out of the schedule.
    pub(crate) fn may_suspend(&self, id: EntryId) -> bool {
        !self.suspended.contains(&id) && !self.isolation.released.contains(&id)
    }

    /// The suspended messages that are not disputed. The caller schedules them.
    pub(crate) fn resume(&mut self) -> Vec<EntryId> {
        let disputed = self.dispute.as_ref().map(|dispute| &dispute.ids);
        self.suspended.extract_if(|id| disputed.is_none_or(|ids| !ids.contains(id))).collect()
    }

    /// The number of suspended messages, if they have waited for longer than is usual.
    pub(crate) fn isolated(&self) -> usize {
        let is_unusual = self.isolation.waited >= USUAL_WAIT || self.dispute.is_some();
        if is_unusual { self.suspended.len() } else { 0 }
    }

    /// An operator ends the wait of messages. Returns those that the caller must schedule.
    pub(crate) fn end_wait(&mut self, mut ids: Vec<EntryId>) -> Vec<EntryId> {
        let is_isolated = self.isolated() > 0;
        ids.retain(|id| is_isolated && self.suspended.remove(id));
        self.isolation.released.extend(&ids);
        self.settle(&ids);
        ids
    }
}
