//! The process of a host: the `MailPath` of a real node, on a simulated disk and network.

use std::io;
use std::net::Ipv4Addr;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::config::LogFormat;
use mxfleet_base::resolver::Dns;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::delivery_log::{DeliveryLog, Target};
use mxfleet_cluster::{Cluster, ClusterConfig, OnFailure, no_resolver};
use mxfleet_delivery::OwnHost;
use mxfleet_delivery::client::{Client, Roots};
use mxfleet_delivery::route::{HostIdentity, Router};
use mxfleet_delivery::worker::testing::LoneHostStub;
use mxfleet_delivery::worker::{CrashCounts, Handlers, PreviousExit};
use mxfleet_service::customers::mail::Templates;
use mxfleet_service::mail_path::MailPath;
use mxfleet_spool::{Recovered, Spool, SpoolConfig};
use mxfleet_util::simulation::{Machine as _, Stream};
use mxfleet_util::workers::Supervisor;
use mxfleet_util::{CLUSTER_VERSION, UnixTime};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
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
    path: MailPath,
    /// When this process had found its host in the state of the fleet.
    pub(crate) joined: Duration,
    pub(crate) runtime: Handle,
    pub(crate) workers: Supervisor,
    /// The sessions and the calls of operators, for which a stop waits.
    pub(crate) tasks: TaskTracker,
}

impl Deref for Node {
    type Target = MailPath;

    fn deref(&self) -> &MailPath {
        &self.path
    }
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
    let trace = Trace::start(host);
    let node = Arc::new(Node::build(host, cluster, spool, &trace, &recovered)?);
    node.path.rejoin(recovered).await;
    host.state.lock().node = Arc::downgrade(&node);
    let serving = Arc::clone(&node);
    node.path
        .start(&node.workers, move || serving.is_serving(), stand_ins::running_hosts, async {});
    node.workers.start("drain", stand_ins::report_drain(Arc::clone(&node)));
    let failure = node.workers.stop.run_until_cancelled(node.host.spool.wait_for_failure()).await;
    let exiting = failure.map(|error| {
        oracle::gave_up(host, error);
        node.workers.stop.cancel();
        injected::begin(host, Effect::Stopping)
    });
    node.workers.shut_down().await;
    node.tasks.close();
    node.tasks.wait().await;
    if let Err(error) = node.path.finish().await {
        host.note(&format!("cannot close its spool: {error}"));
    }
    trace.write();
    node.host.cluster.shutdown().await;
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

impl Node {
    fn build(
        host: &'static Host,
        cluster: Cluster,
        spool: Spool,
        trace: &Arc<Trace>,
        recovered: &Recovered,
    ) -> turmoil::Result<Self> {
        let (hostname, limits) = (format!("{}.relay.test", host.name), Arc::new(SETTINGS.limits()));
        // All routes are addresses, so no name server is asked.
        let dns = Dns::new(&[(Ipv4Addr::LOCALHOST, 1).into()], &limits);
        let router =
            Router::new(cluster.clone(), dns.clone(), HostIdentity::default(), 25, &limits);
        let nowhere = Target::Stream(Box::new(io::sink()));
        let log = DeliveryLog::start(LogFormat::Json, &host.name, nowhere, limits.log_lines_max)?;
        let own = OwnHost {
            id: cluster.node_id().unwrap(),
            name: host.name.clone(),
            data_dir: host.disk().folder,
            is_paused: false,
            log: log.with_observer(Arc::<Trace>::clone(trace)),
            router: router.with_default_route(),
            client: Client::new(hostname.clone(), Arc::clone(&limits), &Roots::unrelated())?,
            hostname,
            limits,
            cluster,
            spool,
            dns,
        };
        let handlers = Handlers {
            reporter: Arc::new(NoReports),
            recovery: Arc::new(NoReports),
            local: Arc::new(LoneHostStub),
            return_paths: Arc::new(NoReports),
        };
        let crashes = CrashCounts::open(Path::new("/dev/null"), PreviousExit::Unexplained);
        let trace = Arc::<Trace>::clone(trace);
        let path = MailPath::build(&own, handlers, trace, crashes, Templates::default(), recovered);
        let mut workers = Supervisor::default();
        workers.stop = host.state.lock().stop.clone();
        let (runtime, tasks) = (Handle::current(), TaskTracker::new());
        Ok(Self { path, joined: history::now(), runtime, workers, tasks })
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.host.cluster.view().accepts_mail(self.host.id, wall_time())
    }

    /// Its messages and copies. It has at least one until the holders know all results.
    pub(crate) fn remaining(&self) -> u64 {
        let messages = self.host.spool.stats().entries() + self.host.spool.incoming() as u64;
        messages.max(u64::from(!self.copies.is_settled()))
    }

    /// The same without kept mail.
    pub(crate) fn queued(&self) -> u64 {
        let stats = self.host.spool.stats();
        let kept = stats.entries() - stats.messages - stats.copies;
        (self.remaining() - kept).max(u64::from(!self.copies.is_settled()))
    }
}
