//! The decisions of a takeover.

use mxfleet_cluster::Presence;
use mxfleet_spool::EntryId;

use super::Holder;
use crate::copies::evidence;
use crate::copies::findings::{Findings, Plan};
use crate::copies::messages::Takeover;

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
        // A host that is silent, but not lost, may have taken over copies of the same messages.
        let lacks_answer = has_failed || !findings.missing.is_empty();
        // A host that left with an empty queue has probably delivered them.
        Some(Plan::new(copies, lacks_answer || owner == Presence::RemovedEmpty))
    }

    /// The messages of a takeover are scheduled.
    pub(crate) fn taken_over(&mut self, takeover: Takeover) {
        self.takeovers.insert(0, takeover);
        self.takeovers.truncate(SHOWN_MAX);
    }

    /// The latest takeovers, the newest first.
    pub(crate) fn takeovers(&self) -> Vec<Takeover> {
        self.takeovers.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_takeover_without_the_answer_of_a_silent_host_is_marked() {
        let (ids, mut findings) = ([EntryId::new(1, 1).unwrap()], Findings::default());
        let plan = |findings: &_| Holder::default().plan_takeover(&ids, findings, Presence::Member);
        assert_eq!(plan(&findings).unwrap().deliver, ids);
        findings.missing.insert(3);
        assert_eq!(plan(&findings).unwrap().mark, ids);
    }
}
