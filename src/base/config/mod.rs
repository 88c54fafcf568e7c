//! The host's configuration file: addresses, paths and limits. Settings that the fleet shares are
//! in the replicated state.

mod check;
pub(crate) mod limits;
mod read;
pub mod reload;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;

pub use check::check;
pub use limits::Limits;
pub use read::{Problem, hint};

/// A valid configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Name and data directory of the node.
    pub node: Node,
    /// Receiving mail.
    pub smtp: Smtp,
    /// The socket that `mxfleet` commands talk to.
    pub admin_socket: PathBuf,
    /// Communication with the other nodes of the fleet.
    pub cluster: Cluster,
    /// Address of the public web pages and health checks.
    pub http: Option<SocketAddr>,
    /// Reverse proxies whose `X-Forwarded-For` is trusted.
    pub http_proxies: Vec<IpNet>,
    /// The web console and the HTTP API.
    pub console: Option<Console>,
    /// Address of `/metrics` for Prometheus.
    pub metrics: Option<SocketAddr>,
    /// DNS resolvers; if empty, those of `/etc/resolv.conf`.
    pub dns_servers: Vec<SocketAddr>,
    /// The TSIG key that signs DNS updates, in the format of `tsig-keygen`.
    pub tsig_key_file: Option<PathBuf>,
    /// The program that publishes DNS records, and its arguments; empty if there is none.
    pub dns_command: Vec<String>,
    /// Root certificates for the ACME server; `None` means the system's.
    pub acme_ca_file: Option<PathBuf>,
    /// Delivering mail.
    pub delivery: Delivery,
    /// The account at the server of the setting `delivery.smarthost`.
    pub smarthost: Option<SmarthostLogin>,
    /// Alerts to the operators.
    pub service: Service,
    pub log: Log,
    /// Limits of memory, disk, time and rates.
    pub limits: Limits,
}

/// Name and data directory of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The name of the host in the fleet, for example `mx1`.
    pub name: String,
    /// The name in the banner, in EHLO and in Received fields.
    pub hostname: String,
    /// Directory of the spool, the replicated state and the trace.
    pub data_dir: PathBuf,
}

/// Communication with the other nodes of the fleet, over QUIC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// The UDP address to listen on. Without one, no other host can join.
    pub listen: Option<SocketAddr>,
    /// The address at which other nodes reach this one, if it differs from `listen`. It may
    /// be a name.
    pub advertise: Option<mxfleet_cluster::NodeAddress>,
    /// UDP segmentation offload. Some network cards do not support it correctly.
    pub segmentation_offload: bool,
    /// Skip a command that cannot be applied, instead of stopping Raft.
    pub skip_failed_commands: bool,
}

/// The web console and the HTTP API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Console {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// How browsers and programs reach it.
    pub access: ConsoleAccess,
}

impl Console {
    /// The URL of the listener, without a path, on the host with this name.
    pub fn url(&self, hostname: &str) -> String {
        let port = self.listen.port();
        match (self.access.https, self.listen.ip().is_unspecified()) {
            // A certificate is for a name.
            (true, _) => format!("https://{hostname}:{port}"),
            (false, true) => format!("http://127.0.0.1:{port}"),
            (false, false) => format!("http://{}", self.listen),
        }
    }
}

/// How the web console is reached.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConsoleAccess {
    /// Whether it uses HTTPS, with the certificates of `[smtp]`.
    pub https: bool,
    /// Reverse proxies whose `X-Forwarded-For` and `identity_header` are trusted.
    pub proxies: Vec<IpNet>,
    /// The header in which these proxies name the operator, for single sign-on.
    pub identity_header: Option<String>,
}

/// Alerts to the operators, whose addresses are a setting of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Service {
    /// A file with the URL that receives an alert for mail to `trouble`. The URL may contain a
    /// secret, so it is not in the configuration itself.
    pub webhook_url_file: Option<PathBuf>,
    /// Root certificates for that URL; `None` means the system's.
    pub webhook_ca_file: Option<PathBuf>,
}

/// An account at a smarthost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SmarthostLogin {
    /// The only server that gets the password: its name in lower case, or its IP address.
    pub server: String,
    /// The name of the account.
    pub user: String,
    /// A file with the password, which is a secret and so not in the configuration itself.
    pub password_file: PathBuf,
}

/// Receiving mail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Smtp {
    /// Addresses to listen on.
    pub listen: Vec<SocketAddr>,
    /// Client networks without limits of their own.
    pub exempt_networks: Vec<IpNet>,
    /// Load balancers, whose connections must begin with a PROXY header.
    pub proxies: Vec<IpNet>,
    /// Certificates. The first is the default; others are selected by the TLS server name.
    pub certificates: Vec<Certificate>,
}

/// PEM files of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The chain, leaf first.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// Delivering mail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// Allow customers' servers on this host, for tests and `mxfleet dev`.
    pub allow_loopback_routes: bool,
    /// Networks besides the public Internet that names in DNS may lead to.
    pub allowed_networks: Vec<IpNet>,
    /// The versions of IP that lead to servers.
    pub inet_protocols: InetProtocols,
    /// Generated mail uses the route of a domain only while the domain is verified.
    pub verify_domains: bool,
    /// Mail is accepted and queued, but not processed.
    pub paused: bool,
    /// The port of servers found through MX records.
    pub mx_port: u16,
    /// Root certificates for customers' servers; `None` means the system's.
    pub ca_file: Option<PathBuf>,
}

/// Versions of IP, with the names that Postfix has for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum InetProtocols {
    #[default]
    All,
    Ipv4,
    Ipv6,
}

impl InetProtocols {
    /// Whether an address is of one of these versions.
    pub fn contains(self, ip: IpAddr) -> bool {
        match self {
            Self::All => true,
            Self::Ipv4 => ip.to_canonical().is_ipv4(),
            Self::Ipv6 => ip.to_canonical().is_ipv6(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Log {
    /// Format of all logs.
    pub format: LogFormat,
    /// File of the delivery log; `None` means standard output.
    pub deliveries: Option<PathBuf>,
}

/// Format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Text in the style of Postfix.
    Text,
    /// One JSON object per line.
    Json,
}
