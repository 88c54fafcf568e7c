//! Opens a connection: TCP, banner, EHLO, STARTTLS, and AUTH at a smarthost.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::{Cause, Enhanced, Failure, Reply, Stage};
use mxfleet_base::system::source_address::{connect, source_for};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::TlsPolicy;
use mxfleet_state::domains::Extension::{Ehlo, StartTls};
use mxfleet_state::domains::Extensions;
use tokio::time::{sleep, timeout};

use super::capabilities::Capabilities;
use super::introduce::proxy_header;
use super::socket::Socket;
use super::tls::{TlsFault, TlsFaultKind};
use super::wire::Wire;
use super::{Client, Hop};
use crate::health::Workarounds;

/// How long a server that sends extra replies late must be silent before all of them count as
/// received.
const LATE_REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// The most extra replies that are awaited after the banner or the reply to EHLO.
const LATE_REPLIES_MAX: usize = 50;
/// The pause before a refused connection for a workaround is tried once more. Some servers allow
/// only one connection, and notice late that the last one has ended.
const RECONNECT_PAUSE: Duration = Duration::from_secs(2);

/// Why a connection could not be opened.
pub(super) enum OpenError {
    /// The connection has failed in a way that applies to every recipient.
    Final(Failure),
    /// EHLO failed. The client retries with HELO, which old servers and firewalls support.
    Ehlo(Failure),
    /// STARTTLS failed. The client retries with old versions and ciphers of TLS, and then in
    /// plaintext if TLS is opportunistic.
    Tls(TlsFault),
}

impl From<Failure> for OpenError {
    fn from(failure: Failure) -> Self {
        Self::Final(failure)
    }
}

impl From<OpenError> for Failure {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Final(failure) | OpenError::Ehlo(failure) => failure,
            OpenError::Tls(fault) => Self::broken(Stage::StartTls, Cause::Tls, fault.why),
        }
    }
}

/// An open connection, ready for MAIL.
pub(super) struct Opened {
    pub(super) wire: Wire,
    pub(super) capabilities: Capabilities,
    pub(super) workarounds: Workarounds,
    /// Whether some of the workarounds are new, and not yet proven to help.
    pub(super) is_trial: bool,
    /// Why the connection is not encrypted although the server offers TLS.
    pub(super) no_tls: Option<String>,
}

