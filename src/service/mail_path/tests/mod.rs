//! Deliveries from a real spool to customers' servers on loopback, with bounces and operator mail.

mod basics;
mod customer;
mod next_server;
mod pipelining;
mod queue;
mod reports;
mod returns;
mod roles;
mod scenarios;
mod shutdown;
mod trouble;

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use mxfleet_base::authentication::Authenticator;
use mxfleet_base::config::Limits;
use mxfleet_base::config::LogFormat;
use mxfleet_base::smtp::envelope::Origin;
use mxfleet_base::smtp::{Address, BodyType, Envelope};
use mxfleet_base::store::Store;
use mxfleet_base::system::clock::{wall_time, wall_us};
use mxfleet_base::system::known_networks::KnownNetworks;
use mxfleet_base::system::random::random_u64;
use mxfleet_base::telemetry::delivery_log::{DeliveryLog, Target};
use mxfleet_base::testing::{self, CapturedLog, wait_until};
use mxfleet_cluster::Cluster;
use mxfleet_delivery::matcher::Matcher;
use mxfleet_delivery::queue::{DestinationState, RecipientStatus};
use mxfleet_delivery::worker::PreviousExit;
use mxfleet_delivery::worker::testing::LoneHostStub;
use mxfleet_delivery::worker::{OperateError, TakeError};
use mxfleet_reports::blacklist::EventRecorder;
use mxfleet_reports::bounce::Notifier;
use mxfleet_reports::bounce::verp::{ProcessedBounces, VerpReceiver, VerpRecords};
use mxfleet_reports::trace::{Trace, TraceLimits};
use mxfleet_spool::Spool;
use mxfleet_spool::{EntryId, OsFs, Queued, SpoolConfig, SpoolFs};
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::domains::{Domain, DomainCommand};
use mxfleet_state::settings::SettingCommand;
use mxfleet_state::{Command, Request, TlsPolicy, settings};
use mxfleet_util::UnixTime;
use parking_lot::Mutex;
use tokio::net::TcpSocket;

use self::customer::{CustomerServer, Manners};
use super::*;
use crate::operators::inbox::Inbox;
use crate::operators::local::LocalMail;

/// The operator in the log.
const OPERATOR: &str = "jane as root at mx1";
/// Selects every message.
static ALL: Matcher =
    Matcher { destination: None, from: None, to: None, domain: None, client: None };

/// A node's delivering half.
struct World {
    dir: Arc<tempfile::TempDir>,
    cluster: Cluster,
    spool: Spool,
    deliveries: QueueManager,
    inbox: Arc<Inbox>,
    blacklist: EventRecorder,
    trace: Trace,
    verp_records: VerpRecords,
    store: Store,
    lines: CapturedLog,
    log: DeliveryLog,
    workers: Supervisor,
    requests: u128,
}

fn limits() -> Limits {
    Limits {
        probe_pause_min: Duration::from_millis(60),
        probe_pause_max: Duration::from_millis(120),
        shutdown_timeout: Duration::from_millis(3000),
        reply_timeout: Duration::from_millis(5000),
        dns_timeout: Duration::from_millis(300),
        segment_bytes: 4 << 20, // a simulated disk keeps each segment in memory, and copies it
        ..Limits::default()
    }
}

fn domain(name: &str, route: &str) -> Domain {
    Domain::new(name, "acme", route.parse().unwrap())
}

impl World {
    async fn new(domains: &[(&str, String)]) -> Self {
        Self::with(domains, limits()).await
    }

    async fn with(domains: &[(&str, String)], limits: Limits) -> Self {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        let mut world = Self::on(Arc::new(OsFs), dir, Cluster::detached(), limits);
        let customer = Customer {
            id: "acme".into(),
            name: "Acme".into(),
            contacts: vec!["ops@acme.test".into()],
            status: CustomerStatus::Active,
        };
        world.propose(Command::Customer(CustomerCommand::Add(customer))).await;
        for (name, route) in domains {
            world.propose(Command::Domain(DomainCommand::Add(domain(name, route)))).await;
        }
        world.set("queue.retry_min", "100ms").await;
        world
    }

    /// A new node with its spool on this file system.
    fn on(
        fs: Arc<dyn SpoolFs>,
        dir: Arc<tempfile::TempDir>,
        cluster: Cluster,
        limits: Limits,
    ) -> Self {
        let store = Store::temporary(Arc::new(wall_time), &limits);
        Self::start(fs, dir, cluster, limits, store)
    }

