//! Real nodes, one of which has applied a change that is in no log.

use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::{Command, Request};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::MINUTE;
use mxfleet_util::testing::Port;
use openraft::rt::WatchReceiver as _;
use tokio::time::sleep;

use super::*;
use crate::identity::DataDir;
use crate::node::ClusterConfig;
use crate::raft::snapshot::SnapshotDir;

const TIMEOUT: Duration = Duration::from_secs(60);

fn now() -> UnixTime {
    #[expect(clippy::disallowed_methods, reason = "this is the clock that is handed in")]
    let now = std::time::SystemTime::now();
    UnixTime::EPOCH + now.duration_since(UNIX_EPOCH).unwrap()
}

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds().await {
        assert!(Instant::now() < deadline, "timeout: {what}");
        sleep(Duration::from_millis(50)).await;
    }
}

fn customer(id: &str) -> Request {
    let (id, contacts) = (id.to_owned(), vec!["ops@acme.test".to_owned()]);
    let row = Customer { id, name: String::new(), contacts, status: CustomerStatus::Active };
    Request::new(
        mxfleet_util::random_id(),
        "ops",
        now(),
        Command::Customer(CustomerCommand::Add(row)),
    )
}

struct Host {
    config: ClusterConfig,
    cluster: Option<Cluster>,
    _port: Port,
}

impl Host {
    fn new(dir: &Path, name: &str) -> Self {
        let port = Port::reserve();
        let config = ClusterConfig {
            dir: dir.join(name),
            listen: port.address,
            advertise: None,
            resolver: crate::no_resolver(),
            version: String::new(),
            protocol_version: mxfleet_util::CLUSTER_VERSION,
            clock: Arc::new(now),
            observer: Arc::new(|_| ()),
            segmentation_offload: true,
            on_failure: Default::default(),
        };
        Self { config, cluster: None, _port: port }
    }

    fn cluster(&self) -> &Cluster {
        self.cluster.as_ref().unwrap()
    }

    async fn start(&mut self) {
        let is_free = async || std::net::UdpSocket::bind(self.config.listen).is_ok();
        eventually("its port is free", is_free).await;
        self.cluster = Some(Cluster::start(self.config.clone()).await.unwrap());
    }

    async fn stop(&mut self) {
        self.cluster.take().unwrap().shutdown().await;
    }

    async fn add(&self, id: &str) {
        let add = customer(id);
        eventually(id, async || matches!(self.cluster().propose(add.clone()).await, Ok(Ok(_))))
            .await;
    }

    fn has(&self, id: &str) -> bool {
        self.cluster().view().customers().get(id).is_some()
    }

    /// Stop it, and add the customer `stray` to its snapshot.
    async fn stop_and_corrupt(&mut self) {
        let raft = &self.cluster().node().unwrap().raft;
        raft.trigger().snapshot().await.unwrap();
        eventually("a snapshot", async || raft.metrics().borrow_watched().snapshot.is_some()).await;
        self.stop().await;
        let data_dir = DataDir::new(self.config.dir.clone());
        let files =
            SnapshotDir::open(data_dir.snapshots(), data_dir.load().unwrap().fleet, None).unwrap();
        let (meta, mut state) = files.read(&files.newest().unwrap().unwrap()).unwrap();
        state.apply(state.applied_index(), &customer("stray")).unwrap();
        files.write(&meta, &state).unwrap();
    }

    async fn await_report(&self, name: &str, difference: Difference) {
        let named = [crate::DifferingHost { name: name.to_owned(), difference }];
        let is_named = async || self.cluster().status().await.unwrap().differing_hosts == named;
        eventually(&format!("{named:?}"), is_named).await;
    }
}

async fn fleet<const SIZE: usize>(dir: &Path) -> [Host; SIZE] {
    let mut hosts: [Host; SIZE] =
        std::array::from_fn(|at| Host::new(dir, &format!("mx{}", at + 1)));
    let (first, others) = hosts.split_first_mut().unwrap();
    Cluster::init(&first.config, "mx1").unwrap();
    first.start().await;
    for (number, host) in (2..).zip(others) {
        let name = format!("mx{number}");
        let token = first.cluster().issue_join_token(&name, 10 * MINUTE, "ops").await.unwrap();
        Cluster::join(&host.config, &name, first.config.listen, &token).await.unwrap();
        host.start().await;
        host.cluster().wait_until_joined().await;
        let has_vote = async || first.cluster().gauges().unwrap().voters == number;
        eventually("its vote", has_vote).await;
    }
    hosts[SIZE - 1].add("acme").await;
    hosts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_is_replaced_although_the_leader_needs_that_host_for_a_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let [one, mut two] = fleet(dir.path()).await;
    two.stop_and_corrupt().await;
    let raft = &one.cluster().node().unwrap().raft;
    // With a longer log, the first host remains the leader.
    raft.client_write_ff(crate::raft::Batch::new::<Request>(&[]).unwrap(), None).await.unwrap();
    two.start().await;
    one.await_report("mx2", Difference::Replaced).await;
    two.add("later").await;
    assert!(two.has("acme") && !two.has("stray") && !one.has("stray"));
    eventually("it is current", async || two.cluster().is_current()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_state_differs_does_not_spread_it() {
    let dir = tempfile::tempdir().unwrap();
    let [mut one, mut two, mut three] = fleet(dir.path()).await;
    // The third host misses a change, so only the first one can lead these two.
    three.stop().await;
    one.add("bravo").await;
    two.stop().await;
    one.stop_and_corrupt().await;
    one.start().await;
    three.start().await;
    one.await_report("mx3", Difference::Differs).await;
    assert!(one.has("stray") && !three.has("stray"), "one against one decides nothing");

    two.start().await;
    three.await_report("mx1", Difference::Replaced).await;
    one.add("later").await;
    for host in [one, two, three] {
        eventually("the next change", async || host.has("later")).await;
        assert!(host.has("bravo") && !host.has("stray"));
    }
}
