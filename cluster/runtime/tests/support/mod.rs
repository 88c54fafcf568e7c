//! A fleet on loopback addresses whose nodes tests can stop, kill and add.
#![allow(dead_code, reason = "each test binary uses its own part of this")]
#![allow(clippy::unwrap_used, reason = "a test that panics has failed, which is its job")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use mxfleet_cluster::{Cluster, ClusterConfig, MemberRole, Status, Token};
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::{Command, HostId, Request, State};
use mxfleet_util::duration::HOUR;
use mxfleet_util::testing::Port;
use mxfleet_util::{CLUSTER_VERSION, UnixTime, random_id};
use tempfile::TempDir;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn now() -> UnixTime {
    #[expect(clippy::disallowed_methods, reason = "the clock of the tests")]
    let now = std::time::SystemTime::now();
    UnixTime::EPOCH + now.duration_since(UNIX_EPOCH).unwrap()
}

pub(crate) fn request(command: Command) -> Request {
    Request::new(random_id(), "ops", now(), command)
}

pub(crate) fn customer(id: &str) -> Request {
    request(Command::Customer(CustomerCommand::Add(Customer {
        id: id.to_owned(),
        name: id.to_owned(),
        contacts: vec![format!("ops@{id}.test")],
        status: CustomerStatus::Active,
    })))
}

/// Change many bytes in the middle of a file's content.
pub(crate) fn damage(file: &std::path::Path) {
    let mut bytes = std::fs::read(file).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[used / 4..used * 3 / 4].iter_mut().for_each(|byte| *byte ^= 0xff);
    std::fs::write(file, bytes).unwrap();
}

