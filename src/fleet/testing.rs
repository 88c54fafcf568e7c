//! A host for the tests of this layer and of higher ones.
#![allow(clippy::unwrap_used, clippy::panic, reason = "only tests use this")]

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::authentication::Authenticator;
use mxfleet_base::config::Limits;
use mxfleet_base::resolver::Dns;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::queue_clock::QueueClock;
use mxfleet_base::telemetry::delivery_log::{DeliveryLog, Format, Target};
use mxfleet_base::testing::CapturedLog;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::client::{Client, Roots};
use mxfleet_delivery::route::{HostIdentity, Router};
use mxfleet_delivery::worker::testing::LoneHostStub;
use mxfleet_delivery::worker::{self, CrashCounts, QueueManager};
use mxfleet_reports::blacklist::EventRecorder;
use mxfleet_reports::bounce::verp::{VerpRecords, VerpSender};
use mxfleet_reports::bounce::{
    CrashRecovery, LocalDomains, Notifier, NotifierParts, ResultReporter,
};
use mxfleet_reports::trace::{Trace, TraceLimits};
use mxfleet_spool::sim_fs::SimFs;
use mxfleet_spool::{Spool, SpoolConfig};
use mxfleet_util::workers::Supervisor;

use crate::copies::{Copies, Parts};

const HOSTNAME: &str = "mx1.relay.test";

pub fn limits() -> Limits {
    Limits { dns_timeout: Duration::from_millis(300), disk_reserve_bytes: 0, ..Limits::default() }
}

/// Bootstraps a fleet with this host as host 1, adds host 2, and then applies the commands in
/// `left`, by which host 2 leaves.
pub async fn bootstrap_two_hosts(cluster: &Cluster, left: &[Command]) {
    let (hash, expires_at) = ([7; 32], wall_time() + MINUTE);
    let name = "mx2".to_owned();
    let found = [
        Command::Cluster(ClusterCommand::Bootstrap { host: new_host(1), seed: 1 }),
        Command::Cluster(ClusterCommand::IssueToken { hash, name, expires_at }),
        Command::Cluster(ClusterCommand::Join { token: hash, host: new_host(2) }),
    ];
    for command in found.iter().chain(left) {
        let request = Request::new(random_id(), "test", wall_time(), command.clone());
        cluster.propose(request).await.unwrap().unwrap();
    }
}

/// Host 1 with a running queue. No name server answers it.
pub struct World {
    pub dir: tempfile::TempDir,
    pub cluster: Cluster,
    pub spool: Spool,
    pub deliveries: QueueManager,
    pub blacklist: EventRecorder,
    pub trace: Trace,
    lines: CapturedLog,
    log: DeliveryLog,
}

impl World {
    /// With its spool on this file system.
    pub fn on(fs: &SimFs) -> Self {
        let (dir, cluster) = (tempfile::tempdir().unwrap(), Cluster::detached());
        let (path, limits) = (|name| dir.path().join(name), Arc::new(limits()));
        let config = SpoolConfig { dir: path("spool"), node_id: 1, limits: Arc::clone(&limits) };
        let (spool, recovered) = Spool::open(config, Arc::new(fs.clone())).unwrap();
        let lines = CapturedLog::default();
        let target = Target::Stream(Box::new(lines.clone()));
        let log = DeliveryLog::start(Format::Text, "mx1", target, 10_000).unwrap();
        let bounds = TraceLimits { events_max: 10_000, bytes_max: 1 << 30, reserve_bytes: 0 };
        let trace = Trace::start(&path("trace"), &path("trace-log"), bounds).unwrap();
        let blacklist = EventRecorder::new(1, &limits);
        let dns = Dns::new(&[([127, 0, 0, 1], 1).into()], &limits);
        let (domains, generated) = (LocalDomains::new(cluster.clone(), Vec::new()), Arc::default());
        let authenticator =
            Authenticator::new(cluster.clone(), dns.clone(), HOSTNAME, Arc::clone(&limits));
        let notifier = Arc::new(Notifier::new(NotifierParts {
            spool: spool.clone(),
            cluster: cluster.clone(),
            authenticator,
            trace: trace.clone(),
            hostname: HOSTNAME.into(),
            domains: domains.clone(),
            generated: Arc::clone(&generated),
        }));
        let records = VerpRecords::open(&path("returns"), Arc::new(wall_time));
        let deliveries = QueueManager::new(worker::QueueManagerParts {
            spool: spool.clone(),
            router: Router::new(cluster.clone(), dns, HostIdentity::default(), 25, &limits)
                .with_verification(false),
            client: Client::new(HOSTNAME.into(), Arc::clone(&limits), &Roots::unrelated()).unwrap(),
            cluster: cluster.clone(),
            reporter: Arc::new(ResultReporter {
                known: mxfleet_base::system::known_networks::KnownNetworks::default(),
                notifier: Arc::clone(&notifier),
                blacklist: blacklist.clone(),
                cluster: cluster.clone(),
            }),
            recovery: Arc::new(CrashRecovery { spool: spool.clone(), domains, generated }),
            local: Arc::new(LoneHostStub),
            return_paths: Arc::new(VerpSender { notifier, records, blacklist: blacklist.clone() }),
            clock: QueueClock::open(&path("time"), spool.newest_id_time(), cluster.clone()),
            holders: Arc::new(LoneHostStub),
            crashes: CrashCounts::open(&path("crashes"), worker::PreviousExit::Unexplained),
            log: log.clone(),
            limits,
        });
        deliveries.recover(recovered);
        let workers = Supervisor::default();
        workers.start_graceful("queue", deliveries.clone().run(workers.clone()));
        Self { dir, cluster, spool, deliveries, blacklist, trace, lines, log }
    }

    /// Its copies, without their tasks.
    pub fn copies(&self) -> Copies {
        let (cluster, spool, trace) =
            (self.cluster.clone(), self.spool.clone(), Arc::new(self.trace.clone()));
        let (dir, ended_bytes_max) = (self.dir.path().join("copies"), 1 << 20);

        let parts = Parts { cluster, spool, node: 1, dir, trace, ended_bytes_max };
        Copies::open(parts, [].into(), (0, 0))
    }

    /// Its delivery log so far.
    pub fn log(&self) -> String {
        self.log.flush(Duration::from_secs(20));
        self.lines.text()
    }
}
use mxfleet_base::testing::new_host;
use mxfleet_state::hosts::ClusterCommand;
use mxfleet_state::{Command, Request};
use mxfleet_util::duration::MINUTE;
use mxfleet_util::random_id;
