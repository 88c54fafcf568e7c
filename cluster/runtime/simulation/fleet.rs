//! Simulated nodes that are started, crashed, partitioned and checked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_state::HostId;
use mxfleet_state::hosts::Hash;
use mxfleet_util::duration::days;
use mxfleet_util::workers::Supervisor;
use mxfleet_util::{Clock, UnixTime};
use openraft::rt::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Bug;
use super::disk::SimDisk;
use super::network::{SimTransport, World};
use super::runtime::{below, disks_fill};
use crate::identity::DataDir;
use crate::identity::hosts::HostList;
use crate::identity::keyring::Keyring;
use crate::node::admission::Admission;
use crate::node::network::Network;
use crate::node::propose::{Forwarder, Proposer};
use crate::node::service::Service;
use crate::raft::log::{LogDisk, LogStore};
use crate::raft::machine::StateMachine;
use crate::raft::snapshot::{self, SnapshotDir};
use crate::raft::view::View;
use crate::raft::{self, Peer, Raft};

const FLEET: u128 = 7;
const START: UnixTime = UnixTime::from_ms(1_700_000_000_000);

pub(super) struct Node {
    pub(super) raft: Raft,
    pub(super) view: Arc<View>,
    pub(super) forwarder: Forwarder,
    disk: SimDisk,
    applied: u64,
    /// The index of the last state that was compared with those of other nodes.
    compared: u64,
}

pub(super) struct Fleet {
    dir: tempfile::TempDir,
    pub(super) world: Arc<Mutex<World>>,
    pub(super) nodes: BTreeMap<HostId, Node>,
    pub(super) off: BTreeMap<HostId, SimDisk>,
    incarnation: u64,
    skew: BTreeMap<HostId, Duration>,
    /// Term and node of all leaders. openraft orders them by both, and a term may have several in
    /// sequence.
    leaders: BTreeSet<(u64, HostId)>,
    digests: BTreeMap<u64, Hash>,
}

impl Fleet {
    pub(super) async fn of(size: HostId, bug: Option<Bug>) -> Self {
        let world = Arc::new(Mutex::new(World { bug, ..World::default() }));
        let mut fleet = Self {
            dir: tempfile::tempdir().unwrap(),
            world,
            nodes: BTreeMap::new(),
            off: (1..=size).map(|id| (id, SimDisk::new(bug))).collect(),
            incarnation: 0,
            // With some seeds, one clock is ten days ahead.
            skew: BTreeMap::from([(
                1 + HostId::try_from(below(size.into())).unwrap(),
                days(below(2) * 10),
            )]),
            leaders: BTreeSet::new(),
            digests: BTreeMap::new(),
        };
        for id in 1..=size {
            fleet.start(id).await.unwrap();
        }
        let peer = |id: HostId| Peer { name: format!("mx{id}"), ..Peer::default() };
        let members: BTreeMap<_, _> = (1..=size).map(|id| (id, peer(id))).collect();
        fleet.nodes[&1].raft.initialize(members).await.unwrap();
        fleet
    }

