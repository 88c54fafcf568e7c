//! `fleet.json`: the addresses and processes of the fleet, updated while it runs.

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use mxfleet_base::config::{self, Config};
use mxfleet_base::system::{pid_file, private};
use mxfleet_util::replace_file;
use serde::Serialize;

/// The preferred SMTP port of the first node. Ports are fixed where possible, so that the printed
/// examples are the same every time.
const FIRST_SMTP_PORT: u16 = 2525;
const FIRST_HTTP_PORT: u16 = 8025;
const FIRST_CONSOLE_PORT: u16 = 8125;
const FIRST_METRICS_PORT: u16 = 9025;
const FIRST_CLUSTER_PORT: u16 = 4191;
/// The file in a node's data folder with its certificate for STARTTLS, and the key.
const CERTIFICATE_FILE: &str = "smtp.pem";

/// The content of `fleet.json`, which describes a running trial fleet.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct FleetFile {
    #[serde(skip)]
    path: PathBuf,
    pub(super) nodes: Vec<NodeEntry>,
    pub(super) customer_server: CustomerServer,
    pub(super) dns: NameServer,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct NodeEntry {
    pub(super) name: String,
    pub(super) id: u16,
    /// The process ID; `None` while the node does not run.
    pub(super) pid: Option<u32>,
    pub(super) smtp: String,
    pub(super) http: String,
    /// The address of the node's web console.
    pub(super) console: String,
    pub(super) metrics: String,
    pub(super) admin: PathBuf,
    /// The address at which other nodes connect to this node.
    pub(super) cluster: String,
    pub(super) config: PathBuf,
    pub(super) data: PathBuf,
}

/// The address and the mailbox folder of the simulated customer server.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct CustomerServer {
    pub(super) smtp: String,
    pub(super) mailbox: PathBuf,
}

/// The address and the zone file of the simulated DNS server.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct NameServer {
    pub(super) address: SocketAddr,
    /// A zone file with the records of customers' domains.
    pub(super) customers_file: PathBuf,
}

impl FleetFile {
    pub(super) fn new(
        dir: &Path,
        nodes: Vec<NodeEntry>,
        customer_server: CustomerServer,
        dns: NameServer,
    ) -> Self {
        Self { path: dir.join("fleet.json"), nodes, customer_server, dns }
    }

    /// Replaces `fleet.json` atomically with the current content.
    pub(super) fn write(&self) -> anyhow::Result<()> {
        let json = serde_json::to_string_pretty(self)? + "\n";
        replace_file(&self.path, private::MODE, |file| file.write_all(json.as_bytes()))
            .with_context(|| format!("cannot write {}", self.path.display()))
    }

    /// Updates the process IDs of the nodes, and returns whether any has changed.
    pub(super) fn refresh(&mut self) -> bool {
        let mut changed = false;
        for node in &mut self.nodes {
            let pid = node.running_pid();
            changed |= pid != node.pid;
            node.pid = pid;
        }
        changed
    }
}

impl NodeEntry {
    /// Returns the entry of node `id` in `dir`, after writing the node's configuration file if it
    /// does not exist.
    pub(super) fn prepare(dir: &Path, id: u16, dns: SocketAddr) -> anyhow::Result<Self> {
        let name = format!("mx{id}");
        let home = dir.join(&name);
        let (config, data) = (home.join("mxfleet.toml"), home.join("data"));
        std::fs::create_dir_all(&data)?;
        if !config.exists() {
            let address = |first: u16| free_address(first + id - 1);
            let (smtp, http) = (address(FIRST_SMTP_PORT)?, address(FIRST_HTTP_PORT)?);
            let (console, metrics) = (address(FIRST_CONSOLE_PORT)?, address(FIRST_METRICS_PORT)?);
            let cluster = free_udp_address(FIRST_CLUSTER_PORT + id - 1)?;
            let text = render_config(&name, &data, [smtp, http, console, metrics, cluster, dns]);
            let certified = rcgen::generate_simple_self_signed(["*.relay.test".to_owned()])?;
            let pem = certified.cert.pem() + &certified.signing_key.serialize_pem();
            std::fs::write(data.join(CERTIFICATE_FILE), pem)?;
            std::fs::write(&config, text)?;
        }
        let checked = read_config(&config)?;
        let show = |address: Option<SocketAddr>| address.map(|a| a.to_string()).unwrap_or_default();
        Ok(Self {
            name,
            id,
            pid: None,
            smtp: show(checked.smtp.listen.first().copied()),
            http: show(checked.http),
            console: show(checked.console.map(|console| console.listen)),
            metrics: show(checked.metrics),
            admin: checked.admin_socket,
            cluster: show(checked.cluster.listen),
            config,
            data,
        })
    }

    /// Reads and validates the node's configuration file.
    pub(super) fn read_config(&self) -> anyhow::Result<Config> {
        read_config(&self.config)
    }

    /// Returns the ID of the process that uses this node's data directory, if one is running.
    pub(super) fn running_pid(&self) -> Option<u32> {
        pid_file::running_pid(&self.data)
    }
}

fn read_config(path: &Path) -> anyhow::Result<Config> {
    let text = std::fs::read_to_string(path)?;
    config::check(&text).map_err(|problems| {
        let problems: Vec<_> = problems.iter().map(ToString::to_string).collect();
        anyhow::anyhow!("{}:\n{}", path.display(), problems.join("\n"))
    })
}

fn render_config(
    name: &str,
    data: &Path,
    [smtp, http, console, metrics, cluster, dns]: [SocketAddr; 6],
) -> String {
    format!(
        "# A node of `mxfleet dev`. Start it again with:  mxfleet run --config THIS_FILE\n\
         [node]\nname = \"{name}\"\nhostname = \"{name}.relay.test\"\n\
         data_dir = {data:?}\n\n\
         [smtp]\nlisten = [\"{smtp}\"]\n\
         exempt_networks = [\"127.0.0.0/8\"]  # everybody is on this machine\n\n\
         [[smtp.certificates]]  # self-signed\ncert = {pem:?}\nkey = {pem:?}\n\n\
         [cluster]\nlisten = \"{cluster}\"\n\n\
         [http]\nlisten = \"{http}\"\n\n\
         [console]\nlisten = \"{console}\"\n\n\
         [metrics]\nlisten = \"{metrics}\"\n\n\
         [dns]\nservers = [\"{dns}\"]  # simulated by `mxfleet dev`\n\n\
         [delivery]\nallow_loopback_routes = true  # so is the customer's server\n\
         verify_domains = false  # domains need no records\n\n\
         [log]\ndeliveries = {log:?}\n",
        pem = data.join(CERTIFICATE_FILE),
        log = data.join("deliveries.log"),
    )
}

/// Returns the loopback address of a simulated server. Routes and configuration files contain the
/// address, so its port is saved in `file` and reused.
pub(super) fn persistent_address(file: &Path, preferred_port: u16) -> anyhow::Result<SocketAddr> {
    if !file.exists() {
        std::fs::write(file, free_address(preferred_port)?.port().to_string())?;
    }
    Ok((Ipv4Addr::LOCALHOST, std::fs::read_to_string(file)?.trim().parse()?).into())
}

/// Returns a loopback address with a free TCP port, preferably `port`.
fn free_address(port: u16) -> anyhow::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
    Ok(listener.local_addr()?)
}

/// Returns a loopback address with a free UDP port, preferably `port`.
fn free_udp_address(port: u16) -> anyhow::Result<SocketAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))
        .or_else(|_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)))?;
    Ok(socket.local_addr()?)
}
