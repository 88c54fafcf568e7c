//! Whether a host is in service, being drained or retired.

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use crate::HostId;
use crate::names::PendingMove;

/// Whether a host is in service, being drained or retired.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum HostState {
    /// The host accepts mail.
    #[default]
    InService,
    /// The host's MX names move to other hosts, then its queue is transferred.
    Draining(Drain),
    /// The host accepts no mail, does not vote, and can be shut down.
    Retired {
        /// When the host was retired.
        at: UnixTime,
        /// The MX names that pointed to the host before it was drained.
        moved: Vec<MovedName>,
        /// Whether the host's queue was empty, so that no mail was lost with it.
        empty: bool,
        /// The Raft log index of the command that retired the host.
        since_index: u64,
    },
}

impl HostState {
    /// Returns whether the host should be a Raft learner instead of a voter, because it is fully
    /// drained or retired.
    pub fn gives_up_vote(&self) -> bool {
        match self {
            Self::InService => false,
            Self::Draining(drain) => drain.mail_left == Some(0),
            Self::Retired { .. } => true,
        }
    }
}

/// The progress of taking a host out of service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// When the drain began.
    pub since: UnixTime,
    /// The Raft log index of the command that began the drain. Counts of the queue from before that
    /// index are ignored.
    pub since_index: u64,
    /// When the host should be retired; operators are alerted if it is not.
    pub deadline: Option<UnixTime>,
    /// The MX names that pointed to the host. They move back when it resumes.
    pub moved: Vec<MovedName>,
    /// The most messages that the host has reported in its queue since the drain began.
    pub mail_first: Option<u64>,
    /// The number of messages left in the host's queue; `None` until the host has counted them.
    pub mail_left: Option<u64>,
}

impl Drain {
    /// Returns whether the deadline of the drain has passed.
    pub fn is_late(&self, now: UnixTime) -> bool {
        self.deadline.is_some_and(|deadline| now > deadline)
    }
}

/// An MX name that a drain moved away from a host, with the values needed to undo the move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedName {
    pub name: String,
    /// Whether the MX name pointed to the drained host; `false` if it was only scheduled to move
    /// there.
    pub was_here: bool,
    /// The move of the MX name that was pending before the drain.
    pub before: Option<PendingMove>,
    /// The home host of the MX name before the drain.
    pub home: HostId,
    /// The host to which the drain moved the MX name.
    pub to: HostId,
}
