//! The process of a host: the parts of `src/node` that carry mail, connected in the same way.

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::resolver::Dns;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::queue_clock::QueueClock;
use mxfleet_base::telemetry::delivery_log::{DeliveryLog, Format, Target};
use mxfleet_cluster::{Cluster, ClusterConfig, OnFailure, no_resolver};
use mxfleet_delivery::client::{Client, Roots};
use mxfleet_delivery::route::{HostIdentity, Router};
use mxfleet_delivery::worker::testing::LoneHostStub;
use mxfleet_delivery::worker::{self, CrashCounts, PreviousExit, QueueManager};
use mxfleet_fleet::copies::{self, Copies};
use mxfleet_service::customers::mail::Mailer;
use mxfleet_service::incidents::{self, Incidents, Mover};
use mxfleet_spool::{Recovered, Spool, SpoolConfig};
use mxfleet_state::HostId;
use mxfleet_util::simulation::{Machine as _, Stream};
use mxfleet_util::workers::Supervisor;
use mxfleet_util::{AgreedTime, CLUSTER_VERSION, UnixTime};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use turmoil::net::TcpListener;

use crate::host::{Host, SPOOL};
use crate::injected::{self, Effect};
use crate::settings::SETTINGS;
use crate::stand_ins::{self, NoReports};
use crate::trace::Trace;
use crate::{history, oracle};

const CLUSTER_PORT: u16 = 4190;

pub(crate) struct Node {
    pub(crate) id: HostId,
    /// When this process had found its host in the state of the fleet.
    pub(crate) joined: Duration,
    pub(crate) runtime: Handle,
    pub(crate) cluster: Cluster,
    pub(crate) spool: Spool,
    pub(crate) queue: QueueManager,
    pub(crate) copies: Copies,
    pub(crate) stop: CancellationToken,
    /// A stop waits for these.
    pub(crate) tasks: TaskTracker,
    workers: Supervisor,
    incidents: Incidents,
    trace: Arc<Trace>,
}

pub(crate) fn cluster_config(host: &'static Host) -> ClusterConfig {
    ClusterConfig {
        dir: host.disk().folder,
        listen: (host.ip, CLUSTER_PORT).into(),
        advertise: None,
        resolver: no_resolver(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        protocol_version: CLUSTER_VERSION,
        clock: Arc::new(move || UnixTime::from_us(host.wall_us())),
        observer: Arc::new(|_| ()),
        segmentation_offload: false,
        on_failure: OnFailure::Halt,
    }
}

/// Run the node until it is asked to stop, or its disk fails.
pub(crate) async fn run(host: &'static Host) -> turmoil::Result {
    mxfleet_util::simulation::enter(Arc::new(host));
    let (config, log) = (cluster_config(host), host.disk().raft_log);
    let cluster = Cluster::start_simulated(config, &log, listen().await?).await?;
    host.access_disk().await;
    let (node_id, limits) = (cluster.node_id().unwrap(), Arc::new(SETTINGS.limits()));
    let (config, files) = (SpoolConfig { dir: SPOOL.into(), node_id, limits }, host.disk().files);
    let (spool, recovered) = match Spool::open_simulated(config, Arc::new(files), Arc::new(host)) {
        Ok(opened) => opened,
        Err(error) => {
            oracle::gave_up(host, error);
            host.exit();
            return std::future::pending().await;
        }
    };
    cluster.wait_until_joined().await;
    cluster.catch_up(SETTINGS.limits().catch_up_timeout).await;
    let node = Arc::new(Node::build(host, cluster, spool, recovered)?);
    node.copies.rejoin().await;
    host.state.lock().node = Arc::downgrade(&node);
    node.start();
    let failure = node.stop.run_until_cancelled(node.spool.wait_for_failure()).await;
    let exiting = failure.map(|error| {
        oracle::gave_up(host, error);
        node.stop.cancel();
        injected::begin(host, Effect::Stopping)
    });
    node.workers.shut_down().await;
    node.tasks.close();
    node.tasks.wait().await;
    node.copies.finish(&node.queue).await;
    if let Err(error) = node.spool.close().await {
        host.note(&format!("cannot close its spool: {error}"));
    }
    node.trace.write();
    node.cluster.shutdown().await;
    match exiting {
        Some(_) => host.exit(),
        None => host.state.lock().has_stopped = true,
    }
    drop(exiting);
    std::future::pending().await
}

async fn listen() -> io::Result<mpsc::UnboundedReceiver<Box<dyn Stream>>> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, CLUSTER_PORT)).await?;
    let (accepted, incoming) = mpsc::unbounded_channel::<Box<dyn Stream>>();
    tokio::spawn(async move {
        while accepted.send(Box::new(listener.accept().await.unwrap().0)).is_ok() {}
    });
    Ok(incoming)
}

