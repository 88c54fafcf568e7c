//! The inbound side with a real listener, which keeps accepted mail in memory.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::{fmt, io};

use mxfleet_base::authentication::Authenticator;
use mxfleet_base::config::Limits;
use mxfleet_base::resolver::Dns;
use mxfleet_base::smtp::Envelope;
use mxfleet_base::system::known_networks::KnownNetworks;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::OwnHost;
use mxfleet_inbound::connection::{
    Admission, CertificateFiles, Draft, Full, Inbound, Intake, NotStored, Parts, Serving,
    TlsIdentity, listen, serve,
};
use mxfleet_inbound::filter::{Filters, PieceReader, memory_reader};
use mxfleet_inbound::policy::Policy;
use mxfleet_spool::sim_fs::SimFs;
use mxfleet_spool::{Spool, SpoolConfig};
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::domains::{Domain, DomainCommand};
use mxfleet_state::settings::SettingCommand;
use mxfleet_state::{Command, Request};
use mxfleet_util::UnixTime;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::OnceCell;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The name of the server.
pub(crate) const HOSTNAME: &str = "mx1.relay.test";
/// The name in its certificate.
pub(crate) const MX_NAME: &str = "mx-a.relay.test";

/// The configuration of a server.
#[derive(Debug, Clone, Default)]
pub(crate) struct Setup {
    pub(crate) limits: Limits,
    pub(crate) message_size_max: Option<String>,
    pub(crate) tls: bool,
    pub(crate) spool: SpoolState,
}

/// The state of the spool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum SpoolState {
    #[default]
    Well,
    /// Full at MAIL.
    Full,
    /// Full at DATA.
    FullAtBegin,
    /// Writes fail.
    FailsAtPush,
    /// Syncs fail.
    FailsAtCommit,
}

/// A message that was accepted.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Accepted {
    pub(crate) envelope: Envelope,
    pub(crate) text: Vec<u8>,
}

/// Keeps accepted messages in memory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Memory {
    pub(crate) accepted: Arc<Mutex<Vec<Accepted>>>,
    state: SpoolState,
}

pub(crate) struct MemoryDraft {
    text: Vec<u8>,
    state: SpoolState,
}

impl Intake for Memory {
    type Draft = MemoryDraft;

    fn is_writable(&self) -> bool {
        self.state != SpoolState::Full
    }

    fn begin(&self, _declared_bytes: u64) -> Result<MemoryDraft, Full> {
        if self.state == SpoolState::FullAtBegin {
            return Err(Full);
        }
        Ok(MemoryDraft { text: Vec::new(), state: self.state })
    }
}

impl Draft for MemoryDraft {
    type Queued = Accepted;

    fn id(&self) -> impl fmt::Display + Send + Sync + 'static {
        "4gTest"
    }

    async fn push(&mut self, text: &[u8]) -> Result<(), NotStored> {
        if self.state == SpoolState::FailsAtPush {
            return Err(NotStored);
        }
        self.text.extend_from_slice(text);
        Ok(())
    }

    async fn text(&mut self) -> io::Result<Box<dyn PieceReader>> {
        Ok(memory_reader(self.text.clone().into()))
    }

    fn restart(self) -> Self {
        Self { text: Vec::new(), ..self }
    }

    async fn commit(self, envelope: Envelope) -> Result<Accepted, NotStored> {
        if self.state == SpoolState::FailsAtCommit {
            return Err(NotStored);
        }
        Ok(Accepted { envelope, text: self.text })
    }

    fn quarantine(self, _: Envelope, _: Vec<mxfleet_spool::RecipientState>) {
        unreachable!("this server has no filters");
    }
}

/// A running server.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) accepted: Arc<Mutex<Vec<Accepted>>>,
    pub(crate) stop: CancellationToken,
    pub(crate) served: JoinHandle<()>,
    _dir: tempfile::TempDir,
}

