//! The replicated record of a message, and the merge function that is the only way to change it.
//!
//! The record is a state-based CRDT: [`MessageRecord::merge`] is commutative, associative and
//! idempotent. Hosts that have seen the same records therefore agree, in whatever order and however
//! often they have received them. A host changes a record by merging a later version into it.

use mxfleet_state::HostId;
use serde::{Deserialize, Serialize};

use super::ownership::Ownership;
use super::state::Outcome;

/// What the hosts share about a message, apart from its envelope and text.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MessageRecord {
    /// The message is queued. The outcomes are in the order of the envelope, and at least one is
    /// missing.
    Open(Ownership, Vec<Option<Outcome>>),
    /// The message has ended: each recipient has an outcome, or the client received no 250.
    Ended,
}

impl MessageRecord {
    /// Creates the record of a message, which has ended if every recipient has an outcome.
    pub fn new(ownership: Ownership, outcomes: Vec<Option<Outcome>>) -> Self {
        if outcomes.contains(&None) { Self::Open(ownership, outcomes) } else { Self::Ended }
    }

    /// Combines two records of the same message: the higher version wins, outcomes are united, and
    /// `Ended` overrides everything.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Ended, _) | (_, Self::Ended) => Self::Ended,
            (Self::Open(one, outcomes), Self::Open(other, more)) => {
                let more = more.iter().chain(std::iter::repeat(&None));
                let both = outcomes.iter().zip(more).map(|(one, other)| *one.max(other));
                Self::new(one.merge(*other), both.collect())
            }
        }
    }

    /// Returns whether a host with this record would learn nothing from `other`. Different outcomes
    /// for the same recipient do not count, because a spool keeps the first one.
    pub fn includes(&self, other: &Self) -> bool {
        let merged = self.merge(other);
        merged.ownership() == self.ownership()
            && merged.open_recipients().eq(self.open_recipients())
    }

    /// Returns the message's ownership, or `None` if the message has ended.
    pub fn ownership(&self) -> Option<Ownership> {
        match self {
            Self::Open(ownership, _) => Some(*ownership),
            Self::Ended => None,
        }
    }

    /// Returns whether `host` has to deliver the message.
    pub fn is_owned_by(&self, host: HostId) -> bool {
        self.ownership().is_some_and(|ownership| ownership.owner() == host)
    }

    /// Returns whether any recipient has an outcome.
    pub fn has_outcome(&self) -> bool {
        *self == Self::Ended || self.outcomes().iter().any(Option::is_some)
    }

    /// Returns the indexes in the envelope of the recipients that have no outcome yet.
    pub(super) fn open_recipients(&self) -> impl Iterator<Item = u32> {
        (0..).zip(self.outcomes()).filter_map(|(at, outcome)| outcome.is_none().then_some(at))
    }

    /// Returns each recipient's outcome in envelope order, or an empty slice if the message has
    /// ended.
    pub fn outcomes(&self) -> &[Option<Outcome>] {
        match self {
            Self::Open(_, outcomes) => outcomes,
            Self::Ended => &[],
        }
    }
}