/// The QUIC endpoint of a node closes its socket in the background.
async fn await_free(address: SocketAddr) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while let Err(error) = std::net::UdpSocket::bind(address) {
        assert!(tokio::time::Instant::now() < deadline, "{address}: {error}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) struct Fleet {
    dir: TempDir,
    ports: BTreeMap<HostId, Port>,
    nodes: BTreeMap<HostId, Cluster>,
    /// Nodes that support another cluster version than this program.
    protocol_version: BTreeMap<HostId, u16>,
}

impl Fleet {
    /// Start the nodes `mx1` to `mx<size>`, and wait until they have caught up.
    pub(crate) async fn of(size: HostId) -> Self {
        Self::with_version(size, CLUSTER_VERSION).await
    }

    /// Without nodes. They can join a fleet in another process.
    pub(crate) fn empty() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (ports, nodes, protocol_version) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Self { dir, ports, nodes, protocol_version }
    }

    /// As `of`, with nodes that support this cluster version.
    pub(crate) async fn with_version(size: HostId, version: u16) -> Self {
        let mut fleet = Self::empty();
        fleet.protocol_version = (1..=size).map(|id| (id, version)).collect();
        Cluster::init(&fleet.config(1), "mx1").unwrap();
        fleet.start(1).await;
        for id in 2..=size {
            fleet.join(id).await;
        }
        fleet
    }

    pub(crate) fn config(&mut self, id: HostId) -> ClusterConfig {
        let listen = self.ports.entry(id).or_insert_with(Port::reserve).address;
        ClusterConfig {
            dir: self.dir.path().join(format!("mx{id}")),
            listen,
            advertise: None,
            resolver: mxfleet_cluster::no_resolver(),
            version: "test".to_owned(),
            protocol_version: self.protocol_version.get(&id).copied().unwrap_or(CLUSTER_VERSION),
            clock: Arc::new(now),
            observer: Arc::new(|_| ()),
            segmentation_offload: true,
            on_failure: Default::default(),
        }
    }

    pub(crate) fn address(&self, id: HostId) -> SocketAddr {
        self.ports[&id].address
    }

    pub(crate) fn node(&self, id: HostId) -> &Cluster {
        &self.nodes[&id]
    }

    pub(crate) fn view(&self, id: HostId) -> Arc<State> {
        self.node(id).view()
    }

    pub(crate) async fn start(&mut self, id: HostId) {
        let config = self.config(id);
        self.start_with(id, config).await;
    }

    pub(crate) async fn start_with(&mut self, id: HostId, config: ClusterConfig) {
        await_free(config.listen).await; // a killed node may still have it
        self.nodes.insert(id, Cluster::start(config).await.unwrap());
    }

    /// Set the cluster version that a node supports from its next start on.
    pub(crate) fn set_protocol_version(&mut self, id: HostId, version: u16) {
        self.protocol_version.insert(id, version);
    }

    pub(crate) async fn stop(&mut self, id: HostId) {
        self.nodes.remove(&id).unwrap().shutdown().await;
        await_free(self.address(id)).await;
    }

    /// Stop a node without waiting. Other nodes see a crash.
    pub(crate) fn kill(&mut self, id: HostId) {
        let node = self.nodes.remove(&id).unwrap();
        tokio::spawn(async move { node.shutdown().await });
    }

    /// Let `mx<id>` join, and wait until it has caught up.
    pub(crate) async fn join(&mut self, id: HostId) {
        let name = format!("mx{id}");
        let through = *self.nodes.keys().next_back().unwrap();
        let token = self.node(through).issue_join_token(&name, HOUR, "ops").await.unwrap();
        self.join_through(id, self.address(through), &token).await;
    }

    /// As `join`, through the node at `peer`, which may be in another process.
    pub(crate) async fn join_through(&mut self, id: HostId, peer: SocketAddr, token: &Token) {
        let (config, name) = (self.config(id), format!("mx{id}"));
        Cluster::join(&config, &name, peer, token).await.unwrap();
        self.start(id).await;
        tokio::time::timeout(TIMEOUT, self.node(id).wait_until_joined()).await.unwrap();
    }

    pub(crate) async fn status(&self, id: HostId) -> Status {
        self.node(id).status().await.unwrap()
    }

    /// The ID of the leader.
    pub(crate) async fn leader(&self) -> HostId {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        loop {
            for id in self.nodes.keys() {
                if let Some(name) = self.status(*id).await.leader
                    && let Some((id, _)) =
                        self.nodes.iter().find(|(id, _)| name == format!("mx{id}"))
                {
                    return *id;
                }
            }
            assert!(tokio::time::Instant::now() < deadline, "no leader");
            pause().await;
        }
    }

    pub(crate) fn others(&self, than: HostId) -> Vec<HostId> {
        self.nodes.keys().copied().filter(|id| *id != than).collect()
    }

    pub(crate) async fn eventually(&self, what: &str, mut holds: impl AsyncFnMut(&Self) -> bool) {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        while !holds(self).await {
            assert!(tokio::time::Instant::now() < deadline, "timeout: {what}");
            pause().await;
        }
    }

    pub(crate) async fn eventually_voters(&self, count: usize) {
        self.eventually("the number of voters is right", async |fleet| {
            let leader = fleet.leader().await;
            let members = fleet.status(leader).await.members;
            members.iter().filter(|m| m.role == MemberRole::Voter).count() == count
                && members
                    .iter()
                    .all(|m| m.role != MemberRole::Joining && m.role != MemberRole::Leaving)
        })
        .await;
    }

    /// Wait until all running nodes have the same index, and check that their states are equal.
    pub(crate) async fn eventually_equal(&self) {
        self.eventually("all are equal", async |fleet| {
            let mut seen = Vec::new();
            for id in fleet.nodes.keys() {
                let status = fleet.status(*id).await;
                seen.push((status.applied_index, status.state_digest));
            }
            for (index, digest) in &seen {
                let same = seen.iter().filter(|(other, _)| other == index);
                assert!(same.clone().all(|(_, other)| other == digest), "{seen:?}");
            }
            seen.windows(2).all(|pair| pair[0] == pair[1])
        })
        .await;
    }
}

/// The pause between two polls of other nodes, which have no event to wait for.
async fn pause() {
    tokio::time::sleep(Duration::from_millis(50)).await;
}
