//! What several hosts know about messages, and what happens to copies as a result. Pure.

use std::collections::{BTreeMap, HashMap, HashSet};

use mxfleet_cluster::HostId;
use mxfleet_spool::EntryId;

use super::evidence::{Found, Orphan};

/// The answers of several hosts.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    found: HashMap<EntryId, Found>,
    /// The messages with a tombstone on this host.
    pub(crate) recorded: HashSet<EntryId>,
    /// The messages that a host is handing over.
    pub(crate) in_transfer: HashSet<EntryId>,
    /// The hosts whose answer was needed, and is missing.
    pub(crate) missing: HashSet<HostId>,
    /// Why hosts that are up have not answered.
    pub(crate) failures: Vec<String>,
}

impl Findings {
    pub(crate) fn of(&self, id: EntryId) -> Found {
        self.found.get(&id).copied().unwrap_or_default()
    }

    /// Whether a message that no host has claimed may still get an owner, or have one.
    pub(crate) fn may_have_owner(&self, id: EntryId) -> bool {
        !self.missing.is_empty() || self.in_transfer.contains(&id)
    }

    pub(crate) fn merge(&mut self, other: Self) {
        let Self { found, recorded, in_transfer, missing, failures } = other;
        self.add(found);
        self.recorded.extend(recorded);
        self.in_transfer.extend(in_transfer);
        self.missing.extend(missing);
        self.failures.extend(failures);
    }

    pub(crate) fn add(&mut self, found: impl IntoIterator<Item = (EntryId, Found)>) {
        for (id, found) in found {
            self.found.insert(id, self.of(id).max(found));
        }
    }
}

/// What a holder must do with copies whose owner cannot deliver them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) release: Vec<EntryId>,
    /// By their new owner.
    pub(crate) assign: BTreeMap<HostId, Vec<EntryId>>,
    pub(crate) deliver: Vec<EntryId>,
    /// These are delivered as possible duplicates.
    pub(crate) mark: Vec<EntryId>,
}

impl Plan {
    /// `is_doubtful`: evidence is missing, so any of them may have been delivered.
    pub(crate) fn new(copies: impl Iterator<Item = (EntryId, Orphan)>, is_doubtful: bool) -> Self {
        let mut plan = Self::default();
        for (id, orphan) in copies {
            match orphan {
                Orphan::Release => plan.release.push(id),
                Orphan::Assign(owner) => plan.assign.entry(owner).or_default().push(id),
                Orphan::Deliver { is_possible } if is_possible || is_doubtful => plan.mark.push(id),
                Orphan::Deliver { .. } => plan.deliver.push(id),
                Orphan::Keep => {}
            }
        }
        plan
    }
}
