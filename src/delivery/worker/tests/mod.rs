//! Deliveries from a real spool to customers' servers on loopback, with bounces and operator mail.

mod basics;
mod customer;
mod next_server;
mod queue;
mod reports;
mod returns;
mod roles;
mod scenarios;
mod shutdown;
mod trouble;

use std::collections::{BTreeMap, HashSet};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::Path;

use mxfleet_cluster::{
    Command, Customer, CustomerCommand, CustomerStatus, Domain, DomainCommand, RecipientPolicy,
    Request, SettingCommand, TlsPolicy,
};
use tokio::net::TcpSocket;
use tokio::task::JoinHandle;

use self::customer::{CustomerServer, Manners};
use super::*;
use crate::base::authentication::Authenticator;
use crate::base::resolver::Dns;
use crate::base::smtp::envelope::Origin;
use crate::base::smtp::{Address, BodyType, Envelope, Recipient};
use crate::base::store::Store;
use crate::base::system::clock::{wall_ms, wall_us};
use crate::base::telemetry::delivery_log::{Format, Target};
use crate::delivery::client::Roots;
use crate::delivery::queue::{DestinationState, RecipientStatus};
use crate::delivery::route::HostIdentity;
use crate::node::delivery::{self, Delivery};
use crate::reports::blacklist::EventRecorder;
use crate::reports::bounce::verp::VerpRecords;
use crate::reports::trace::{Trace, TraceLimits};
use crate::service::operators::Webhook;
use crate::spool::{OsFs, SpoolConfig, SpoolFs};

/// Where the log goes in these tests.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// These tests have only one host.
struct NoHolders;

impl Holders for NoHolders {
    fn announce<'a>(
        &'a self,
        _: EntryId,
        _: &'a Destination,
    ) -> futures_util::future::BoxFuture<'a, Clearance> {
        Box::pin(async { Clearance::Send })
    }

    fn unreachable(&self, _: &Destination) {}
}

/// The operator in the log.
const OPERATOR: &str = "jane as root at mx1";
/// The file in the directory of a [`World`] that contains the URL of its webhook.
const WEBHOOK_FILE: &str = "webhook";

/// A node's delivering half.
pub(crate) struct World {
    pub(crate) dir: Arc<tempfile::TempDir>,
    pub(crate) cluster: Cluster,
    pub(crate) spool: Spool,
    pub(crate) deliveries: QueueManager,
    pub(crate) delivery: Delivery,
    pub(crate) blacklist: EventRecorder,
    pub(crate) trace: Trace,
    verp_records: VerpRecords,
    store: Store,
    lines: Lines,
    log: DeliveryLog,
    stop: CancellationToken,
    running: Option<JoinHandle<()>>,
    requests: u128,
}

pub(crate) fn limits() -> Limits {
    Limits {
        probe_pause_min: Duration::from_millis(60),
        probe_pause_max: Duration::from_millis(120),
        connection_idle_timeout: Duration::from_millis(300),
        shutdown_timeout: Duration::from_millis(3000),
        reply_timeout: Duration::from_millis(5000),
        dns_timeout: Duration::from_millis(300),
        ..Limits::default()
    }
}

fn domain(name: &str, route: &str) -> Domain {
    Domain {
        name: name.into(),
        customer: "acme".into(),
        route: route.parse().unwrap(),
        tls: TlsPolicy::Opportunistic,
        connections_max: None,
        copies: None,
        smtp: mxfleet_cluster::SmtpOptions::default(),
        recipients: RecipientPolicy::default(),
        filter: Default::default(),
    }
}