fn hostname(host: &Host) -> String {
    format!("{}.relay.test", host.name)
}

fn incidents(
    host: &Host,
    cluster: &Cluster,
    queue: &QueueManager,
    router: Router,
    client: Client,
) -> Incidents {
    let mailer = Mailer {
        templates: Default::default(),
        cluster: cluster.clone(),
        spool: queue.spool().clone(),
        deliveries: queue.clone(),
        hostname: hostname(host),
    };
    let (cluster, name) = (cluster.clone(), host.name.clone());
    Incidents::new(incidents::Parts { cluster, name, mailer, router, client })
}

impl Node {
    fn build(
        host: &'static Host,
        cluster: Cluster,
        spool: Spool,
        recovered: Recovered,
    ) -> turmoil::Result<Self> {
        let (id, disk, limits) =
            (cluster.node_id().unwrap(), host.disk(), Arc::new(SETTINGS.limits()));
        let clock = QueueClock::open(
            &disk.folder.join("queue-time"),
            spool.newest_id_time(),
            cluster.clone(),
        );
        clock.catch_up(AgreedTime::new(cluster.settled_time(wall_time())));
        spool.use_clock(Arc::clone(&clock));
        let trace = Trace::start(host);
        let parts = copies::Parts {
            cluster: cluster.clone(),
            spool: spool.clone(),
            node: id,
            dir: "/copies".into(),
            trace: Arc::<Trace>::clone(&trace),

            ended_bytes_max: limits.ended_bytes_max,
        };
        let copies = Copies::new(parts, &recovered);
        // All routes are addresses, so no name server is asked.
        let dns = Dns::new(&[(Ipv4Addr::LOCALHOST, 1).into()], &limits);
        let router = Router::new(cluster.clone(), dns, HostIdentity::default(), 25, &limits)
            .with_default_route();
        let client = Client::new(hostname(host), Arc::clone(&limits), &Roots::unrelated())?;
        let nowhere = Target::Stream(Box::new(io::sink()));
        let log = DeliveryLog::start(Format::Json, &host.name, nowhere, limits.log_lines_max)?;
        let queue = QueueManager::new(worker::QueueManagerParts {
            spool: spool.clone(),
            router: router.clone(),
            client: client.clone(),
            cluster: cluster.clone(),
            reporter: Arc::new(NoReports),
            recovery: Arc::new(NoReports),
            local: Arc::new(LoneHostStub),
            return_paths: Arc::new(NoReports),
            clock,
            holders: Arc::new(copies.clone()),
            crashes: CrashCounts::open(Path::new("/dev/null"), PreviousExit::Unexplained),
            log: log.with_observer(Arc::<Trace>::clone(&trace)),
            limits,
        });
        copies.recover(&queue, recovered);
        let incidents = incidents(host, &cluster, &queue, router, client);
        let (runtime, stop, tasks) =
            (Handle::current(), host.state.lock().stop.clone(), TaskTracker::new());
        let (joined, mut workers) = (history::now(), Supervisor::default());
        workers.stop = stop.clone();
        Ok(Self {
            id,
            joined,
            runtime,
            cluster,
            spool,
            queue,
            copies,
            stop,
            tasks,
            workers,
            incidents,
            trace,
        })
    }

    fn start(self: &Arc<Self>) {
        let (stop, queue) = (|| self.stop.clone(), || self.queue.clone());
        self.workers.start_graceful("queue", queue().run(self.workers.clone()));
        let (node, (moves, wanted)) = (Arc::clone(self), mpsc::channel(Mover::REQUESTS_MAX));
        let is_leaving = move || !node.is_serving();
        self.copies.start(queue(), Box::new(is_leaving), wanted, stop());
        let mover = Mover::new(self.cluster.clone(), queue(), stand_ins::running_hosts, moves);
        self.workers.start("mail-moves", mover.run());
        self.incidents.clone().start(&self.workers);
        self.workers.start("drain", stand_ins::report_drain(Arc::clone(self)));
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.cluster.view().accepts_mail(self.id, wall_time())
    }

    /// Its messages and copies. It has at least one until the holders know all results.
    pub(crate) fn remaining(&self) -> u64 {
        let messages = self.spool.stats().entries() + self.spool.incoming() as u64;
        messages.max(u64::from(!self.copies.is_settled()))
    }

    /// The same without kept mail.
    pub(crate) fn queued(&self) -> u64 {
        let stats = self.spool.stats();
        let kept = stats.entries() - stats.messages - stats.copies;
        (self.remaining() - kept).max(u64::from(!self.copies.is_settled()))
    }
}
