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
mod seven_bit;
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
pub(crate) use commands::Request;
pub use connection::Connection;
pub use examine::{DialogStep, Finding, Grade, RecipientProbe};
use futures_util::future::BoxFuture;
pub use login::read_password;
use mxfleet_base::config::Config;
use mxfleet_base::config::{Limits, SmarthostLogin};
use mxfleet_base::resolver::Dns;
use mxfleet_base::smtp::Envelope;
use mxfleet_base::store::Store;
use mxfleet_base::system::clock;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::domains::SmtpOptions;
use mxfleet_state::{StateView, TlsPolicy};
use rustls::client::ResolvesClientCert;
pub use tls::verifying_tls_config;
pub use transcript::{Speaker, TranscriptLine};

use crate::health::{ServerHealth, ServerName, Workarounds};

/// A server to deliver to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hop {
    /// The name of the server, for TLS and logs.
    pub name: String,
    /// The IP address and port to connect to.
    pub address: SocketAddr,
    /// The lowest of the server's addresses, which identifies a server that has several.
    pub server: SocketAddr,
    pub tls: TlsPolicy,
    /// The options for the SMTP dialog with this server.
    pub smtp: SmtpOptions,
    /// The domain by which the server knows the recipients, if their own domain is an alias of it.
    /// Mail from clients is already rewritten at RCPT, so this field matters for generated mail,
    /// and for mail that was queued before its domain became an alias.
    pub alias_of: Option<Arc<str>>,
    /// Whether the server comes from the setting `delivery.smarthost`, and not from the route of a
    /// domain.
    pub is_smarthost: bool,
}

/// The port of submission with implicit TLS (RFC 8314 section 3.3).
const SUBMISSIONS_PORT: u16 = 465;

impl Hop {
    /// Returns whether the connection begins with the TLS handshake, without STARTTLS.
    fn has_implicit_tls(&self) -> bool {
        self.smtp.implicit_tls || self.address.port() == SUBMISSIONS_PORT
    }

    fn key(&self) -> ServerName {
        (self.name.clone(), self.address)
    }

    /// Returns the hop as logs show it: `name[ip]:port`.
    pub fn relay(&self) -> String {
        format!("{}[{}]:{}", self.name, self.address.ip(), self.address.port())
    }
}

/// Where the trusted root certificates come from.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Roots {
    /// The root certificates of the operating system are trusted.
    #[default]
    System,
    /// The root certificates in this PEM file are trusted.
    File(PathBuf),
}

impl Roots {
    /// Returns the root certificates that `delivery.ca_file` selects.
    pub fn configured(config: &Config) -> Self {
        config.delivery.ca_file.clone().map_or(Self::System, Self::File)
    }

    /// Returns root certificates for tests, which are the same on every machine and verify no
    /// server.
    #[cfg(any(test, feature = "testing"))]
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
        /// The path of the PEM file with the root certificates.
        path: PathBuf,
        /// What is wrong with the file.
        why: String,
    },
    /// The TLS library rejected the configuration.
    #[error("cannot configure TLS: {0}")]
    Tls(String),
}

/// Recognizes the hosts of the fleet, so that no mail is sent to them.
pub trait LoopDetector: std::fmt::Debug + Send + Sync {
    /// Returns whether the text of a `220` from this address is the greeting of a host of the
    /// fleet.
    fn detect(&self, address: SocketAddr, greeting: &str) -> bool;
}

/// Looks up the source address for outgoing connections in the replicated state.
#[derive(Clone)]
struct SourceAddresses(Arc<dyn StateView>);

impl std::fmt::Debug for SourceAddresses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Sources")
    }
}

/// The SMTP client, which opens connections to servers. Clones share what they learn about servers.
#[derive(Debug, Clone)]
pub struct Client {
    hostname: Arc<str>,
    limits: Arc<Limits>,
    tls: Arc<tls::Tls>,
    health: Arc<ServerHealth>,
    /// The TLS client certificate, for domains whose servers ask for one.
    certificate: Option<Arc<dyn ResolvesClientCert>>,
    loops: Option<Arc<dyn LoopDetector>>,
    /// The resolver that looks up the hostnames of original clients for XCLIENT.
    dns: Option<Dns>,
    sources: Option<SourceAddresses>,
    login: Option<Arc<SmarthostLogin>>,
}

