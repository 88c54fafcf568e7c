//! Deliveries from a real spool to customers' servers on loopback, with bounces and operator mail.

mod customer;
mod next_server;
mod queue;
mod reports;
mod returns;
mod roles;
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
use crate::base::system::clock::{wall_ms, wall_us};
use crate::base::telemetry::delivery_log::{Format, Target};
use crate::delivery::client::Roots;
use crate::delivery::route::HostIdentity;
use crate::node::delivery::{self, Delivery};
use crate::reports::blacklist::EventRecorder;
use crate::reports::bounce::verp::VerpRecords;
use crate::reports::trace::{Trace, TraceLimits};
use crate::service::operators::{Answered, Webhook};
use crate::spool::{OsFs, SpoolConfig, SpoolFs};

/// Where the log goes in these tests.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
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
    trace: Trace,
    verp_records: VerpRecords,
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

fn blacklist(dir: &tempfile::TempDir, spool: &Spool, limits: &Limits) -> EventRecorder {
    EventRecorder::open(&dir.path().join("outbox"), 1, &spool.ids(), limits).unwrap()
}

impl World {
    async fn new(domains: &[(&str, String)]) -> Self {
        Self::with(domains, limits()).await
    }

    async fn with(domains: &[(&str, String)], limits: Limits) -> Self {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        let mut world = Self::open(dir, Cluster::detached(), limits);
        let customer = Customer {
            id: "acme".into(),
            name: "Acme".into(),
            contacts: vec!["ops@acme.test".into()],
            status: CustomerStatus::Active,
        };
        world.propose(Command::Customer(CustomerCommand::Add(customer))).await;
        for (name, route) in domains {
            let domain = Domain {
                name: (*name).into(),
                customer: "acme".into(),
                route: route.parse().unwrap(),
                tls: TlsPolicy::Opportunistic,
                connections_max: None,
                copies: None,
                smtp: mxfleet_cluster::SmtpOptions::default(),
                recipients: RecipientPolicy::default(),
                filter: Default::default(),
            };
            world.propose(Command::Domain(DomainCommand::Add(domain))).await;
        }
        world.set("queue.retry_min", "100ms").await;
        world
    }

    /// What a start of the node does.
    fn open(dir: Arc<tempfile::TempDir>, cluster: Cluster, limits: Limits) -> Self {
        Self::on(Arc::new(OsFs), dir, cluster, limits)
    }

