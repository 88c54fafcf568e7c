//! Whether a host is in service, being drained or retired.

use serde::{Deserialize, Serialize};

use crate::clocks::UnixTime;
use crate::state::{HostId, PendingMove};

/// Whether a host is in service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum HostState {
    /// It accepts mail.
    #[default]
    InService,
    /// Its names move to other hosts, then its queue is transferred.
    Draining(Drain),
    /// It accepts no mail, does not vote, and can be shut down.
    Retired {
        /// When it was retired.
        at: UnixTime,
        /// The names that pointed to it before it was drained.
        moved: Vec<MovedName>,
        /// Whether its queue was empty, so that no mail was lost with it.
        empty: bool,
        /// The log index of the change that retired it.
        since_index: u64,
    },
}

impl HostState {
    /// Whether the host should be a learner instead of a voter: it is drained or retired.
    pub fn gives_up_vote(&self) -> bool {
        match self {
            Self::InService => false,
            Self::Draining(drain) => drain.mail_left == Some(0),
            Self::Retired { .. } => true,
        }
    }
}

/// The progress of a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// When it began.
    pub since: UnixTime,
    /// The log index of the change that began it. Older counts of the queue are ignored.
    pub since_index: u64,
    /// When the host should be retired; operators are alerted if it is not.
    pub deadline: Option<UnixTime>,
    /// The names that pointed to the host. They return when it resumes.
    pub moved: Vec<MovedName>,
    /// The largest number of messages in its queue since then.
    pub mail_first: Option<u64>,
    /// The number of messages in its queue now.
    pub mail_left: Option<u64>,
}

impl Drain {
    /// Whether the deadline has passed.
    pub fn is_late(&self, now: UnixTime) -> bool {
        self.deadline.is_some_and(|deadline| now > deadline)
    }
}

/// A name that a drain moved away from a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedName {
    pub name: String,
    /// Whether it pointed to the host; otherwise it was to do so at a later date.
    pub was_here: bool,
    /// The change that was pending.
    pub before: Option<PendingMove>,
    /// The ID of its home.
    pub home: HostId,
    /// The ID of the host that it moved to.
    pub to: HostId,
}
