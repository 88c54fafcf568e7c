//! What Raft stores and sends besides log entries. These types are ours, so that their encoding does
//! not change with openraft. `Id` is the type of a node's ID.

use openraft::vote::leader_id_adv::{CommittedLeaderId, LeaderId};
use openraft::{Membership, Node, NodeId, StoredMembership};
use serde::{Deserialize, Serialize};

pub(crate) type Vote<Id> = openraft::Vote<LeaderId<u64, Id>>;
type LogId<Id> = openraft::LogId<CommittedLeaderId<u64, Id>>;

/// What a snapshot includes. It begins the file, and announces it to another host, which checks
/// that the two are equal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct SnapshotMeta<Id: NodeId, N: Node> {
    pub(crate) last_log_id: Option<LogId<Id>>,
    pub(crate) last_membership: StoredMembership<CommittedLeaderId<u64, Id>, Membership<Id, N>>,
    /// Names the file while it is written.
    pub(crate) snapshot_id: String,
}

/// The answer to a snapshot: the receiver's vote, which may be for a later leader.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct SnapshotResponse<Id: NodeId> {
    pub(crate) vote: Vote<Id>,
}

/// A candidate's request for a vote (Raft dissertation, section 3.4).
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct VoteRequest<Id: NodeId> {
    pub(crate) vote: Vote<Id>,
    pub(crate) last_log_id: Option<LogId<Id>>,
}

/// A voter's decision, with its own vote and the end of its log.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct VoteResponse<Id: NodeId> {
    pub(crate) vote: Vote<Id>,
    pub(crate) vote_granted: bool,
    pub(crate) last_log_id: Option<LogId<Id>>,
}

/// What a node has done with the entries of an append.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum AppendEntriesResponse<Id: NodeId> {
    Success,
    /// It has stored the entries only up to this one.
    PartialSuccess(Option<LogId<Id>>),
    /// It lacks the entry before them.
    Conflict,
    HigherVote(Vote<Id>),
}
