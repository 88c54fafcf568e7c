//! The replicated record of a message, and the merge function that is the only way to change it.
//!
//! The record is a state-based CRDT: [`MessageRecord::merge`] is commutative, associative and
//! idempotent. Hosts that have seen the same records therefore agree, in whatever order and however
//! often they have received them. A host changes a record by merging a later version into it.

use mxfleet_state::HostId;
use serde::{Deserialize, Serialize};

use super::ownership::Ownership;
use super::state::RecipientOutcome;

/// What the hosts share about a message, apart from its envelope and text.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MessageRecord {
    /// The message is queued or kept. The outcomes are in the order of the envelope.
    Open(Ownership, Vec<Option<RecipientOutcome>>),
    /// The message has ended: no recipient waits or is kept, or the client received no 250.
    Ended,
}

/// How far a recipient has come. It can skip a step, but never goes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    Waiting,
    Kept,
    Done,
}

impl Progress {
    pub(super) fn of(outcome: Option<RecipientOutcome>, ownership: Ownership) -> Self {
        match outcome {
            None => Self::Waiting,
            Some(outcome) if outcome.is_kept() && ownership.copies_kept() => Self::Kept,
            Some(_) => Self::Done,
        }
    }
}

impl MessageRecord {
    /// Creates the record of a message, which has ended if no recipient waits or is kept.
    pub fn new(ownership: Ownership, outcomes: Vec<Option<RecipientOutcome>>) -> Self {
        let is_done = outcomes.iter().all(|it| Progress::of(*it, ownership) == Progress::Done);
        if is_done { Self::Ended } else { Self::Open(ownership, outcomes) }
    }

    /// Combines two records of the same message: the higher version wins, each recipient gets the
    /// outcome with which it has come further, and `Ended` overrides everything.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Ended, _) | (_, Self::Ended) => Self::Ended,
            (Self::Open(one, outcomes), Self::Open(other, more)) => {
                let ownership = one.merge(*other);
                let rank = |outcome: &Option<RecipientOutcome>| {
                    (Progress::of(*outcome, ownership), *outcome)
                };
                let more = more.iter().chain(std::iter::repeat(&None));
                let both = outcomes.iter().zip(more);
                let further = both.map(|(one, other)| std::cmp::max_by_key(*one, *other, rank));
                Self::new(ownership, further.collect())
            }
        }
    }

    /// Returns whether a host with this record would learn nothing from `other`. Different outcomes
    /// of the same progress do not count, because a spool keeps the first one.
    pub fn includes(&self, other: &Self) -> bool {
        let merged = self.merge(other);
        merged.ownership() == self.ownership() && merged.progress().eq(self.progress())
    }

    /// Returns the message's ownership, or `None` if the message has ended.
    pub fn ownership(&self) -> Option<Ownership> {
        match self {
            Self::Open(ownership, _) => Some(*ownership),
            Self::Ended => None,
        }
    }

    /// Returns whether `host` has to deliver or keep the message.
    pub fn is_owned_by(&self, host: HostId) -> bool {
        self.ownership().is_some_and(|ownership| ownership.owner() == host)
    }

    /// Returns whether any recipient has an outcome.
    pub fn has_outcome(&self) -> bool {
        *self == Self::Ended || self.outcomes().iter().any(Option::is_some)
    }

    /// Returns whether the message is kept for the recipient at this index of the envelope.
    pub fn is_kept(&self, recipient: u32) -> bool {
        self.progress().nth(recipient as usize) == Some(Progress::Kept)
    }

    /// Returns each recipient's progress in envelope order, or nothing if the message has ended.
    pub(super) fn progress(&self) -> impl Iterator<Item = Progress> {
        let ownership = self.ownership().unwrap_or_default();
        self.outcomes().iter().map(move |outcome| Progress::of(*outcome, ownership))
    }

    /// Returns each recipient's outcome in envelope order, or an empty slice if the message has
    /// ended.
    pub fn outcomes(&self) -> &[Option<RecipientOutcome>] {
        match self {
            Self::Open(_, outcomes) => outcomes,
            Self::Ended => &[],
        }
    }
}
