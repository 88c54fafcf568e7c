//! The decisions of a takeover. Possible duplicates are delivered last: most of them have arrived
//! already, and the other messages have not.

use mxfleet_cluster::Presence;
use mxfleet_spool::EntryId;

use super::Holder;
use crate::copies::evidence;
use crate::copies::findings::{Findings, Plan};
use crate::copies::messages::Takeover;

/// Possible duplicates wait for this number of checks at most, since some have not arrived yet.
const CHECKS_MAX: u32 = 30;
/// How often a takeover is put off because a host that is up fails to answer.
const RETRIES_MAX: u32 = 3;
/// The most takeovers that a host shows.
const SHOWN_MAX: usize = 20;

impl Holder {
    /// The other hosts were asked about the copies of a lost `owner`. `None`: ask again later.
    pub(crate) fn plan_takeover(
        &mut self,
        ids: &[EntryId],
        findings: &Findings,
        owner: Presence,
    ) -> Option<Plan> {
        let has_failed = !findings.failures.is_empty();
        if has_failed && self.failed_takeovers < RETRIES_MAX {
            self.failed_takeovers += 1;
            return None;
        }
        self.failed_takeovers = 0;
        let copies = ids.iter().map(|id| (*id, evidence::of_lost_owner(findings.of(*id))));
        // A host that left with an empty queue has probably delivered them.
        Some(Plan::new(copies, has_failed || owner == Presence::RemovedEmpty))
    }

    /// The `others` of a takeover are scheduled. Returns the `possible` duplicates to schedule now.
    pub(crate) fn taken_over(
        &mut self,
        takeover: Takeover,
        possible: Vec<EntryId>,
        others: Vec<EntryId>,
    ) -> Vec<EntryId> {
        self.takeovers.insert(0, takeover);
        self.takeovers.truncate(SHOWN_MAX);
        if others.is_empty() || possible.is_empty() {
            return possible;
        }
        self.postponed.push(Postponed { possible, others, checks: 0 });
        Vec::new()
    }

    /// The periodic check. Returns the possible duplicates to schedule now.
    pub(crate) fn take_postponed(&mut self, is_queued: impl Fn(EntryId) -> bool) -> Vec<EntryId> {
        let ready = self.postponed.extract_if(.., |one| !one.must_wait(&is_queued));
        ready.flat_map(|one| one.possible).collect()
    }

    /// The latest takeovers, the newest first.
    pub(crate) fn takeovers(&self) -> Vec<Takeover> {
        self.takeovers.clone()
    }
}

/// The messages of one takeover.
#[derive(Debug, Default)]
pub(super) struct Postponed {
    /// Those that the lost host may have delivered.
    possible: Vec<EntryId>,
    /// The others, while they are queued.
    others: Vec<EntryId>,
    /// Calls of [`Postponed::must_wait`].
    checks: u32,
}

impl Postponed {
    /// Whether other messages are left, and some were delivered since the last call.
    fn must_wait(&mut self, is_queued: impl Fn(EntryId) -> bool) -> bool {
        let before = self.others.len();
        self.others.retain(|id| is_queued(*id));
        self.checks += 1;
        let makes_progress = self.checks == 1 || self.others.len() < before;
        !self.others.is_empty() && makes_progress && self.checks < CHECKS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn possible_duplicates_wait_while_the_other_messages_are_being_delivered() {
        let others: Vec<EntryId> = (1..=4).map(|micros| EntryId::new(micros, 1).unwrap()).collect();
        let waits = |delivered: [u64; 2]| {
            let mut last = Postponed { others: others.clone(), ..Postponed::default() };
            delivered.map(|count| last.must_wait(|id| id.micros() > count))
        };
        assert_eq!(waits([1, 2]), [true, true]);
        assert_eq!(waits([1, 4]), [true, false]);
        assert_eq!(waits([0, 0]), [true, false], "the others are deferred");
        let mut late = Postponed { others, checks: CHECKS_MAX, ..Postponed::default() };
        assert!(!late.must_wait(|id| id.micros() > 1));
    }
}
