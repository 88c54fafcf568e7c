//! Measurements of this node, taken without asking others.

use std::path::Path;
use std::time::Duration;

use mxfleet_state::HostId;
use mxfleet_util::UnixTime;
use mxfleet_util::workers::idle;
use openraft::rt::WatchReceiver as _;
use openraft::type_config::alias::WatchReceiverOf;

use crate::events::{Event, Observer};
use crate::handle::status::{DifferingHost, differing};
use crate::handle::{Cluster, Detached};
use crate::identity::authority::NODE_CERT_LIFETIME;
use crate::node::network::progress;
use crate::raft::Types;
use crate::raft::{Metrics, Peer};

/// Measurements of a node's part in Raft, such as its log position and its peers.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Gauges {
    /// Whether this node knows a leader that a quorum acknowledges.
    pub has_leader: bool,
    pub is_leader: bool,
    /// Whether this node's last attempt to save a snapshot has failed.
    pub is_snapshot_failing: bool,
    /// The current Raft term, which grows with every election.
    pub term: u64,
    /// The index of the last entry in this node's log.
    pub last_log_index: u64,
    /// The index of the last log entry that this node has applied.
    pub applied_index: u64,
    /// The cluster version, or `None` until the first host is in the state.
    pub cluster_version: Option<u16>,
    /// The number of Raft members that vote.
    pub voters: usize,
    /// The number of Raft members that receive the log but do not vote.
    pub learners: usize,
    /// The time since this node's state was last known to be current; `None` if it never was.
    pub state_age: Option<Duration>,
    /// The size of the log on disk.
    pub log_bytes: u64,
    /// When this node's certificate expires.
    pub certificate_ends_at: Option<UnixTime>,
    /// Measurements of each other member of the fleet.
    pub peers: Vec<PeerGauges>,
    /// The hosts whose state differs or differed from the fleet's. The list is empty except on the
    /// leader.
    pub differing_hosts: Vec<DifferingHost>,
}

/// This node's measurements of another member of the fleet.
#[derive(Debug, Clone, PartialEq)]
pub struct PeerGauges {
    pub name: String,
    /// The number of log entries by which the member is behind. It is `None` except on the leader.
    pub lag_entries: Option<u64>,
    /// The round-trip time, if there is a connection.
    pub round_trip: Option<Duration>,
}

impl Cluster {
    /// Returns the measurements that this node can take without asking other nodes. The call is
    /// cheap.
    ///
    /// # Errors
    ///
    /// Returns [`Detached`] if this state is not part of a fleet.
    pub fn gauges(&self) -> Result<Gauges, Detached> {
        let (node, state) = (self.node()?, self.view());
        let metrics = node.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let voters = membership.voter_ids().count();
        let leads = node.is_leader();
        let known = if leads { progress(&node.raft, &node.forwarder.network) } else { Vec::new() };
        let peer = |(id, peer): (&HostId, &Peer)| PeerGauges {
            name: state
                .hosts()
                .get(*id)
                .map_or_else(|| peer.name.clone(), |host| host.name.clone()),
            lag_entries: known
                .iter()
                .find(|known| known.node == *id)
                .map(|known| known.lag_entries),
            round_trip: node.endpoint.path_quality(*id).map(|path| path.round_trip),
        };
        Ok(Gauges {
            has_leader: node.forwarder.proposer.leader().is_some(),
            is_leader: leads,
            is_snapshot_failing: self.shared.view.saved.failure().is_some(),
            differing_hosts: differing(&state, &known),
            term: metrics.current_term,
            last_log_index: metrics.last_log_index.unwrap_or(0),
            applied_index: state.applied_index(),
            cluster_version: state.hosts().cluster_version(),
            voters,
            learners: membership.non_write_voter_ids().count(),
            state_age: node.forwarder.view.state_age(),
            log_bytes: log_bytes(&node.data_dir.log()),
            certificate_ends_at: node.data_dir.certified_at().map(|ms| ms + NODE_CERT_LIFETIME),
            peers: membership.nodes().filter(|(id, _)| **id != node.id()).map(peer).collect(),
        })
    }
}

/// Returns the total size of the files in the Raft log's folder.
fn log_bytes(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

/// Reports every change of the leader to `observer`, until Raft stops.
pub(crate) async fn report_leader_changes(
    mut metrics: WatchReceiverOf<Types, Metrics>,
    observer: Observer,
) {
    let mut last = metrics.borrow_and_update().current_leader;
    while idle(metrics.changed()).await.is_ok() {
        let now = metrics.borrow_and_update().current_leader;
        if now.is_some() && now != last {
            observer(Event::LeaderChanged);
            last = now;
        }
    }
}