/// An event while a connection is being opened, as it is reported to an observer.
pub(super) enum ConnectEvent<'a> {
    /// The client has sent this command line.
    Sent(&'a str),
    /// The server replied.
    Received(&'a Reply),
    /// The TCP connection is open.
    Connected,
    /// The server sent its banner.
    Banner(&'a Reply),
    /// The server has offered these extensions before STARTTLS.
    Extensions(&'a Capabilities),
    /// The connection is encrypted.
    Encrypted(&'a Wire),
    /// TLS failed for this reason, so the client retries without it, on a new connection.
    TlsFailed(&'a str),
}

/// A callback that receives each event while a connection is being opened.
pub(super) type Observer<'w> = &'w (dyn Fn(ConnectEvent<'_>) + Sync);

/// An observer that ignores all events of opening a connection.
pub(super) const NO_OBSERVER: Observer<'static> = &|_| ();

impl Client {
    /// Returns the workarounds that have helped with this server before.
    pub(super) fn known_workarounds(&self, hop: &Hop) -> Workarounds {
        self.learned_workarounds(hop).map(|(known, _)| known).unwrap_or_default()
    }

    /// Connects with the workarounds `first`, and adds others that prove necessary. `client` is the
    /// original client, for servers that want its address.
    pub(super) fn open_with_fallbacks<'a>(
        &'a self,
        hop: &'a Hop,
        first: Workarounds,
        client: Option<IpAddr>,
        observer: Observer<'a>,
    ) -> BoxFuture<'a, Result<Opened, Failure>> {
        Box::pin(async move {
            let is_opportunistic = hop.tls == TlsPolicy::Opportunistic;
            let (mut workarounds, mut no_tls, mut no_ehlo) = (first, None, None);
            let mut has_paused = false;
            loop {
                match self.open(hop, workarounds, client, observer).await {
                    Ok(opened) => {
                        let no_tls = no_tls.filter(|_| workarounds.disables(StartTls));
                        return Ok(Opened { no_tls, is_trial: workarounds != first, ..opened });
                    }
                    Err(OpenError::Ehlo(failure)) if is_opportunistic && no_ehlo.is_none() => {
                        no_ehlo = Some(failure);
                        workarounds = workarounds.without(Ehlo);
                    }
                    Err(OpenError::Final(failure) | OpenError::Ehlo(failure)) => {
                        let is_new = workarounds != self.known_workarounds(hop);
                        if failure.stage > Stage::Banner || !is_new || has_paused {
                            return Err(no_ehlo.unwrap_or(failure));
                        }
                        sleep(RECONNECT_PAUSE).await;
                        has_paused = true;
                    }
                    Err(OpenError::Tls(fault)) => {
                        let why = match no_tls.take() {
                            Some(first) if first != fault.why => format!("{first}; {}", fault.why),
                            _ => fault.why,
                        };
                        if fault.kind == TlsFaultKind::Old && !workarounds.old_tls {
                            workarounds.old_tls = true;
                        } else if is_opportunistic {
                            tracing::info!(server = %hop.name, why, "TLS failed; retrying without it");
                            observer(ConnectEvent::TlsFailed(&why));
                            workarounds =
                                Workarounds { old_tls: false, ..workarounds.without(StartTls) };
                        } else {
                            // The next attempt begins with the best TLS version again.
                            self.health.forget_workarounds(&hop.key());
                            return Err(handshake_failed(hop, &TlsFault { why, ..fault }));
                        }
                        no_tls = Some(why);
                    }
                }
            }
        })
    }

    /// Opens one connection with exactly these workarounds, up to the point where MAIL can be sent.
    pub(super) async fn open(
        &self,
        hop: &Hop,
        workarounds: Workarounds,
        client: Option<IpAddr>,
        observer: Observer<'_>,
    ) -> Result<Opened, OpenError> {
        let mut wire = self.open_transport(hop, client, observer).await?;
        if hop.has_implicit_tls() {
            observer(ConnectEvent::Encrypted(&wire));
        }
        wire.has_late_replies = workarounds.waits;
        let banner = self.read(&mut wire, Stage::Banner, observer).await?;
        if !banner.is_positive() {
            return Err(OpenError::Final(Failure::from_reply(Stage::Banner, banner)));
        }
        let greeting = banner.lines.first().map_or("", String::as_str);
        if self.loops.as_ref().is_some_and(|loops| loops.detect(hop.address, greeting)) {
            let text = "this address leads back to one of our own hosts (mail loop)";
            return Err(OpenError::Final(Failure::new(
                Stage::Banner,
                Cause::Loop,
                Enhanced::LOOP,
                text,
            )));
        }
        observer(ConnectEvent::Banner(&banner));
        let without = workarounds.without.union(hop.smtp.without);
        let mut capabilities = self.greet(&mut wire, &self.hostname, without, observer).await?;
        observer(ConnectEvent::Extensions(&capabilities));
        let must = hop.tls != TlsPolicy::Opportunistic;
        let is_plain = !hop.has_implicit_tls();
        if is_plain && capabilities.starttls && (must || !without.contains(StartTls)) {
            wire = self.start_tls(wire, hop, workarounds.old_tls, observer).await.inspect_err(
                |_| {
                    METRICS
                        .tls_handshakes_total
                        .with_label_values(&["out", "none", "failed"])
                        .inc();
                },
            )?;
            wire.has_late_replies = workarounds.waits;
            observer(ConnectEvent::Encrypted(&wire));
            // The extensions before the handshake are void (RFC 3207 section 4.2).
            let greeted = self.greet(&mut wire, &self.hostname, without, observer).await;
            capabilities = greeted.map_err(|error| match error {
                OpenError::Ehlo(failure) | OpenError::Final(failure) => {
                    let why = format!("EHLO after the TLS handshake: {}", failure.text);
                    OpenError::Tls(why.into())
                }
                error @ OpenError::Tls(_) => error,
            })?;
        } else if is_plain && must {
            let failure =
                tls_required(hop, Enhanced(4, 7, 4), "the server does not offer STARTTLS");
            return Err(OpenError::Final(failure));
        }
        self.log_in(&mut wire, hop, &capabilities).await?;
        let capabilities = capabilities.without(without);
        Ok(Opened { wire, capabilities, workarounds, is_trial: false, no_tls: None })
    }

    /// Opens the TCP connection, and does what comes before the banner: the PROXY header and
    /// implicit TLS.
    async fn open_transport(
        &self,
        hop: &Hop,
        client: Option<IpAddr>,
        observer: Observer<'_>,
    ) -> Result<Wire, Failure> {
        let socket = self.dial(hop.address).await?;
        observer(ConnectEvent::Connected);
        let mut wire = Wire::new(socket, &self.limits);
        if hop.smtp.proxy_protocol {
            let header = proxy_header(client, hop.address);
            let sent = wire.write(&header[..], self.limits.reply_timeout).await;
            sent.map_err(|error| error.to_failure(Stage::Connect))?;
        }
        if !hop.has_implicit_tls() {
            return Ok(wire);
        }
        // With implicit TLS, there is no plaintext to fall back to.
        self.tls_handshake(wire, hop, false).await.map_err(|fault| handshake_failed(hop, &fault))
    }

    async fn dial(&self, address: SocketAddr) -> Result<Socket, Failure> {
        let connecting = async {
            #[cfg(feature = "testing")]
            if let Some(machine) = mxfleet_util::simulation::machine() {
                return machine.connect(address).await.map(Socket::Simulated);
            }
            let from = self.sources.as_ref().and_then(|sources| source_for(&*sources.0, address));
            let stream = connect(from, address).await?;
            // Nagle's algorithm is turned off, because batches of commands and texts are written as
            // a whole.
            stream.set_nodelay(true)?;
            Ok(Socket::Plain(stream))
        };
        let failure = |cause, why: String| Failure::broken(Stage::Connect, cause, why);
        match timeout(self.limits.connect_timeout, connecting).await {
            Ok(result) => {
                result.map_err(|error: io::Error| failure(Cause::Refused, error.to_string()))
            }
            Err(_) => Err(failure(Cause::Timeout, "connection timed out".to_owned())),
        }
    }

    /// Sends EHLO, or HELO if the server does not support EHLO (RFC 5321 section 3.2).
    pub(super) async fn greet(
        &self,
        wire: &mut Wire,
        name: &str,
        without: Extensions,
        observer: Observer<'_>,
    ) -> Result<Capabilities, OpenError> {
        let mut error: fn(Failure) -> OpenError = OpenError::Final;
        let mut are_unknown = false;
        if !without.contains(Ehlo) {
            let ehlo = format!("EHLO {name}\r\n");
            let hello = self
                .send_command(wire, &ehlo, Stage::Helo, observer)
                .await
                .map_err(OpenError::Ehlo)?;
            if hello.is_positive() {
                return Ok(Capabilities::parse(&hello));
            }
            if hello.code == 421 {
                return Err(OpenError::Final(Failure::from_reply(Stage::Helo, hello)));
            }
            // Some servers hang up after they have rejected EHLO (RFC 1869 section 4.7).
            if hello.is_permanent() {
                error = OpenError::Ehlo;
            }
            are_unknown = hello.is_transient();
        }
        let helo = format!("HELO {name}\r\n");
        let hello = self.send_command(wire, &helo, Stage::Helo, observer).await.map_err(error)?;
        if hello.is_positive() {
            return Ok(Capabilities { are_unknown, ..Capabilities::default() });
        }
        Err(OpenError::Final(Failure::from_reply(Stage::Helo, hello)))
    }

    async fn start_tls(
        &self,
        mut wire: Wire,
        hop: &Hop,
        is_old: bool,
        observer: Observer<'_>,
    ) -> Result<Wire, OpenError> {
        let reply = self.send_command(&mut wire, "STARTTLS\r\n", Stage::StartTls, observer).await;
        match reply {
            Ok(reply) if reply.is_positive() => {
                self.tls_handshake(wire, hop, is_old).await.map_err(OpenError::Tls)
            }
            Ok(reply) => {
                Err(OpenError::Tls(format!("the server rejected STARTTLS: {reply}").into()))
            }
            Err(failure) => Err(OpenError::Tls(failure.text.into())),
        }
    }

    /// Performs the TLS handshake, after STARTTLS or for implicit TLS.
    async fn tls_handshake(&self, wire: Wire, hop: &Hop, is_old: bool) -> Result<Wire, TlsFault> {
        let socket = wire.into_socket().map_err(str::to_owned)?;
        let Socket::Plain(stream) = socket else {
            return Err("the connection is already encrypted".to_owned().into());
        };
        let certificate = self.certificate.as_ref().filter(|_| hop.smtp.client_certificate);
        let handshake = self.tls.connect(hop, is_old, certificate, stream);
        let Ok(secured) = timeout(self.limits.tls_handshake_timeout, handshake).await else {
            return Err("TLS handshake timed out".to_owned().into());
        };
        let socket = secured?;
        let version = socket.tls_version().unwrap_or("none");
        METRICS.tls_handshakes_total.with_label_values(&["out", version, "ok"]).inc();
        Ok(Wire::new(socket, &self.limits))
    }

    pub(super) async fn send_command(
        &self,
        wire: &mut Wire,
        command: &str,
        stage: Stage,
        observer: Observer<'_>,
    ) -> Result<Reply, Failure> {
        let within = self.limits.reply_timeout;
        observer(ConnectEvent::Sent(command.trim_end()));
        wire.write(command.as_bytes(), within).await.map_err(|error| error.to_failure(stage))?;
        self.read(wire, stage, observer).await
    }

    async fn read(
        &self,
        wire: &mut Wire,
        stage: Stage,
        observer: Observer<'_>,
    ) -> Result<Reply, Failure> {
        let within = self.limits.reply_timeout;
        let mut reply = wire.read_reply(within).await.map_err(|error| error.to_failure(stage))?;
        // Further replies that have already arrived are joined to this one, except after STARTTLS:
        // data before the handshake could be injected.
        while stage != Stage::StartTls
            && let Some(more) = wire.take_buffered_reply()
        {
            reply.code = more.code;
            reply.lines.extend(more.lines);
        }
        if wire.has_late_replies && matches!(stage, Stage::Banner | Stage::Helo) {
            for _ in 0..LATE_REPLIES_MAX {
                let Ok(more) = wire.read_reply(LATE_REPLY_TIMEOUT).await else { break };
                reply.lines.extend(more.lines);
            }
        }
        observer(ConnectEvent::Received(&reply));
        Ok(reply)
    }
}

/// Returns the temporary failure for a hop that requires TLS and cannot get it. In RFC 3463 section
/// 3.8, 4.7.4 is an unsupported feature, and 4.7.5 a cryptographic failure.
fn tls_required(hop: &Hop, enhanced: Enhanced, why: &str) -> Failure {
    let what = if hop.is_smarthost { "the smarthost" } else { "this domain" };
    let text = format!("TLS is required for {what}: {why}");
    Failure::new(Stage::StartTls, Cause::Tls, enhanced, text)
}

/// Returns the failure for a handshake that has failed although TLS is required.
fn handshake_failed(hop: &Hop, fault: &TlsFault) -> Failure {
    let has_bad_certificate = fault.kind == TlsFaultKind::Certificate;
    Failure { has_bad_certificate, ..tls_required(hop, Enhanced(4, 7, 5), &fault.why) }
}