fn blacklist(dir: &tempfile::TempDir, spool: &Spool, limits: &Limits) -> EventRecorder {
    EventRecorder::open(&dir.path().join("outbox"), 1, &spool.ids(), limits).unwrap()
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
    pub(crate) fn on(
        fs: Arc<dyn SpoolFs>,
        dir: Arc<tempfile::TempDir>,
        cluster: Cluster,
        limits: Limits,
    ) -> Self {
        let store = Store::temporary(Arc::new(wall_ms), &limits);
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
        let lines = Lines::default();
        let target = Target::Stream(Box::new(lines.clone()));
        let log = DeliveryLog::start(Format::Text, "mx1", target, 10_000).unwrap();
        let trace_limits = TraceLimits { events_max: 10_000, bytes_max: 1 << 30, reserve_bytes: 0 };
        let [days, journals] = ["trace", "history"].map(|name| dir.path().join(name));
        let trace = Trace::start(&days, &journals, trace_limits).unwrap();
        let log = log.with_observer(Arc::new(trace.clone()));
        let own =
            HostIdentity { names: HashSet::new(), allow_loopback: true, ..HostIdentity::default() };
        let name_server = "127.0.0.1:1".parse().unwrap();
        let dns = Dns::new(&[name_server], &limits);
        let authenticator =
            Authenticator::new(cluster.clone(), dns.clone(), "mx1.relay.test", Arc::clone(&limits));
        let client =
            Client::new("mx1.relay.test".into(), Arc::clone(&limits), &Roots::System).unwrap();
        let blacklist = blacklist(&dir, &spool, &limits);
        let returns = dir.path().join("returns");
        let verp_records = VerpRecords::open(&returns, Arc::new(wall_ms));
        let delivery = Delivery::new(delivery::Parts {
            spool: spool.clone(),
            router: Router::new(cluster.clone(), dns, own, 25, &limits).with_verification(false),
            client: client.with_store(store.clone()),
            authenticator,
            hostname: "mx1.relay.test".into(),
            cluster: cluster.clone(),
            blacklist: blacklist.clone(),
            trace: trace.clone(),
            webhook: Webhook::open(&dir.path().join(WEBHOOK_FILE), &Roots::System).ok(),
            store: store.clone(),
            verp_records: verp_records.clone(),
            holders: Arc::new(NoHolders),
            clock: Arc::new(QueueClock::open(&dir.path().join("time"), spool.newest_id_time())),
            log: log.clone(),
            limits,
        });
        let deliveries = delivery.queue.clone();
        deliveries.recover(recovered);
        let stop = CancellationToken::new();
        let running = {
            let (delivery, stop) = (delivery.clone(), stop.clone());
            tokio::spawn(async move { delivery.run(stop).await })
        };
        let running = Some(running);
        Self {
            dir,
            cluster,
            spool,
            deliveries,
            delivery,
            blacklist,
            trace,
            verp_records,
            store,
            lines,
            log,
            stop,
            running,
            requests: 0,
        }
    }

    async fn propose(&mut self, command: Command) {
        self.requests += 1;
        let id = self.requests + u128::from(random_u64());
        let request = Request::new(id, "test", 1, command);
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
        let mut draft = self.spool.begin(0).unwrap();
        draft.push(text.as_bytes()).await.unwrap();
        draft.commit(envelope).await.unwrap()
    }

    /// End this life, and begin the next one with these limits.
    async fn restart(mut self, limits: Limits) -> Self {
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

    async fn stop(&mut self) {
        self.stop.cancel();
        self.running.take().unwrap().await.unwrap();
    }

    pub(crate) fn log(&self) -> String {
        self.log.flush(Duration::from_secs(20));
        String::from_utf8(self.lines.0.lock().clone()).unwrap()
    }

    fn log_lines(&self, with: &str) -> usize {
        self.log().lines().filter(|line| line.contains(with)).count()
    }
}

fn open_spool(
    fs: Arc<dyn SpoolFs>,
    dir: &Path,
    limits: &Arc<Limits>,
) -> (Spool, crate::spool::Recovered) {
    let usual = Limits::default().disk_reserve_bytes;
    let reserve = if limits.disk_reserve_bytes == usual { 0 } else { limits.disk_reserve_bytes };
    let limits = Limits { disk_reserve_bytes: reserve, ..Limits::clone(limits) };
    let config = SpoolConfig { dir: dir.to_owned(), node_id: 1, limits: Arc::new(limits) };
    Spool::open(config, fs).unwrap()
}

pub(crate) fn envelope(recipients: &[&str]) -> Envelope {
    let address = |text: &str| Address::parse(text, false).unwrap();
    let recipient = |text: &&str| Recipient::new(address(text));
    Envelope {
        mail_from: Some(address("sender@elsewhere.test")),
        recipients: recipients.iter().map(recipient).collect(),
        body: BodyType::SevenBit,
        smtputf8: false,
        ret: None,
        envid: None,
        authentication: None,
        generated: None,
        is_letter: false,
        filter_fields: String::new(),
        insertions: Vec::new(),
        origin: Origin {
            ip: None,
            helo: "client.test".into(),
            received_at_us: wall_us(),
            ..Origin::default()
        },
    }
}

/// Real sockets and threads give no other sign.
pub(crate) async fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    for _ in 0..1500 {
        if is_so() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{what}: not within 15 s");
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
