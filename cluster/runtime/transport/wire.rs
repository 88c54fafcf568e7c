//! The messages between nodes.
//!
//! Each call has its own stream: a [`Call`], for some calls more data, and then one [`Answer`]. Add
//! new enum variants at the end only, and send them only if the cluster version includes them.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_state::hosts::{Hash, NewHost};
use mxfleet_state::{CommandResult, HostId, Request};
use mxfleet_util::codec::{CodecError, Kind};
use mxfleet_util::{UnixTime, codec};
use openraft::raft::AppendEntriesRequest;
use quinn::VarInt;
use serde::{Deserialize, Serialize};

use crate::identity::hosts::HostList;
use crate::raft::formats::{AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use crate::raft::replica::Difference;
use crate::raft::{SnapshotMeta, Types, Vote};

/// The QUIC close code for a host that was removed from the fleet. A host that was down at its
/// removal has no other way to learn of it.
pub(super) const CLOSE_REMOVED: VarInt = VarInt::from_u32(2);
/// The QUIC close code for a second process of a host. The close reason holds the address of the
/// first process.
pub(super) const CLOSE_CLONE: VarInt = VarInt::from_u32(3);
/// The bytes that begin a join request, before the token's secret.
pub(super) const JOIN_MAGIC: [u8; 8] = *b"mxjoin01";
pub(super) const JOIN_BYTES_MAX: usize = 8192;

/// The subject of an application-level call between nodes. It is a plain number, so that a node can
/// refuse the topics of newer versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Topic(u16);

impl Topic {
    /// The topic for tests of customers' servers.
    pub const PROBE: Self = Self(2);
    /// The topic for queries about one customer's mail on a node.
    pub const CUSTOMER: Self = Self(3);
    /// The topic for deleting the data about a person.
    pub const FORGET: Self = Self(4);
    /// The topic for searches in a node's trace of what happened to mail.
    pub const TRACE: Self = Self(5);
    /// The topic for calls about the mail queue of a node.
    pub const QUEUE: Self = Self(6);
    /// The topic for keeping copies of queued mail on other nodes.
    pub const COPIES: Self = Self(8);
    /// The topic for replicating trace records to other nodes.
    pub const TRACE_LOG: Self = Self(9);
    /// The topic for exchanging mail statistics.
    pub const STATS: Self = Self(12);
    /// The topic for a node's rejections of recipients that do not count toward the blacklist.
    pub const UNCOUNTED: Self = Self(13);
    /// The topic for the health of a node.
    pub const HEALTH: Self = Self(14);
    /// The topic for the checks of `mxfleet doctor`.
    pub const DOCTOR: Self = Self(15);
    /// The topic for sharing the networks of known senders.
    pub const KNOWN_NETWORKS: Self = Self(16);
    /// The topic for what has become of a customer's mail after an outage.
    pub const OUTAGE_MAIL: Self = Self(17);
    /// The topic for the kept mail that reports to customers list.
    pub const DIGESTS: Self = Self(18);
}

/// The greeting that both nodes send in the first stream of a connection.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The random ID that the sending process chose when it started.
    pub(crate) process: u128,
    pub(crate) uptime_ms: u64,
    pub(crate) advertised: String,
    /// The hosts with which the sender has a connection, and the addresses at which it has seen
    /// them.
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

/// The request that a call between nodes carries.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Ask {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<HostId>),
    /// Installs a Raft snapshot, whose file follows in the same stream.
    Snapshot {
        vote: Vote,
        meta: SnapshotMeta,
    },
    /// Asks the leader to apply this request to the replicated state.
    Propose(Arc<Request>),
    /// Asks the leader for the replication progress of all members.
    Members,
    /// Asks a host to store a key of the fleet's next CA.
    KeepKey {
        pem: String,
    },
    /// Forwards a new host's join request to the leader.
    Join(JoinRequest),
    /// Carries an application-level call to another node. More data may follow in the stream.
    Peer {
        topic: Topic,
        body: Vec<u8>,
    },
    /// Asks a host for the keys of the fleet's CA.
    Keys,
    /// Asks a host for its list of the fleet's hosts.
    Hosts,
    /// Asks the leader for its last log index and the time. `clock` is the time on the caller's
    /// clock.
    Position {
        clock: UnixTime,
    },
    /// The leader asks for the digest of the node's state at this log index.
    Digest {
        index: u64,
    },
    /// The leader reports that the node's state differs, so the node must apply nothing until a
    /// snapshot replaces it.
    Differs,
}

/// A request to join, with the hash of the token's secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    pub(crate) token: [u8; 32],
    pub(crate) host: NewHost,
    pub(crate) csr: Vec<u8>,
}

/// The identity, CA and host list that a new host receives when it joins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinResponse {
    pub(crate) fleet: u128,
    pub(crate) node: HostId,
    pub(crate) authority: Vec<u8>,
    /// The keys of the CA, with which the new host signs its certificate.
    pub(crate) keys: Vec<String>,
    /// All hosts of the fleet, because the new host has no hosts table yet.
    pub(crate) hosts: HostList,
}

/// The answer to an [`Ask`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Append(AppendEntriesResponse<HostId>),
    Vote(VoteResponse<HostId>),
    Snapshot(SnapshotResponse<HostId>),
    /// The proposed request was applied at this log index, with this outcome.
    Proposed {
        index: u64,
        outcome: CommandResult,
    },
    Members(Vec<Progress>),
    Done,
    Joined(JoinResponse),
    /// The called node is not the leader. Nothing was changed, and the caller may retry on
    /// `leader`.
    NotLeader {
        leader: Option<HostId>,
    },
    /// Nothing was changed, because no quorum acknowledges this leader.
    NoQuorum,
    /// The request may or may not have been applied.
    Unknown,
    /// The request was refused for this reason. Nothing was changed, and a retry will not help.
    Refused(String),
    Peer {
        body: Vec<u8>,
    },
    Keys(Vec<String>),
    Hosts(HostList),
    /// The leader reports its last log index, how long ago a quorum acknowledged it, and the time.
    Position {
        last_index: u64,
        lease_age: Duration,
        time: UnixTime,
    },
    Digest(StateReport),
    /// The node's state differs from the fleet's, so the node applies nothing after this log index.
    Differs {
        committed_index: u64,
    },
    /// Raft has stopped on the node, which still relays mail.
    Halted,
}

/// A node's report on its state at the log index that the leader has asked about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateReport {
    /// The version of mxfleet that the node runs.
    pub(crate) version: String,
    pub(crate) difference: Option<Difference>,
    /// The hash of the node's state; `None` if the node has not reached the requested log index, or
    /// has passed it.
    pub(crate) digest: Option<Hash>,
    /// How long the digest took to compute.
    pub(crate) took: Duration,
}

/// The replication progress of a member, as the leader knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) node: HostId,
    pub(crate) lag_entries: u64,
    pub(crate) silence: Option<Duration>,
    pub(crate) difference: Option<Difference>,
}

impl Call {
    /// Returns whether the Raft vote in the call, if there is one, is for the node that sent the
    /// call.
    pub(super) fn has_own_vote(&self) -> bool {
        self.vote().is_none_or(|vote| vote.leader_id.node_id == self.from)
    }

    /// Returns the Raft vote of the candidate or leader that sent the call, or `None` for calls
    /// outside Raft.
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