impl Server {
    pub(crate) async fn start(setup: Setup) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let cluster = tables().await;
        let name = "smtp.message_size_max".to_owned();
        let size = SettingCommand::Set { name, value: setup.message_size_max };
        cluster.change("test", UnixTime::from_ms(1), size).await.unwrap().unwrap();
        if !setup.tls {
            let (name, value) = ("smtp.no_starttls_networks".to_owned(), "127.0.0.1/32".to_owned());
            let hide = SettingCommand::Set { name, value: Some(value) };
            cluster.change("test", UnixTime::from_ms(1), hide).await.unwrap().unwrap();
        }
        let host = own_host(&cluster, setup.limits).await;
        let (dns, limits) = (|| host.dns.clone(), || Arc::clone(&host.limits));
        let authenticator = Authenticator::new(cluster.clone(), dns(), HOSTNAME, limits());
        let filters =
            Filters::new(cluster.clone(), dns(), authenticator.clone(), HOSTNAME, limits());
        let hostnames = vec![HOSTNAME.to_owned(), MX_NAME.to_owned()];
        let memory = Memory { state: setup.spool, ..Memory::default() };
        let accepted = Arc::clone(&memory.accepted);
        let sink = Arc::clone(&memory.accepted);
        let inbound = Inbound::new(
            &host,
            Parts {
                policy: Arc::new(Policy::new(cluster, hostnames)),
                authenticator,
                filters,
                intake: memory,
                accepted: Arc::new(move |message| sink.lock().push(message)),
                tls: Arc::new(certificate(dir.path())),
                unlimited_networks: Vec::new(),
                admission: Admission::new(KnownNetworks::default(), Vec::new()),
                proxies: Vec::new(),
                retry: Arc::new(|_, _| Box::pin(async {})),
                serving: Serving::default(),
            },
        );
        let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let served = tokio::spawn(serve(listener, Arc::new(inbound), stop.clone()));
        Self { address, accepted, stop, served, _dir: dir }
    }
}

/// A host whose spool stays empty, so that no customer reaches its share.
async fn own_host(cluster: &Cluster, limits: Limits) -> OwnHost {
    // Some tests start hundreds of servers, and a simulated spool keeps its segments in memory.
    static SHARED: LazyLock<OwnHost> = LazyLock::new(|| {
        let limits =
            Arc::new(Limits { disk_reserve_bytes: 0, segment_bytes: 4 << 20, ..Limits::default() });
        let config = SpoolConfig { dir: "/spool".into(), node_id: 1, limits: Arc::clone(&limits) };
        let (spool, _) = Spool::open(config, Arc::new(SimFs::new())).unwrap();
        OwnHost::for_tests(Cluster::detached(), spool, limits)
    });
    let dns = Dns::new(&[name_server().await], &limits);
    OwnHost { cluster: cluster.clone(), limits: Arc::new(limits), dns, ..SHARED.clone() }
}

/// A name server that knows no name. All servers share it, so it outlives the runtime of a test.
async fn name_server() -> SocketAddr {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());
    static ADDRESS: OnceCell<SocketAddr> = OnceCell::const_new();
    let start = async || RUNTIME.spawn(test_servers::dns::serve(HashMap::new())).await.unwrap().0;
    *ADDRESS.get_or_init(start).await
}

/// The customers and domains of all dialogs.
async fn tables() -> Cluster {
    let cluster = Cluster::detached();
    let customer = |id: &str| {
        Command::Customer(CustomerCommand::Add(Customer {
            id: id.to_owned(),
            name: String::new(),
            contacts: Vec::new(),
            status: CustomerStatus::Active,
        }))
    };
    let domain = |name: &str, customer: &str| {
        Command::Domain(DomainCommand::Add(Domain::new(
            name,
            customer,
            "127.0.0.1:25".parse().unwrap(),
        )))
    };
    let suspend = Command::Customer(CustomerCommand::SetStatus {
        id: "sleepy".into(),
        status: CustomerStatus::Suspended,
    });
    let commands = [
        customer("acme"),
        customer("sleepy"),
        domain("customer.test", "acme"),
        domain("listed.sub.customer.test", "acme"),
        domain("xn--bcher-kva.test", "acme"),
        domain("sleepy.test", "sleepy"),
        suspend,
    ];
    for (id, command) in commands.into_iter().enumerate() {
        let request = Request::new(id as u128, "test", UnixTime::EPOCH, command);
        cluster.propose(request).await.unwrap().unwrap();
    }
    cluster
}

fn certificate(dir: &Path) -> TlsIdentity {
    let made = rcgen::generate_simple_self_signed([MX_NAME.to_owned()]).unwrap();
    let files =
        CertificateFiles { chain: dir.join("certificate.pem"), key: dir.join("certificate.key") };
    std::fs::write(&files.chain, made.cert.pem()).unwrap();
    std::fs::write(&files.key, made.signing_key.serialize_pem()).unwrap();
    TlsIdentity::load("mx1.test", &[files]).unwrap()
}
