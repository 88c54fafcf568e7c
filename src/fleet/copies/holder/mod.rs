//! The state of a host as the holder of other hosts' copies. Pure: each event is one method. The
//! copies themselves are in the spool.

mod takeover;

use std::collections::HashMap;

use mxfleet_cluster::HostId;
use mxfleet_spool::{EntryId, Hold};

use super::evidence::{Activity, Found};
use super::messages::Takeover;

/// Active copies for which there always is memory.
const ACTIVE_MIN: usize = 4096;

/// Which copies their owners may be delivering, and what this host has taken over.
#[derive(Debug, Default)]
pub(crate) struct Holder {
    /// The ID of this host.
    node: HostId,
    /// A random number, by which owners notice that they must report all their copies again.
    process: u64,
    /// Grows when this host has copies of which their owner does not know.
    version: u64,
    /// The copies that are not at rest. If their owner is lost, recipients may receive them twice.
    activity: HashMap<EntryId, Activity>,
    /// What this host has taken over recently, the newest first.
    takeovers: Vec<Takeover>,
    /// Takeovers in a row in which another host has not answered.
    failed_takeovers: u32,
}

impl Holder {
    /// [`Holder::forget_activity`] must follow.
    pub(crate) fn new(node: HostId, takeovers: Vec<Takeover>) -> Self {
        Self { node, takeovers, ..Self::default() }
    }

    /// This host may have missed reports about any of its `copies`. `process` is a random number.
    pub(crate) fn forget_activity(&mut self, copies: Vec<EntryId>, process: u64) {
        for id in copies {
            self.activity.entry(id).or_insert(Activity::Unreported);
        }
        self.process = process;
    }

    /// `Status::process` and `Status::version`.
    pub(crate) fn generation(&self) -> (u64, u64) {
        (self.process, self.version)
    }

    pub(crate) fn activity(&self, id: EntryId) -> Activity {
        self.activity.get(&id).copied().unwrap_or(Activity::AtRest)
    }

    /// An owner has sent delivery intents. Returns the messages of which this host has no copy.
    pub(crate) fn intents(
        &mut self,
        mut ids: Vec<EntryId>,
        is_copy: impl Fn(EntryId) -> bool,
    ) -> Vec<EntryId> {
        self.activity
            .extend(ids.extract_if(.., |id| is_copy(*id)).map(|id| (id, Activity::Active)));
        ids
    }

    /// The owner of a copy is not delivering it. Returns whether it may have been.
    pub(crate) fn settle(&mut self, id: EntryId) -> bool {
        let was_active = self.activity.remove(&id).is_some();
        // Most copies wait for days, so only the active ones should use memory.
        let wanted = ACTIVE_MIN.max(2 * self.activity.len());
        if self.activity.capacity() > 2 * wanted {
            self.activity.shrink_to(wanted);
        }
        was_active
    }

    /// An entry of the spool becomes a copy for a host that does not know of it.
    pub(crate) fn reassigned(&mut self, id: EntryId) {
        self.activity.insert(id, Activity::Unreported);
    }

    /// Let the other hosts list their copies on this one.
    pub(crate) fn request_listing(&mut self) {
        self.version += 1;
    }

    /// `caller` asks about a message of `owner`, which has this `hold` in the spool.
    pub(crate) fn asked(
        &mut self,
        id: EntryId,
        hold: Hold,
        caller: HostId,
        owner: HostId,
    ) -> Option<Found> {
        match hold {
            Hold::No | Hold::Operator => Some(Found::Owner(self.node)),
            Hold::Copy { owner: of, .. } if of == owner => {
                if caller != owner {
                    // The caller takes the message over, and sends no intents to this host.
                    self.activity.entry(id).or_insert(Activity::Unreported);
                }
                (self.activity(id) == Activity::Active).then_some(Found::Doubt)
            }
            Hold::Copy { .. } | Hold::Outgoing { .. } => Some(Found::Doubt),
        }
    }
}
