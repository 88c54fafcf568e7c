//! A running node: its part in Raft, and the calls between nodes.
//!
//! - [`admission`]: which peers are accepted.
//! - [`network`]: calls other nodes, for Raft and everything else.
//! - [`service`]: answers them.
//! - [`propose`]: brings commands to the leader, and batches them there.
//! - [`position`]: lets a node find out whether its state is current.
//! - [`differences`]: lets the leader find and replace a state that differs.
//! - [`peers`]: passes calls on to the product, such as the transfer of a queue.

pub(crate) mod admission;
pub(crate) mod differences;
pub(crate) mod network;
pub(crate) mod peers;
pub(crate) mod position;
pub(crate) mod propose;
mod rpc;
pub(crate) mod service;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use mxfleet_state::HostId;
use mxfleet_state::hosts::NodeAddress;
use mxfleet_util::workers::Supervisor;
use mxfleet_util::{Clock, FleetClock, UnixTime};
use openraft::rt::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::peers::PeerHandlers;
use self::propose::Forwarder;
use crate::events::Observer;
use crate::identity::keyring::Keyring;
use crate::identity::{DataDir, Identity};
use crate::raft::apply::OnFailure;
use crate::raft::version_file::VersionFile;
use crate::raft::{Metrics, Raft};
use crate::transport::{Credentials, NodeEndpoint, Resolver};

/// The configuration with which a node takes part in its fleet.
#[derive(Clone)]
pub struct ClusterConfig {
    /// The folder for keys, log and snapshots.
    pub dir: PathBuf,
    /// The UDP address to listen on for other nodes.
    pub listen: SocketAddr,
    /// The address at which other nodes reach this one; `None` means `listen`.
    pub advertise: Option<NodeAddress>,
    /// The DNS resolver for the names that hosts advertise.
    pub resolver: Resolver,
    /// The version of the program, shown to operators.
    pub version: String,
    /// The newest cluster version that this node supports:
    /// [`CLUSTER_VERSION`](mxfleet_util::CLUSTER_VERSION), except in tests of upgrades.
    pub protocol_version: u16,
    /// The function that reads this host's wall clock.
    pub clock: Clock,
    /// The callback that receives the node's events.
    pub observer: Observer,
    /// Whether UDP segmentation offload is used. Some network cards fail at it.
    pub segmentation_offload: bool,
    /// Whether a command that cannot be applied halts Raft or is skipped.
    pub on_failure: OnFailure,
}

impl ClusterConfig {
    /// Returns the versions of the running program, in the form of the version file.
    pub(crate) fn program(&self) -> VersionFile {
        VersionFile { program: self.version.clone(), cluster_version: self.protocol_version }
    }

    /// Returns the address at which other nodes reach this node.
    pub(crate) fn advertised(&self) -> NodeAddress {
        self.advertise.clone().unwrap_or(NodeAddress::Ip(self.listen))
    }
}

/// All parts of a running node.
pub(crate) struct Node {
    pub(crate) data_dir: DataDir,
    pub(crate) identity: Identity,
    pub(crate) raft: Raft,
    pub(crate) endpoint: Arc<dyn NodeEndpoint>,
    pub(crate) forwarder: Forwarder,
    pub(crate) config: ClusterConfig,
    pub(crate) workers: Supervisor,
    pub(crate) peers: Arc<PeerHandlers>,
    pub(crate) keyring: Arc<Keyring>,
    /// When this node became the leader, or `None` if it is not the leader.
    pub(crate) leader_since: Mutex<Option<Instant>>,
    /// The log indexes of the two newest snapshots, the older one first.
    pub(crate) saved: Mutex<[u64; 2]>,
    pub(crate) credentials: Arc<Credentials>,
    /// When this node's certificate was signed.
    pub(crate) certified_at: Mutex<UnixTime>,
}

impl Node {
    pub(crate) fn id(&self) -> HostId {
        self.identity.node
    }

    /// Returns whether this node has the leader's lease, and has applied all entries of earlier
    /// leaders.
    pub(crate) fn is_leader(&self) -> bool {
        let is_applied = |now: &Metrics| {
            now.last_applied.is_some_and(|id| id.leader_id.term == now.current_term)
        };
        self.forwarder.proposer.unavailable_reason().is_none()
            && is_applied(&self.raft.metrics().borrow_watched())
    }

    /// Returns the time of the local clock, or the fleet's agreed time if that clock is wrong.
    pub(crate) fn now(&self) -> UnixTime {
        self.forwarder.view.time.correct((self.config.clock)())
    }

    /// Returns a time that has certainly passed, even if the local clock is ahead.
    pub(crate) fn earliest_time(&self) -> UnixTime {
        FleetClock::new(self.now(), self.forwarder.view.time.now()).earliest()
    }

    /// Returns whether other hosts agree that the local clock is minutes off.
    pub(crate) fn has_wrong_clock(&self) -> bool {
        let local = (self.config.clock)();
        self.forwarder.view.time.correct(local) != local
    }
}
