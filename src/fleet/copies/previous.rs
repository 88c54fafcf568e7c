//! What this process knows about the last one. Pure.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;

use mxfleet_cluster::HostId;
use mxfleet_spool::{EntryId, Message};
use serde::{Deserialize, Serialize};

/// A message that began this close to the last one on the disk may have been on its way there when
/// the process was killed. Its client has received no 250.
const STORING_US: u64 = 1_000_000;

/// What a process leaves on the disk if it does not stop cleanly.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Running {
    /// The boot ID of its machine; empty if that is unknown.
    pub(crate) boot: String,
    /// Destinations to which it sends nothing.
    pub(crate) unreachable: BTreeSet<String>,
}

/// What this process has found at its start.
#[derive(Debug, Default)]
pub(crate) struct Previous {
    /// The present boot ID of the machine.
    pub(crate) boot: String,
    /// `None` if the last process has recorded all its results.
    pub(crate) crashed: Option<Running>,
    /// The messages that it may have been sending.
    pub(crate) interrupted: HashSet<EntryId>,
    /// Their log could not be read completely.
    pub(crate) is_log_damaged: bool,
    /// From the newest message on the disk until the first one of this process: microseconds since
    /// 1970, UTC.
    pub(crate) gap_us: Range<u64>,
    /// The removed hosts that had this disk before.
    pub(crate) former: BTreeSet<HostId>,
}

impl Previous {
    /// Whether `interrupted` may be incomplete. Its log does not survive a crash of the machine.
    pub(crate) fn may_lack_intents(&self) -> bool {
        let is_other_boot = |last: &Running| last.boot.is_empty() || last.boot != self.boot;
        self.is_log_damaged || self.crashed.as_ref().is_some_and(is_other_boot)
    }

    /// Whether the last process certainly sent nothing to the servers of a message when it ended.
    pub(crate) fn was_unreachable(&self, message: &Message) -> bool {
        let is_listed = |to| self.crashed.iter().any(|last| last.unreachable.contains(&to));
        message.pending().destinations.iter().all(|to| is_listed(to.destination.to_string()))
    }

    /// Whether a message is older than this process.
    pub(crate) fn is_older(&self, id: EntryId) -> bool {
        id.micros() < self.gap_us.end
    }

    /// Whether a crash explains that a message has a copy, but is not on this disk.
    pub(crate) fn may_have_been_storing(&self, id: EntryId) -> bool {
        self.crashed.is_some() && id.micros().abs_diff(self.gap_us.start) <= STORING_US
    }

    /// The period in which this host has acknowledged no message, unless its disk has lost that.
    pub(crate) fn downtime_us(&self) -> Range<u64> {
        self.gap_us.start + STORING_US..self.gap_us.end
    }
}