    /// Start a node from its disk.
    pub(super) async fn start(&mut self, id: HostId) -> Result<(), String> {
        let disk = self.off.remove(&id).unwrap();
        // A start on a full disk would wait for the caller to free space.
        disk.set_full(false);
        self.incarnation += 1;
        let incarnation = self.incarnation;
        let begun = Instant::now();
        let offset = START + self.skew.get(&id).copied().unwrap_or_default();
        let clock: Clock = Arc::new(move || offset + begun.elapsed());
        let log = LogStore::open(Arc::new(disk.clone()) as Arc<dyn LogDisk>, None)
            .map_err(|error| error.to_string())?;
        disk.started();
        let promised = self.world.lock().promised.get(&id).copied();
        let kept = log.stored_vote().map_err(|error| error.to_string())?;
        let kept = kept.map(|vote| (vote.leader_id().term, vote.leader_id().node_id));
        if kept < promised {
            return Err(format!("node {id} sent the vote {promised:?} but stored {kept:?}"));
        }
        let data_dir = DataDir::new(self.dir.path().join(format!("mx{id}")));
        let snapshots = SnapshotDir::open(data_dir.snapshots(), FLEET, None).unwrap();
        let machine = StateMachine::open(snapshots.clone()).map_err(|error| error.to_string())?;
        let (view, space) = (machine.view(), log.space());
        let transport = SimTransport { world: Arc::clone(&self.world), node: id, incarnation };
        let transport = Arc::new(transport);
        let admission = Admission::new(Arc::clone(&view), HostList::default());
        let network = Network::new(FLEET, id, transport, Arc::clone(&view), admission);
        let mut config = openraft::Config::clone(&raft::config("simulated").unwrap());
        // Snapshots and purges within a few seconds, or they would never be simulated.
        config.max_in_snapshot_log_to_keep = 5;
        config.purge_batch_size = 1;
        config.snapshot_policy = openraft::SnapshotPolicy::LogsSinceLast(40);
        let raft = Raft::new(id, Arc::new(config), network.clone(), log, machine)
            .await
            .map_err(|error| error.to_string())?;
        // Simulated nodes do not compare their clocks.
        view.time.update_from_leader(clock(), clock());
        let proposer = Proposer::start(
            raft.clone(),
            id,
            Arc::clone(&view),
            Arc::clone(&clock),
            space,
            &Supervisor::default(),
        );
        let forwarder = Forwarder {
            raft: raft.clone(),
            node: id,
            network: network.clone(),
            proposer: proposer.clone(),
            view: Arc::clone(&view),
        };
        let service = Service {
            raft: raft.clone(),
            view: Arc::clone(&view),
            snapshots,
            proposer,
            forwarder: forwarder.clone(),
            network,
            keyring: Arc::new(Keyring::new(data_dir, Vec::new().into(), Vec::new())),
            clock,
            version: String::new(),
            peers: Arc::default(),
            asked_hosts: tokio::sync::Mutex::default(),
        };
        self.world.lock().handlers.insert(id, (incarnation, Arc::new(service)));
        self.nodes.insert(id, Node { raft, view, forwarder, disk, applied: 0, compared: 0 });
        Ok(())
    }

    /// Crash a node: it sends and writes nothing more.
    pub(super) fn crash(&mut self, id: HostId) {
        let Some(node) = self.nodes.remove(&id) else { return };
        self.world.lock().handlers.remove(&id);
        self.off.insert(id, node.disk.crash());
        tokio::spawn(async move { node.raft.shutdown().await });
    }

    pub(super) fn ids(&self) -> Vec<HostId> {
        let ids: BTreeSet<_> = self.nodes.keys().chain(self.off.keys()).copied().collect();
        ids.into_iter().collect()
    }

    /// Fill the disk of a node, or free its space, whether the node runs or not.
    pub(super) fn set_full(&self, id: HostId, full: bool) {
        let running = self.nodes.get(&id).map(|node| &node.disk);
        if let Some(disk) = running.or_else(|| self.off.get(&id)) {
            disk.set_full(full);
        }
    }

    pub(super) fn heal(&self) {
        self.ids().into_iter().for_each(|id| self.set_full(id, false));
        let mut world = self.world.lock();
        world.cut.clear();
        world.loss_percent = 0;
        world.slow = false;
    }

    /// Check the invariants that always hold.
    pub(super) fn check(&mut self) -> Result<(), String> {
        let newest = self.leaders.last().copied();
        for (id, node) in &mut self.nodes {
            let metrics = node.raft.metrics().borrow_watched().clone();
            if let Err(fatal) = &metrics.running_state {
                return Err(format!("node {id} stopped: {fatal}"));
            }
            if metrics.state == openraft::ServerState::Leader && metrics.vote.is_committed() {
                let leader = (metrics.current_term, *id);
                // A quorum that voted for a newer leader does not elect an older one. Only a node
                // that waited for disk space may count old votes late.
                let is_late = newest.is_some_and(|newest| leader < newest) && !disks_fill();
                if self.leaders.insert(leader) && is_late {
                    return Err(format!("{leader:?} was elected after {newest:?}"));
                }
            }
            let state = node.view.state();
            let index = state.applied_index();
            if index < node.applied {
                return Err(format!("the view of node {id} went back"));
            }
            node.applied = index;
        }
        Ok(())
    }

    /// Check that states with the same index are equal. A difference persists, so this expensive
    /// check is only run from time to time.
    pub(super) fn compare(&mut self) -> Result<(), String> {
        for (id, node) in &mut self.nodes {
            let state = node.view.state();
            let index = state.applied_index();
            if index == node.compared {
                continue;
            }
            node.compared = index;
            let digest = snapshot::digest(&state).map_err(|error| error.to_string())?;
            if *self.digests.entry(index).or_insert(digest) != digest {
                return Err(format!("node {id} has another state at {index}"));
            }
        }
        Ok(())
    }
}