impl Client {
    /// Creates a client that sends `hostname` in EHLO.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Roots`] if the file of `roots` is unreadable, invalid or empty, and
    /// [`ClientError::Tls`] if a TLS library rejects the configuration.
    pub fn new(hostname: String, limits: Arc<Limits>, roots: &Roots) -> Result<Self, ClientError> {
        // Each series of the metric must exist before the first handshake.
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

    /// Sets the TLS client certificate that is presented to the servers of domains that want one.
    #[must_use]
    pub fn with_certificate(self, certificate: Arc<dyn ResolvesClientCert>) -> Self {
        Self { certificate: Some(certificate), ..self }
    }

    /// Sets the store in which the workarounds for servers survive a restart.
    #[must_use]
    pub fn with_store(self, store: Store) -> Self {
        Self { health: Arc::new(ServerHealth::with_store(store)), ..self }
    }

    /// Makes the client end a connection if `loops` recognizes the greeting of a host of the fleet.
    #[must_use]
    pub fn with_loop_detector(self, loops: impl LoopDetector + 'static) -> Self {
        Self { loops: Some(Arc::new(loops)), ..self }
    }

    /// Sets the resolver that looks up, for XCLIENT, the names of clients that had none when their
    /// mail arrived.
    #[must_use]
    pub fn with_resolver(self, dns: Dns) -> Self {
        Self { dns: Some(dns), ..self }
    }

    /// Makes the client connect from the outbound addresses that this host has in the fleet.
    #[must_use]
    pub fn with_source_addresses(self, view: impl StateView) -> Self {
        Self { sources: Some(SourceAddresses(Arc::new(view))), ..self }
    }

    /// Sets the credentials for the smarthost. They are used only with the server that `login`
    /// names.
    #[must_use]
    pub fn with_login(self, login: Option<SmarthostLogin>) -> Self {
        Self { login: login.map(Arc::new), ..self }
    }

    /// Returns what this client and its clones have learned about servers.
    pub fn health(&self) -> &ServerHealth {
        &self.health
    }

    /// Returns the workarounds that this node has learned for a server, and how much longer it will
    /// use them.
    pub fn learned_workarounds(&self, hop: &Hop) -> Option<(Workarounds, Duration)> {
        let now = clock::now();
        self.health.workarounds(&hop.key(), now).map(|(found, until)| (found, until - now))
    }
}

/// A message to be sent in one transaction, to some of its recipients.
#[derive(Debug)]
pub struct OutgoingMessage<'a> {
    pub envelope: &'a Envelope,
    /// The indexes in the envelope of the recipients of this transaction.
    pub recipients: &'a [u32],
    /// The size of the message, for the SIZE parameter of MAIL.
    pub bytes: u64,
    pub text: Text,
    /// Whether TLS may have broken the last attempt, so that plaintext is tried if the domain
    /// allows it.
    pub broke_over_tls: bool,
}

/// The text of a message as it is sent: dot-stuffed, with CRLF, and without the final dot.
pub enum Text {
    /// The whole text is in memory.
    Whole(Bytes),
    /// The text is read in pieces, so that a large text is never completely in memory.
    Pieces(Box<dyn TextSource>),
}

impl Text {
    /// Returns the next piece of the text; `None` after the last.
    async fn next(&mut self) -> Result<Option<Bytes>, TextError> {
        match self {
            Self::Whole(bytes) => Ok((!bytes.is_empty()).then(|| std::mem::take(bytes))),
            Self::Pieces(source) => source.next_piece().await,
        }
    }

    /// Reads the text to its end, and returns its size.
    pub(crate) async fn measure(mut self) -> Result<TextSize, TextError> {
        let mut size = TextSize::default();
        while let Some(piece) = self.next().await? {
            size.bytes += piece.len() as u64;
            size.eight_bit += piece.iter().filter(|byte| !byte.is_ascii()).count() as u64;
        }
        Ok(size)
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

/// The size of a text as it is sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TextSize {
    pub(crate) bytes: u64,
    /// The number of bytes that are not ASCII.
    pub(crate) eight_bit: u64,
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

/// A source that yields the text of a message in pieces, such as the reader of the spool.
pub trait TextSource: Send {
    /// Returns the next piece of the text; `None` after the last.
    ///
    /// # Errors
    ///
    /// Fails if the spool cannot be read, or if this host no longer owns the message. The
    /// connection is then closed without a final dot, so that the server does not accept an
    /// incomplete message.
    fn next_piece(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, TextError>>;
}
