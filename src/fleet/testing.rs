//! A host for the tests of this layer and of higher ones.
#![allow(clippy::unwrap_used, clippy::panic, reason = "only tests use this")]

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::authentication::Authenticator;
use mxfleet_base::config::Limits;
use mxfleet_base::config::LogFormat;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::queue_clock::QueueClock;
use mxfleet_base::telemetry::delivery_log::{DeliveryLog, Target};
use mxfleet_base::testing::CapturedLog;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::OwnHost;
use mxfleet_delivery::route::{HostIdentity, Router};
use mxfleet_delivery::worker::testing::LoneHostStub;
use mxfleet_delivery::worker::{self, CrashCounts, Handlers, QueueManager};
use mxfleet_reports::blacklist::EventRecorder;
use mxfleet_reports::bounce::verp::{VerpRecords, VerpSender};
use mxfleet_reports::bounce::{Notifier, ResultReporter};
use mxfleet_reports::trace::{Trace, TraceLimits};
use mxfleet_spool::sim_fs::SimFs;
use mxfleet_spool::{Spool, SpoolConfig};
use mxfleet_util::workers::Supervisor;

use crate::copies::Copies;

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
    host: OwnHost,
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
        let log = DeliveryLog::start(LogFormat::Text, "mx1", target, 10_000).unwrap();
        let bounds = TraceLimits { events_max: 10_000, bytes_max: 1 << 30, reserve_bytes: 0 };
        let trace = Trace::start(&path("trace"), &path("trace-log"), bounds).unwrap();
        let blacklist = EventRecorder::new(1, &limits);
        let host = OwnHost::for_tests(cluster.clone(), spool.clone(), Arc::clone(&limits));
        let router =
            Router::new(cluster.clone(), host.dns.clone(), HostIdentity::default(), 25, &limits);
        let host = OwnHost { log, router: router.with_verification(false), ..host };
        let authenticator = Authenticator::new(
            cluster.clone(),
            host.dns.clone(),
            &host.hostname,
            Arc::clone(&limits),
        );
        let notifier = Arc::new(Notifier::new(&host, authenticator, trace.clone()));
        let records = VerpRecords::open(&path("returns"), Arc::new(wall_time));
        let handlers = Handlers {
            reporter: Arc::new(ResultReporter {
                known: mxfleet_base::system::known_networks::KnownNetworks::default(),
                notifier: Arc::clone(&notifier),
                blacklist: blacklist.clone(),
            }),
            recovery: Arc::<Notifier>::clone(&notifier),
            local: Arc::new(LoneHostStub),
            return_paths: Arc::new(VerpSender { notifier, records, blacklist: blacklist.clone() }),
        };
        let clock = QueueClock::open(&path("time"), spool.newest_id_time(), cluster.clone());
        let crashes = CrashCounts::open(&path("crashes"), worker::PreviousExit::Unexplained);
        let deliveries = QueueManager::new(&host, handlers, clock, Arc::new(LoneHostStub), crashes);
        deliveries.recover(recovered);
        let workers = Supervisor::default();
        workers.start_graceful("queue", deliveries.clone().run(workers.clone()));
        Self { dir, cluster, spool, deliveries, blacklist, trace, lines, host }
    }

    /// Its copies, without their tasks.
    pub fn copies(&self) -> Copies {
        Copies::open(&self.host, Arc::new(self.trace.clone()), [].into(), (0, 0))
    }

    /// Its delivery log so far.
    pub fn log(&self) -> String {
        self.host.log.flush(Duration::from_secs(20));
        self.lines.text()
    }
}
use mxfleet_base::testing::new_host;
use mxfleet_state::hosts::ClusterCommand;
use mxfleet_state::{Command, Request};
use mxfleet_util::duration::MINUTE;
use mxfleet_util::random_id;
