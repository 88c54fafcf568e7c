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

pub use check::check;
use ipnet::IpNet;
pub use limits::Limits;
pub use read::{Problem, suggest_option};

use crate::system::public_address::AllowedAddresses;

/// The validated contents of a host's configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The names and the data folder of this host.
    pub node: Node,
    /// The options for receiving mail.
    pub smtp: Smtp,
    /// The Unix socket through which `mxfleet` commands reach the node.
    pub admin_socket: PathBuf,
    /// The options for communicating with the other nodes of the fleet.
    pub cluster: Cluster,
    /// The address that serves the public web pages and health checks, if any.
    pub http: Option<SocketAddr>,
    /// The reverse proxies whose `X-Forwarded-For` header is trusted.
    pub http_proxies: Vec<IpNet>,
    /// The options of the web console and the HTTP API, or `None` if they are disabled.
    pub console: Option<Console>,
    /// The address that serves `/metrics` for Prometheus, if any.
    pub metrics: Option<SocketAddr>,
    /// The DNS resolvers to query. If the list is empty, those in `/etc/resolv.conf` are used.
    pub dns_servers: Vec<SocketAddr>,
    /// The TSIG key that signs DNS updates, in the format of `tsig-keygen`.
    pub tsig_key_file: Option<PathBuf>,
    /// The program that publishes DNS records, and its arguments; empty if there is none.
    pub dns_command: Vec<String>,
    /// The file of root certificates for verifying the ACME server. `None` means the system's
    /// roots.
    pub acme_ca_file: Option<PathBuf>,
    /// The options for delivering mail.
    pub delivery: Delivery,
    /// The login for the server that the setting `delivery.smarthost` names.
    pub smarthost: Option<SmarthostLogin>,
    /// The folder with the operator's own templates of notifications, if there is one.
    pub template_dir: Option<PathBuf>,
    /// The operator's own logo for the pages, if there is one.
    pub logo: Option<LogoFile>,
    pub log: Log,
    /// The limits on memory, disk, time and rates.
    pub limits: Limits,
}

/// The `[node]` section: the names and the data folder of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The name of the host in the fleet, for example `mx1`.
    pub name: String,
    /// The name that this host uses in its SMTP banner, in EHLO and in Received fields.
    pub hostname: String,
    /// The folder that holds the spool, the replicated state and the trace.
    pub data_dir: PathBuf,
}

/// The `[cluster]` section: how this node communicates with the other nodes, over QUIC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// The UDP address to listen on. Without one, no other host can join.
    pub listen: Option<SocketAddr>,
    /// The IP address or DNS name at which other nodes reach this node, if it differs from
    /// `listen`.
    pub advertise: Option<mxfleet_state::hosts::NodeAddress>,
    /// Whether to use UDP segmentation offload. Some network cards do not support it correctly.
    pub segmentation_offload: bool,
    /// Whether to skip a command that cannot be applied, instead of stopping Raft.
    pub skip_failed_commands: bool,
}

/// The options of the web console and the HTTP API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Console {
    /// The address on which the console listens.
    pub listen: SocketAddr,
    /// How browsers and API clients reach the console.
    pub access: ConsoleAccess,
}

impl Console {
    /// Returns the base URL of the console on the host `hostname`.
    pub fn url(&self, hostname: &str) -> String {
        let port = self.listen.port();
        match (self.access.https, self.listen.ip().is_unspecified()) {
            // HTTPS needs the hostname, because the certificate is for a name and not for an
            // address.
            (true, _) => format!("https://{hostname}:{port}"),
            (false, true) => format!("http://127.0.0.1:{port}"),
            (false, false) => format!("http://{}", self.listen),
        }
    }
}

/// The options for HTTPS and reverse proxies in front of the web console.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConsoleAccess {
    /// Whether the console uses HTTPS, with the certificates of `[smtp]`.
    pub https: bool,
    /// Reverse proxies whose `X-Forwarded-For` and `identity_header` are trusted.
    pub proxies: Vec<IpNet>,
    /// The HTTP header in which trusted proxies name the operator, for single sign-on.
    pub identity_header: Option<String>,
    /// The file with the secret that a proxy must send beside `identity_header`.
    pub identity_secret_file: PathBuf,
}

/// The credentials with which this host logs in to a smarthost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SmarthostLogin {
    /// The only server that gets the password: its name in lower case, or its IP address.
    pub server: String,
    /// The user name for SMTP authentication at the smarthost.
    pub user: String,
    /// A file with the password, which is a secret and so not in the configuration itself.
    pub password_file: PathBuf,
}

/// The `[smtp]` section: the options for receiving mail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Smtp {
    /// The addresses on which the node accepts SMTP connections.
    pub listen: Vec<SocketAddr>,
    /// The client networks that are exempt from per-client limits.
    pub exempt_networks: Vec<IpNet>,
    /// The networks of load balancers, whose connections must begin with a PROXY protocol header.
    pub proxies: Vec<IpNet>,
    /// The TLS certificates. The first is the default; the others are selected by server name
    /// (SNI).
    pub certificates: Vec<Certificate>,
}

/// The PEM files of a TLS certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The PEM file with the certificate chain, leaf first.
    pub cert: PathBuf,
    /// The PEM file with the private key.
    pub key: PathBuf,
}

/// The `[delivery]` section: the options for delivering mail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// Whether customers' servers may be on this host, for tests and `mxfleet dev`.
    pub allow_loopback_routes: bool,
    /// The networks, besides the public Internet, that the DNS name of a next hop may resolve to.
    pub allowed_networks: Vec<IpNet>,
    /// The IP versions that are used to connect to servers.
    pub inet_protocols: InetProtocols,
    /// Whether generated mail uses the route of a domain only while the domain is verified.
    pub verify_domains: bool,
    /// Whether delivery is paused. Mail is then accepted and queued, but not processed.
    pub paused: bool,
    /// The port of servers found through MX records.
    pub mx_port: u16,
    /// The file of root certificates for verifying customers' servers. `None` means the system's
    /// roots.
    pub ca_file: Option<PathBuf>,
}

impl Delivery {
    /// Returns the addresses to which names from DNS may lead this host.
    pub fn allowed_addresses(&self) -> AllowedAddresses {
        AllowedAddresses {
            networks: self.allowed_networks.clone(),
            is_test: self.allow_loopback_routes,
        }
    }
}

/// The IP versions to use, named as in Postfix's `inet_protocols`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum InetProtocols {
    #[default]
    All,
    Ipv4,
    Ipv6,
}

impl InetProtocols {
    /// Returns whether `ip` belongs to an enabled IP version.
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
    /// The format of all logs, including the delivery log.
    pub format: LogFormat,
    /// The file that the delivery log is written to. `None` means standard output.
    pub deliveries: Option<PathBuf>,
}

/// The format in which log lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Each line is plain text in the style of Postfix.
    Text,
    /// Each line is one JSON object.
    Json,
}

/// A picture that browsers can show.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogoFile {
    pub path: PathBuf,
    pub media_type: &'static str,
}
