//! Delivers messages to customers' servers.
//!
//! [`Client::connect`] opens a connection to one hop. [`Connection::deliver`] runs one transaction
//! on it and returns a `Response` for each recipient. `verdict` decides what that means. The
//! dialog itself is pure (`dialog`), and separate from sockets and TLS.

mod capabilities;
mod commands;
mod connect;
mod connection;
mod dialog;
mod echo;
mod examine;
mod fence;
mod fold;
mod introduce;
mod login;
mod socket;
mod tls;
mod transcript;
mod wire;
mod workarounds;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mxfleet_base::config::{Limits, SmarthostLogin};
use mxfleet_base::resolver::Dns;
use mxfleet_base::smtp::Envelope;
use mxfleet_base::store::Store;
use mxfleet_base::system::clock;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{Cluster, SmtpOptions, TlsPolicy};
use rustls::client::ResolvesClientCert;

use crate::health::{ServerHealth, ServerName, Workarounds};
pub(crate) use commands::Request;
pub use connection::Connection;
pub use examine::{DialogStep, Finding, Grade, Question};
pub use login::read_password;
pub use tls::verified;
pub use transcript::{Speaker, TranscriptLine};

/// A server to deliver to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hop {
    /// The name of the server, for TLS and logs.
    pub name: String,
    /// Its address and port.
    pub address: SocketAddr,
    /// The lowest of its addresses, which identifies the server.
    pub server: SocketAddr,
    pub tls: TlsPolicy,
    /// How it is addressed.
    pub smtp: SmtpOptions,
    /// The domain that the server knows the recipients by, if their own is an alias of it. Mail
    /// from clients is rewritten at RCPT. This is for generated mail, and for mail that was queued
    /// before its domain became an alias.
    pub alias_of: Option<Arc<str>>,
    /// It comes from the setting `delivery.smarthost`, and not from a domain.
    pub is_smarthost: bool,
}

/// The port of submission with implicit TLS (RFC 8314 section 3.3).
const SUBMISSIONS_PORT: u16 = 465;

impl Hop {
    /// Whether the connection begins with the TLS handshake.
    fn has_implicit_tls(&self) -> bool {
        self.smtp.implicit_tls || self.address.port() == SUBMISSIONS_PORT
    }

    fn key(&self) -> ServerName {
        (self.name.clone(), self.address)
    }

    /// The hop as logs show it: `name[ip]:port`.
    pub fn relay(&self) -> String {
        format!("{}[{}]:{}", self.name, self.address.ip(), self.address.port())
    }
}

/// The trusted root certificates.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Roots {
    /// Those of the operating system.
    #[default]
    System,
    /// A PEM file.
    File(PathBuf),
}

#[cfg(any(test, feature = "testing"))]
impl Roots {
    /// Roots that are the same on every machine, and verify no server.
    pub fn unrelated() -> Self {
        Self::File(mxfleet_base::testing::UNRELATED_ROOT.into())
    }
}

/// Why a client cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The file with root certificates is invalid.
    #[error("{}: {why}", path.display())]
    Roots {
        /// The file.
        path: PathBuf,
        /// The error.
        why: String,
    },
    /// The TLS library rejected the configuration.
    #[error("cannot configure TLS: {0}")]
    Tls(String),
}

/// Recognizes the hosts of the fleet, so that no mail is sent to them.
pub trait LoopDetector: std::fmt::Debug + Send + Sync {
    /// Whether the text of a `220` from this address is the greeting of a host of the fleet.
    fn detect(&self, address: SocketAddr, greeting: &str) -> bool;
}

/// Knows the address from which this host connects.
#[derive(Clone)]
struct Sources(Cluster);

impl std::fmt::Debug for Sources {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Sources")
    }
}

/// Connects to servers. Clones share what they learn about servers.
#[derive(Debug, Clone)]
pub struct Client {
    hostname: Arc<str>,
    limits: Arc<Limits>,
    tls: Arc<tls::Tls>,
    health: Arc<ServerHealth>,
    /// For domains whose servers ask for a certificate.
    certificate: Option<Arc<dyn ResolvesClientCert>>,
    loops: Option<Arc<dyn LoopDetector>>,
    /// Finds the names of original clients.
    dns: Option<Dns>,
    sources: Option<Sources>,
    login: Option<Arc<SmarthostLogin>>,
}

