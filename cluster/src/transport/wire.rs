//! The messages between nodes.
//!
//! Each call has its own stream: a [`Call`], for some calls more data, and then one [`Answer`]. Add
//! new enum variants at the end only, and send them only if the cluster version includes them.

use std::sync::Arc;
use std::time::Duration;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse};
use openraft::raft::{VoteRequest, VoteResponse};
use quinn::VarInt;
use serde::{Deserialize, Serialize};

use crate::clocks::UnixTime;
use crate::codec::{self, CodecError, Kind};
use crate::identity::hosts::HostList;
use crate::raft::replica::Difference;
use crate::raft::{SnapshotMeta, Types, Vote};
use crate::state::{Hash, HostId, NewHost, Outcome, Request};

/// The close code for a removed host. One that was down cannot find out otherwise.
pub(super) const REMOVED: VarInt = VarInt::from_u32(2);
/// The close code for a second process of a host. The reason is the address of the first one.
pub(super) const CLONE: VarInt = VarInt::from_u32(3);
/// The start of a request to join, before the token's secret.
pub(super) const JOIN_MAGIC: [u8; 8] = *b"mxjoin01";
pub(super) const JOIN_BYTES_MAX: usize = 8192;

/// The subject of a call. A number, so that a node can refuse topics of newer versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Topic(u16);

impl Topic {
    /// Tests of customers' servers.
    pub const PROBE: Self = Self(2);
    /// One customer's mail on a node.
    pub const CUSTOMER: Self = Self(3);
    /// Deletion of the data about a person.
    pub const FORGET: Self = Self(4);
    /// What happened to mail on a node.
    pub const TRACE: Self = Self(5);
    /// The queue of a node.
    pub const QUEUE: Self = Self(6);
    /// The load of a node.
    pub const LOAD: Self = Self(7);
    /// Copies of queued mail on other nodes.
    pub const COPIES: Self = Self(8);
    /// The records of the trace that other nodes keep.
    pub const TRACE_LOG: Self = Self(9);
    /// The statistics of mail.
    pub const STATS: Self = Self(12);
    /// The rejections on a node that do not count for the blacklist.
    pub const UNCOUNTED: Self = Self(13);
    /// The health of a node.
    pub const HEALTH: Self = Self(14);
    /// The checks of `mxfleet doctor`.
    pub const DOCTOR: Self = Self(15);
    /// The networks of known senders.
    pub const KNOWN_NETWORKS: Self = Self(16);
}

/// The greeting that both nodes send in the first stream of a connection.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// A random number that the process has drawn at its start.
    pub(crate) process: u128,
    pub(crate) uptime_ms: u64,
    pub(crate) advertised: String,
    /// The hosts with which it has a connection, and their addresses.
    pub(crate) peers: Vec<(HostId, Vec<String>)>,
}

/// A call from one node to another.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) fleet: u128,
    pub(crate) from: HostId,
    pub(crate) to: HostId,
    pub(crate) ask: Ask,
}

/// The request in a call.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Ask {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<HostId>),
    /// The snapshot's file follows in the same stream.
    Snapshot {
        vote: Vote,
        meta: SnapshotMeta,
    },
    /// To the leader: apply this request.
    Propose(Arc<Request>),
    /// To the leader: the progress of all members.
    Members,
    /// To any host: store a key of the fleet's next CA.
    KeepKey {
        pem: String,
    },
    /// To the leader, from the host that the new host called.
    Join(JoinRequest),
    /// From the product to the product on another node. More data follows in the stream.
    Peer {
        topic: Topic,
        body: Vec<u8>,
    },
    /// To any host: the keys of the fleet's CA.
    Keys,
    /// To any host: its host list.
    Hosts,
    /// To the leader: the end of its log, and the time. Contains the clock of the caller.
    Position {
        clock: UnixTime,
    },
    /// From the leader: the digest of the state at this log index.
    Digest {
        index: u64,
    },
    /// From the leader: the state differs, so apply nothing until a snapshot replaces it.
    Differs,
}

/// A request to join, with the hash of the token's secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    pub(crate) token: [u8; 32],
    pub(crate) host: NewHost,
    pub(crate) csr: Vec<u8>,
}

/// What a new host needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinResponse {
    pub(crate) fleet: u128,
    pub(crate) node: HostId,
    pub(crate) authority: Vec<u8>,
    /// The keys of the CA, with which the new host signs its certificate.
    pub(crate) keys: Vec<String>,
    /// All hosts, because the new one has no hosts table yet.
    pub(crate) hosts: HostList,
}

/// The answer to an [`Ask`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Append(AppendEntriesResponse<HostId>),
    Vote(VoteResponse<HostId>),
    Snapshot(SnapshotResponse<HostId>),
    /// The log index and the outcome of a request.
    Proposed {
        index: u64,
        outcome: Outcome,
    },
    Members(Vec<Progress>),
    Done,
    Joined(JoinResponse),
    /// Nothing was changed; the caller may retry on the leader.
    NotLeader {
        leader: Option<HostId>,
    },
    /// Nothing was changed, because no quorum acknowledges this leader.
    NoQuorum,
    /// The request may or may not have been applied.
    Unknown,
    /// Nothing was changed, and a retry will not help.
    Refused(String),
    Peer {
        body: Vec<u8>,
    },
    Keys(Vec<String>),
    Hosts(HostList),
    /// The end of the leader's log, and the time since a quorum acknowledged the leader.
    Position {
        last_index: u64,
        lease_age: Duration,
        time: UnixTime,
    },
    Digest(StateReport),
    /// The state of the node differs, and it applies nothing after this log index.
    Differs {
        committed_index: u64,
    },
    /// Raft has stopped on the node, which still relays mail.
    Halted,
}

/// The state of a node at the log index that the leader has asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateReport {
    /// The version of its program.
    pub(crate) version: String,
    pub(crate) difference: Option<Difference>,
    /// `None` if it has not reached the index, or has passed it.
    pub(crate) digest: Option<Hash>,
    /// How long the digest took to compute.
    pub(crate) took: Duration,
}

/// The progress of a member, as the leader knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) node: HostId,
    pub(crate) lag_entries: u64,
    pub(crate) silence: Option<Duration>,
    pub(crate) difference: Option<Difference>,
}

impl Call {
    /// Whether a call with a vote comes from the node that the vote is for.
    pub(super) fn has_own_vote(&self) -> bool {
        self.vote().is_none_or(|vote| vote.leader_id().voted_for() == Some(self.from))
    }

    /// The vote of the candidate or leader that sent the call.
    pub(crate) fn vote(&self) -> Option<&Vote> {
        match &self.ask {
            Ask::Append(rpc) => Some(&rpc.vote),
            Ask::Vote(rpc) => Some(&rpc.vote),
            Ask::Snapshot { vote, .. } => Some(vote),
            _ => None,
        }
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, CodecError> {
        codec::encode(Kind::Call, self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(Kind::Call, bytes)
    }
}

impl Answer {
    pub(crate) fn encode(&self) -> Result<Vec<u8>, CodecError> {
        codec::encode(Kind::Answer, self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(Kind::Answer, bytes)
    }
}