    /// The same with the spool on another file system.
    pub(crate) fn on(
        fs: Arc<dyn SpoolFs>,
        dir: Arc<tempfile::TempDir>,
        cluster: Cluster,
        limits: Limits,
    ) -> Self {
        let limits = Arc::new(limits);
        let (spool, recovered) = open_spool(fs, &dir.path().join("spool"), &limits);
        let lines = Lines::default();
        let target = Target::Stream(Box::new(lines.clone()));
        let log = DeliveryLog::start(Format::Text, "mx1", target, 10_000).unwrap();
        let trace_limits = TraceLimits { events_max: 10_000, bytes_max: 1 << 30, reserve_bytes: 0 };
        let trace = Trace::start(&dir.path().join("trace"), trace_limits).unwrap();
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
        let verp_records = VerpRecords::open(&returns, 1000, Arc::new(wall_ms));
        let delivery = Delivery::new(delivery::Parts {
            spool: spool.clone(),
            router: Router::new(cluster.clone(), dns, own, 25, &limits).with_verification(false),
            client,
            authenticator,
            hostname: "mx1.relay.test".into(),
            cluster: cluster.clone(),
            blacklist: blacklist.clone(),
            trace: trace.clone(),
            webhook: Webhook::open(&dir.path().join(WEBHOOK_FILE), &Roots::System).ok(),
            answered: Answered::open(&dir.path().join("answered"), 0),
            verp_records: verp_records.clone(),
            holders: Arc::new(NoHolders),
            clock: Arc::new(QueueClock::open(&dir.path().join("time"), spool.newest_id_us())),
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
        let (dir, cluster) = (Arc::clone(&self.dir), self.cluster.clone());
        drop(self);
        Self::open(dir, cluster, limits)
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
        String::from_utf8(self.lines.0.lock().unwrap().clone()).unwrap()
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
    let recipient = |text: &&str| Recipient { address: address(text), notify: None, orcpt: None };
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

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_delivered_once_and_leaves_the_queue() {
    let server = CustomerServer::start(Manners::default()).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    let id = world.send(&["a@acme.test"], "Subject: hello\r\n\r\nhello\r\n").await;
    world.empty().await;
    let taken = server.seen.lock().unwrap().taken.clone();
    assert_eq!(taken, [(vec!["a@acme.test".to_owned()], "Subject: hello\n\nhello\n".to_owned())]);
    wait_until("it is logged", || world.log_lines("removed") == 1).await;
    let log = world.log();
    let relay = format!("relay=127.0.0.1[127.0.0.1]:{}", server.address.port());
    for part in [&format!(" {id}: to=<a@acme.test>, {relay}, delay="), "dsn=2.0.0, status=sent"] {
        assert!(log.contains(part), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_messages_come_from_the_disk_in_pieces() {
    let server = CustomerServer::start(Manners::default()).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    let text = "0123456789abcdef0123456789abcdef\r\n".repeat(10_000);
    world.send(&["a@acme.test"], &text).await;
    world.empty().await;
    assert_eq!(server.seen.lock().unwrap().taken[0].1, text.replace('\r', ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_in_turn_share_a_connection_and_it_is_closed_when_idle() {
    let server = CustomerServer::start(Manners::default()).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    for n in 1..=20 {
        world.send(&["a@acme.test"], "text\r\n").await;
        wait_until("it is taken", || server.taken() == n).await;
    }
    world.empty().await;
    let counts = || {
        let seen = server.seen.lock().unwrap();
        (seen.connections, seen.quits)
    };
    wait_until("all are closed", || counts().0 == counts().1).await;
    // A message may arrive before the reply to the previous one.
    assert!(counts().0 < 5, "{} connections for 20 messages", counts().0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_messages_is_delivered_within_the_limit_of_connections() {
    let server = CustomerServer::start(Manners::default()).await;
    let mut world = World::new(&[("acme.test", server.address.to_string())]).await;
    world.set("delivery.connections_max", "7").await;
    for n in 0..500 {
        world.send(&[&format!("u{n:03}@acme.test")], "text\r\n").await;
    }
    world.empty().await;
    let expected: Vec<String> = (0..500).map(|n| format!("u{n:03}@acme.test")).collect();
    assert_eq!(server.recipients(), expected);
    assert!(server.seen.lock().unwrap().open_max <= 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn recipients_of_one_message_get_the_answers_that_are_theirs() {
    let rcpt = BTreeMap::from([("unknown", "550 5.1.1 no such user"), ("busy", "450 4.2.1 busy")]);
    let server = CustomerServer::start(Manners { rcpt, ..Manners::default() }).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    let to = ["good@acme.test", "unknown@acme.test", "busy@acme.test", "fine@acme.test"];
    let id = world.send(&to, "text\r\n").await;
    wait_until("busy is deferred twice", || world.log_lines("status=deferred") >= 2).await;
    assert_eq!(server.recipients(), ["fine@acme.test", "good@acme.test"]);
    assert_eq!(world.log_lines("to=<unknown@acme.test>"), 1);
    assert_eq!(
        world.log_lines("dsn=5.1.1, status=bounced (550 5.1.1 no such user, no bounce: "),
        1
    );
    let entry = world.deliveries.show(id).await.unwrap();
    let states: Vec<&str> = entry.recipients.iter().map(|r| &*r.state).collect();
    assert_eq!((states[0], states[1], states[3]), ("delivered", "suppressed", "delivered"));
    assert!(entry.recipients[2].attempts >= 1, "{entry:?}");
    server.behave(|manners| _ = manners.rcpt.remove("busy"));
    world.empty().await;
    assert_eq!(server.recipients(), ["busy@acme.test", "fine@acme.test", "good@acme.test"]);
    wait_until("it is removed once", || world.log_lines("removed") == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_for_two_domains_goes_to_both_and_is_removed_once() {
    let one = CustomerServer::start(Manners::default()).await;
    let two = CustomerServer::start(Manners::default()).await;
    let routes = [("one.test", one.address.to_string()), ("two.test", two.address.to_string())];
    let world = World::new(&routes).await;
    for _ in 0..50 {
        world.send(&["b@two.test", "a@one.test", "c@two.test"], "text\r\n").await;
    }
    world.empty().await;
    assert_eq!((one.taken(), two.taken()), (50, 50));
    assert_eq!(two.recipients().len(), 100);
    wait_until("each is removed", || world.log_lines("removed") == 50).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_destination_is_probed_by_one_connection_and_drains_when_it_comes_back() {
    let away = Manners { greeting: Some("421 4.3.2 away"), ..Manners::default() };
    let server = CustomerServer::start(away).await;
    let fine = CustomerServer::start(Manners::default()).await;
    let routes =
        [("dead.test", server.address.to_string()), ("fine.test", fine.address.to_string())];
    let world = World::new(&routes).await;
    for n in 0..1000 {
        world.send(&[&format!("u{n:04}@dead.test")], "text\r\n").await;
    }
    wait_until("it is dead", || world.deliveries.summary().destinations[0].state == "dead").await;
    let dead = Instant::now();
    let before = {
        let mut seen = server.seen.lock().unwrap();
        seen.open_max = 0;
        seen.connections
    };
    wait_until("it is probed", || server.seen.lock().unwrap().connections >= before + 5).await;
    {
        let seen = server.seen.lock().unwrap();
        let pause_min = limits().probe_pause_min * 4 / 5;
        let probes_max = dead.elapsed().as_millis() / pause_min.as_millis() + 2;
        assert!((seen.connections - before) as u128 <= probes_max, "{seen:?}");
        assert_eq!(seen.open_max, 1, "{seen:?}");
    }
    let summary = world.deliveries.summary();
    assert_eq!((summary.messages, summary.destinations[0].messages), (1000, 1000));
    assert!(summary.destinations[0].error.as_deref().unwrap().contains("421 4.3.2 away"));
    world.send(&["a@fine.test"], "text\r\n").await;
    wait_until("others are not delayed", || fine.taken() == 1).await;
    server.behave(|manners| manners.greeting = None);
    world.empty().await;
    assert_eq!(server.taken(), 1000);
    assert!(server.seen.lock().unwrap().open_max <= 20);
    assert_eq!(
        world.deliveries.summary().destinations.iter().filter(|d| d.state != "ok").count(),
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_hop_takes_what_the_first_does_not() {
    let busy = Manners { mail: Some("421 4.3.2 too busy"), ..Manners::default() };
    let busy = CustomerServer::start(busy).await;
    let good = CustomerServer::start(Manners::default()).await;
    let route = format!("{},{},{}", free_address(), busy.address, good.address);
    let world = World::new(&[("acme.test", route)]).await;
    world.send(&["a@acme.test"], "text\r\n").await;
    world.empty().await;
    assert_eq!((busy.taken(), good.taken()), (0, 1));
    assert_eq!(world.log_lines("status=deferred"), 0, "it was one attempt");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_closes_after_each_message_delays_nothing() {
    let once = Manners { messages_max: Some(1), ..Manners::default() };
    let server = CustomerServer::start(once).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    for _ in 0..50 {
        world.send(&["a@acme.test"], "text\r\n").await;
    }
    world.empty().await;
    assert_eq!((server.taken(), world.log_lines("status=deferred")), (50, 0));
    assert_eq!(server.seen.lock().unwrap().offered["a@acme.test"], 50);
}