impl Client {
    /// Create a client that sends `hostname` in EHLO.
    pub fn new(hostname: String, limits: Arc<Limits>, roots: &Roots) -> Result<Self, ClientError> {
        // Make each series exist before the first handshake.
        for (version, result) in [("1.2", "ok"), ("1.3", "ok"), ("none", "failed")] {
            METRICS.tls_handshakes_total.with_label_values(&["out", version, result]);
        }
        let tls = Arc::new(tls::Tls::new(roots)?);
        Ok(Self {
            hostname: hostname.into(),
            limits,
            tls,
            health: Arc::default(),
            certificate: None,
            loops: None,
            dns: None,
            sources: None,
            login: None,
        })
    }

    /// Present this certificate to the servers of domains that want it.
    #[must_use]
    pub fn with_certificate(self, certificate: Arc<dyn ResolvesClientCert>) -> Self {
        Self { certificate: Some(certificate), ..self }
    }

    /// Keep what is learned about servers in this store.
    #[must_use]
    pub fn with_store(self, store: Store) -> Self {
        Self { health: Arc::new(ServerHealth::with_store(store)), ..self }
    }

    /// End connections at the greeting if `loops` recognizes it.
    #[must_use]
    pub fn with_loop_detector(self, loops: impl LoopDetector + 'static) -> Self {
        Self { loops: Some(Arc::new(loops)), ..self }
    }

    /// For XCLIENT, look up the names of clients that had none at arrival.
    #[must_use]
    pub fn with_resolver(self, dns: Dns) -> Self {
        Self { dns: Some(dns), ..self }
    }

    /// Connect from the outbound addresses that this host has in the fleet.
    #[must_use]
    pub fn with_source_addresses(self, cluster: Cluster) -> Self {
        Self { sources: Some(Sources(cluster)), ..self }
    }

    /// Log in at the smarthost, if it is the server of this login.
    #[must_use]
    pub fn with_login(self, login: Option<SmarthostLogin>) -> Self {
        Self { login: login.map(Arc::new), ..self }
    }

    /// What this client and its clones have learned about servers.
    pub fn health(&self) -> &ServerHealth {
        &self.health
    }

    /// What this node has learned about a server, and how long it will use that.
    pub fn known(&self, hop: &Hop) -> Option<(Workarounds, Duration)> {
        let now = clock::now();
        self.health.workarounds(&hop.key(), now).map(|(found, until)| (found, until - now))
    }
}

/// A message for some of its recipients.
#[derive(Debug)]
pub struct Outgoing<'a> {
    pub envelope: &'a Envelope,
    /// Indexes into its recipients.
    pub recipients: &'a [u32],
    /// The size to declare.
    pub bytes: u64,
    pub text: Text,
    /// TLS may have prevented the last attempt, so plaintext is tried if the domain allows it.
    pub broke_over_tls: bool,
}

/// The text of a message as it is sent: dot-stuffed, with CRLF, and without the final dot.
pub enum Text {
    /// The whole text.
    Whole(Bytes),
    /// In pieces, so that a large text is never completely in memory.
    Pieces(Box<dyn TextSource>),
}

impl Text {
    /// The next piece; `None` after the last.
    async fn next(&mut self) -> Result<Option<Bytes>, TextError> {
        match self {
            Self::Whole(bytes) => Ok((!bytes.is_empty()).then(|| std::mem::take(bytes))),
            Self::Pieces(source) => source.next_piece().await,
        }
    }
}

impl std::fmt::Debug for Text {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Whole(bytes) => f.debug_tuple("Whole").field(&bytes.len()).finish(),
            Self::Pieces(_) => f.write_str("Pieces"),
        }
    }
}

/// Why a text cannot be sent to its end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// The message could not be read from the spool.
    #[error("{0}")]
    Unreadable(String),
    /// The message has left the queue of this host.
    #[error("delivery canceled: another host has taken the message over, or has delivered it")]
    NotOwner,
}

/// Returns a text in pieces, like the reader of the spool.
pub trait TextSource: Send {
    /// The next piece; `None` after the last. After an error the connection is closed without a
    /// final dot, so that the server does not accept an incomplete message.
    fn next_piece(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, TextError>>;
}
