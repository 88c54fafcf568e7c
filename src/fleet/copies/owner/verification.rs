//! A host checks its own messages against what the others know: after its start, after its return,
//! and when a holder lacks a copy. They may have ended or moved to another host.

use std::collections::{HashMap, HashSet};

use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_cluster::HostId;
use mxfleet_spool::EntryId;

use super::Owner;
use crate::copies::evidence::{self, Activity, Own, Survivor};
use crate::copies::findings::Findings;

/// The check of the messages of the last process.
#[derive(Debug, Default)]
pub(super) struct Startup {
    /// The activity of their copies, and whether these have results that this host lacks.
    copies: HashMap<EntryId, (Activity, bool)>,
    /// Those that were marked as possible duplicates.
    marked: HashSet<EntryId>,
    /// Other hosts know of something that this disk has lost.
    went_back: bool,
    /// The hosts that answered first were asked.
    is_checked: bool,
}

impl Startup {
    pub(super) fn note_copy(&mut self, id: EntryId, activity: Activity, has_more_results: bool) {
        let known = self.copies.entry(id).or_insert((activity, false));
        *known = (known.0.max(activity), known.1 || has_more_results);
    }
}

/// What must be done with messages that were checked.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdicts {
    /// Mark these as possible duplicates.
    pub(crate) marks: HashMap<EntryId, DuplicateCause>,
    /// Then call [`Owner::verified`] for these.
    pub(crate) cleared: Vec<EntryId>,
    /// These have ended, or belong to this other host.
    pub(crate) superseded: Vec<(EntryId, Option<HostId>)>,
}

impl Owner {
    /// A host lacks a copy, perhaps because it has taken it over. This is one step: a message
    /// without a holder and without doubt could be delivered at once.
    pub(super) fn copy_missing(&mut self, holder: HostId, id: EntryId) {
        self.peer(holder).remove(id);
        self.unverified.insert(id);
    }

    /// The messages that must not be delivered before the other hosts were asked about them.
    pub(crate) fn unverified(&self) -> &HashSet<EntryId> {
        &self.unverified
    }

    /// The other hosts were asked about messages. `doubt`: why uncertain ones are marked.
    pub(crate) fn judge(
        &mut self,
        ids: &[EntryId],
        findings: &Findings,
        doubt: Option<DuplicateCause>,
    ) -> Verdicts {
        let mut verdicts = Verdicts::default();
        let unasked = (!findings.missing.is_empty()).then_some(DuplicateCause::HostUnreachable);
        for id in ids.iter().copied() {
            match evidence::own(findings.of(id)) {
                Own::Delete => verdicts.superseded.push((id, None)),
                Own::Yield(owner) => verdicts.superseded.push((id, Some(owner))),
                Own::Deliver { is_possible } => {
                    let is_unverified = self.unverified.contains(&id);
                    let cause = doubt.filter(|_| is_possible).or(unasked.filter(|_| is_unverified));
                    verdicts.marks.extend(cause.map(|cause| (id, cause)));
                    verdicts.cleared.extend(is_unverified.then_some(id));
                }
            }
        }
        self.unverified.extend(verdicts.superseded.iter().map(|(id, _)| *id));
        verdicts
    }

    /// The verdicts on these messages were carried out.
    pub(crate) fn verified(&mut self, ids: &[EntryId]) {
        for id in ids {
            self.unverified.remove(id);
        }
    }

    /// Whether the messages of the last process may be delivered.
    pub(crate) fn is_checked(&self) -> bool {
        self.startup.is_checked
    }

    /// The hosts against which these messages must be checked now. The first check may have none.
    pub(crate) fn check_due(&self) -> Option<Vec<HostId>> {
        let hosts = self.hosts_where(|peer| peer.process.is_some() && !peer.is_checked);
        (!hosts.is_empty() || !self.is_checked()).then_some(hosts)
    }

    /// Whether a host has listed a copy that the last process has stored.
    pub(crate) fn had_copy(&self, id: EntryId) -> bool {
        self.startup.copies.contains_key(&id)
    }

    /// The messages whose holders have results that this host lacks, unless it is known why.
    pub(crate) fn lacking_results(&self) -> Vec<EntryId> {
        let Startup { copies, went_back, .. } = &self.startup;
        copies.iter().filter(|(_, copy)| copy.1 && !went_back).map(|(id, _)| *id).collect()
    }

    /// Other hosts know of something that this disk has lost.
    pub(crate) fn disk_went_back(&mut self) {
        self.startup.went_back = true;
    }

    /// What is known about a message of the last process, if it may still need a mark.
    pub(crate) fn suspect(&self, id: EntryId) -> Option<Survivor> {
        let copy = self.startup.copies.get(&id);
        let survivor = Survivor {
            was_being_sent: self.previous.interrupted.contains(&id),
            may_lack_intent: self.previous.may_lack_intents(),
            disk_went_back: self.startup.went_back,
            activity: copy.map(|(activity, _)| *activity),
            lacks_results: copy.is_some_and(|(_, has_more_results)| *has_more_results),
        };
        evidence::doubt(survivor).filter(|_| !self.startup.marked.contains(&id)).map(|_| survivor)
    }

    /// The check against these hosts is complete, and its marks are on stable storage.
    pub(crate) fn checked(&mut self, hosts: &[HostId], marked: Vec<EntryId>) {
        hosts.iter().for_each(|host| self.peer(*host).is_checked = true);
        self.startup.marked.extend(marked);
        (self.startup.is_checked, self.wake.deliveries) = (true, true);
    }

    /// Forget the messages of the last process that this host does not own any more.
    pub(crate) fn forget_older(&mut self, owns: impl Fn(EntryId) -> bool) {
        self.startup.copies.retain(|id, _| owns(*id));
        self.startup.copies.shrink_to_fit();
    }
}