    /// What a start of the node does.
    fn start(
        fs: Arc<dyn SpoolFs>,
        dir: Arc<tempfile::TempDir>,
        cluster: Cluster,
        limits: Limits,
        store: Store,
    ) -> Self {
        let limits = Arc::new(limits);
        let (spool, recovered) = open_spool(fs, &dir.path().join("spool"), &limits);
        let lines = CapturedLog::default();
        let target = Target::Stream(Box::new(lines.clone()));
        let log = DeliveryLog::start(LogFormat::Text, "mx1", target, 10_000).unwrap();
        let trace_limits = TraceLimits { events_max: 10_000, bytes_max: 1 << 30, reserve_bytes: 0 };
        let [days, trace_logs] = ["trace", "trace-log"].map(|name| dir.path().join(name));
        let trace = Trace::start(&days, &trace_logs, trace_limits).unwrap();
        let log = log.with_observer(Arc::new(trace.clone()));
        let host = OwnHost::for_tests(cluster.clone(), spool.clone(), Arc::clone(&limits));
        let host =
            OwnHost { log: log.clone(), client: host.client.with_store(store.clone()), ..host };
        let authenticator = Authenticator::new(
            cluster.clone(),
            host.dns.clone(),
            &host.hostname,
            Arc::clone(&limits),
        );
        let notifier = Arc::new(Notifier::new(&host, authenticator, trace.clone()));
        let inbox = Arc::new(Inbox::new(Arc::clone(&notifier), Arc::clone(&limits)));
        let blacklist = EventRecorder::new(1, &limits);
        let returns = dir.path().join("returns");
        let verp_records = VerpRecords::open(&returns, Arc::new(wall_time));
        let verp = Arc::new(VerpReceiver {
            notifier,
            records: verp_records.clone(),
            bounces: ProcessedBounces::new(store.clone()),
            blacklist: blacklist.clone(),
            router: host.router.clone(),
            limits,
        });
        let local = LocalMail { inbox: Arc::clone(&inbox), verp: Arc::clone(&verp) };
        let clock =
            QueueClock::open(&dir.path().join("time"), spool.newest_id_time(), cluster.clone());
        let crashes = CrashCounts::open(&dir.path().join("crashes"), PreviousExit::Unexplained);
        let deliveries = QueueManager::new(
            &host,
            handlers(local, KnownNetworks::default()),
            clock,
            Arc::new(LoneHostStub),
            crashes,
        );
        deliveries.recover(recovered);
        let workers = Supervisor::default();
        workers.start_graceful("queue", deliveries.clone().run(workers.clone()));
        workers.start_graceful("verp-reports", verp.run());
        Self {
            dir,
            cluster,
            spool,
            deliveries,
            inbox,
            blacklist,
            trace,
            verp_records,
            store,
            lines,
            log,
            workers,
            requests: 0,
        }
    }

    async fn propose(&mut self, command: Command) {
        self.requests += 1;
        let id = self.requests + u128::from(random_u64());
        let request = Request::new(id, "test", UnixTime::from_ms(1), command);
        self.cluster.propose(request).await.unwrap().unwrap();
    }

    async fn set(&mut self, name: &str, value: &str) {
        let (name, value) = (name.to_owned(), Some(value.to_owned()));
        self.propose(Command::Setting(SettingCommand::Set { name, value })).await;
    }

    async fn send(&self, recipients: &[&str], text: &str) -> EntryId {
        self.send_as(envelope(recipients), text).await
    }

    async fn send_as(&self, envelope: Envelope, text: &str) -> EntryId {
        let queued = self.store(envelope, text).await;
        let id = queued.id;
        self.deliveries.accept(queued);
        id
    }

    /// As if the process had ended right after the message was stored.
    async fn store(&self, envelope: Envelope, text: &str) -> Queued {
        let envelope = envelope.with_owners(&self.cluster.view(), None);
        let mut draft = self.spool.begin(0).unwrap();
        draft.push(text.as_bytes()).await.unwrap();
        draft.commit(envelope).await.unwrap()
    }

    /// End this life, and begin the next one with these limits.
    async fn restart(self, limits: Limits) -> Self {
        self.stop().await;
        assert!(self.trace.flush(Duration::from_secs(20)));
        self.spool.close().await.unwrap();
        let (dir, cluster, store) =
            (Arc::clone(&self.dir), self.cluster.clone(), self.store.clone());
        drop(self);
        Self::start(Arc::new(OsFs), dir, cluster, limits, store)
    }

    /// Wait until nothing is queued.
    async fn empty(&self) {
        wait_until("the queue is empty", || self.spool.stats().messages == 0).await;
    }

    async fn stop(&self) {
        self.workers.shut_down().await;
    }

    fn log(&self) -> String {
        self.log.flush(Duration::from_secs(20));
        self.lines.text()
    }

    fn log_lines(&self, with: &str) -> usize {
        self.log().lines().filter(|line| line.contains(with)).count()
    }
}

fn open_spool(fs: Arc<dyn SpoolFs>, dir: &Path, limits: &Arc<Limits>) -> (Spool, Recovered) {
    let usual = Limits::default().disk_reserve_bytes;
    let reserve = if limits.disk_reserve_bytes == usual { 0 } else { limits.disk_reserve_bytes };
    let limits = Limits { disk_reserve_bytes: reserve, ..Limits::clone(limits) };
    let config = SpoolConfig { dir: dir.to_owned(), node_id: 1, limits: Arc::new(limits) };
    Spool::open(config, fs).unwrap()
}

fn envelope(recipients: &[&str]) -> Envelope {
    let mail_from = Some(Address::parse("sender@elsewhere.test", false).unwrap());
    let origin =
        Origin { helo: "client.test".into(), received_at_us: wall_us(), ..Origin::default() };
    Envelope { mail_from, origin, ..testing::envelope(recipients) }
}

/// A loopback address where nobody listens and that no other test of this program gets.
fn free_address() -> SocketAddr {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    // A socket that does not listen reserves the port, also after a server there has closed.
    std::mem::forget(socket);
    address
}
