//! Accepts connections within their limits, and connects each socket with a
//! [`Session`].

mod admission;
mod conversation;
mod counters;
mod deadline;
mod etrn;
mod filtered;
mod greeting_pause;
mod intake;
mod listener;
mod message;
mod original;
mod pem;
mod proxy;
mod rcpt;
mod receive;
mod recipient_limits;
mod role_quota;
mod serving;
mod starttls;
mod tls;
mod turn;
mod wire;

use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

pub use admission::Admission;
use admission::Ticket;
use counters::COUNTERS;
use etrn::Etrn;
pub use etrn::Retry;
use greeting_pause::PatientClients;
pub use intake::{Draft, Full, Intake, NotStored};
use ipnet::IpNet;
pub use listener::{inherit, listen};
use mxfleet_base::authentication::{Authenticator, Client};
use mxfleet_base::config::Limits;
use mxfleet_base::share::{Party, Resource, limited};
use mxfleet_base::smtp::canned::{self, Canned};
use mxfleet_base::smtp::{Address, Recipient, RejectionKind, RejectionLog, Reply, rejections};
use mxfleet_base::system::gate::{ConnectionPermit, Gate, GateLimits, LimitReached};
use mxfleet_base::system::rate::RateLimiter;
use mxfleet_base::telemetry::delivery_log::{DeliveryLog, Rejection};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_delivery::OwnHost;
use mxfleet_state::OwnerId;
use mxfleet_util::panics;
use mxfleet_util::workers::idle;
use parking_lot::Mutex;
pub use pem::{Pem, PemError};
use proxy::{Preamble, Proxies};
use role_quota::RoleQuota;
pub use serving::{Serving, ServingState};
pub use tls::{CertificateFiles, CertificatePair, TlsError, TlsIdentity};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use turn::TurnQueues;

use crate::filter::{ConnectionInfo, Filters, Screening};
use crate::policy::{Policy, SpoolShares};
use crate::session::{ServerIdentity, Session};

/// A callback that receives each stored message once the reply has been sent, or is blocked by a
/// slow client. The callback must not block.
pub type OnAccepted<Q> = Arc<dyn Fn(Q) + Send + Sync>;

/// The dependencies from which an [`Inbound`] is built.
pub struct Parts<I: Intake> {
    /// Decides which recipients are accepted.
    pub policy: Arc<Policy>,
    /// Verifies senders with SPF and DKIM where the result matters.
    pub authenticator: Authenticator,
    pub filters: Filters,
    /// Where accepted messages are stored: the spool, except in tests.
    pub intake: I,
    /// Schedules the delivery of each stored message.
    pub accepted: OnAccepted<<I::Draft as Draft>::Queued>,
    /// The certificates for STARTTLS.
    pub tls: Arc<TlsIdentity>,
    /// The client networks that are exempt from per-network limits, and for which some sessions are
    /// reserved.
    pub unlimited_networks: Vec<IpNet>,
    /// Decides which clients are served while the host is overloaded.
    pub admission: Admission,
    /// Load balancers, whose connections begin with a PROXY header.
    pub proxies: Vec<IpNet>,
    /// Starts the delivery of a domain's queued mail when a client sends ETRN.
    pub retry: Retry,
    /// Whether this host accepts mail.
    pub serving: Serving,
}

/// The inbound side of a node; several listeners may share it.
pub struct Inbound<I: Intake> {
    server: Arc<ServerIdentity>,
    policy: Arc<Policy>,
    authenticator: Authenticator,
    filters: Filters,
    intake: I,
    accepted: OnAccepted<<I::Draft as Draft>::Queued>,
    tls: Arc<TlsIdentity>,
    gate: Arc<Gate>,
    admission: Admission,
    turns: TurnQueues,
    proxies: Proxies,
    etrn: Etrn,
    patient: PatientClients,
    serving: Serving,
    shares: SpoolShares,
    role_quota: Mutex<RoleQuota>,
    quarantine_rate: RateLimiter<OwnerId>,
    /// Allows one search through the customers' contacts at a time, because there may be many
    /// customers.
    contact_search: Semaphore,
    log: DeliveryLog,
}

impl<I: Intake> Inbound<I> {
    /// Creates the state that all SMTP sessions share. Pass it to `serve` to accept connections.
    pub fn new(host: &OwnHost, parts: Parts<I>) -> Self {
        let OwnHost { cluster, spool, hostname, limits, log, .. } = host.clone();
        // Prometheus needs each series before the first connection.
        std::sync::LazyLock::force(&COUNTERS);
        let role_quota = RoleQuota::new(&limits, parts.unlimited_networks.clone());
        let rules = gate_rules(&limits, parts.unlimited_networks);
        let gate = Gate::new(rules, Some(METRICS.smtp_sessions.clone()));
        Self {
            proxies: Proxies::new(parts.proxies, &limits),
            etrn: Etrn::new(&limits, parts.retry),
            server: Arc::new(ServerIdentity::new(&hostname, Arc::clone(&limits))),
            policy: parts.policy,
            authenticator: parts.authenticator,
            filters: parts.filters,
            intake: parts.intake,
            accepted: parts.accepted,
            tls: parts.tls,
            gate: Arc::new(gate),
            admission: parts.admission,
            turns: TurnQueues::new(),
            patient: PatientClients::new(Instant::now()),
            serving: parts.serving,
            shares: SpoolShares::new(cluster, spool, limits),
            role_quota: Mutex::new(role_quota),
            quarantine_rate: filtered::quarantine_rate(),
            contact_search: Semaphore::new(1),
            log,
        }
    }

    /// Logs that `check` has rejected a recipient. `to` is `None` for `<Postmaster>` without a
    /// domain.
    fn log_rejected_recipient(
        &self,
        session: &Session,
        to: Option<&Recipient>,
        check: &'static str,
        reply: &Reply,
    ) {
        let from = session.sender().as_ref().map_or("", Address::as_str);
        self.log.rejected(&Rejection {
            id: None,
            client: session.ip(),
            helo: session.helo(),
            tls: session.is_secured(),
            kind: RejectionKind { name: check, command: "RCPT", is_error: false },
            addresses: Some((from, to.map_or("postmaster", |to| to.given_address().as_str()))),
            domain: to.and_then(|to| Some((to.domain_or_wildcard(), to.owner?))),
            reply: &reply.to_string(),
        });
    }

    /// Returns the reply and the name of the check if a filter rejects the client or sender for
    /// this recipient.
    async fn filter_recipient(
        &self,
        session: &Session,
        screening: &mut Screening,
        recipient: &Address,
    ) -> Option<(Reply, &'static str)> {
        let client = Client { ip: session.ip(), helo: session.helo().unwrap_or_default() };
        let refusal = self
            .filters
            .check_recipient(screening, client, session.sender(), session.recipients(), recipient)
            .await?;
        Some((refusal.reply, refusal.check.into()))
    }

    /// Returns the reply and the name of the check if a milter rejects or defers this recipient.
    async fn ask_milters(
        &self,
        session: &Session,
        screening: &mut Screening,
        link: &ConnectionInfo,
        recipient: &Recipient,
    ) -> Option<(Reply, &'static str)> {
        let (helo, mail) = (session.helo()?, session.mail_command()?);
        let refusal = self.filters.ask_milters(screening, link, helo, mail, recipient).await?;
        Some((refusal.reply, refusal.check.into()))
    }

    /// Logs the error replies that a connection has collected in `rejections`. Rejections by
    /// recipient checks and filters are logged separately.
    fn log_rejections(&self, session: &Session, rejections: &RejectionLog) {
        for reply in rejections.replies() {
            self.log.rejected(&Rejection {
                id: None,
                client: session.ip(),
                helo: session.helo(),
                tls: session.is_secured(),
                kind: rejections::kind(reply),
                addresses: None,
                domain: None,
                reply: &reply.to_string(),
            });
        }
    }

    /// Reserves a session slot for the client at `ip`, or returns the reply that refuses the
    /// client.
    fn reserve_session(&self, ip: IpAddr) -> Result<(ConnectionPermit, Ticket), Canned> {
        match self.serving.state() {
            ServingState::Serving => {}
            ServingState::Closed => return Err(canned::STOPPING),
            ServingState::Standby => return Err(canned::STANDBY),
            ServingState::Retired => return Err(canned::RETIRED),
        }
        // Load shedding comes first, so that a client that it refuses takes nobody's place.
        let ticket = self.admission.admit(ip).ok_or_else(|| self.shed())?;
        match self.gate.enter_as(ip, ticket.is_known) {
            Ok(pass) => return Ok((pass, ticket)),
            Err(LimitReached::Network) => {
                COUNTERS.network_busy.inc();
                limited::note(Resource::Sessions, Party::of_client(ip));
            }
            Err(LimitReached::Everywhere) => {
                COUNTERS.busy.inc();
                self.admission.record_refusal();
            }
        }
        Err(canned::BUSY)
    }

    /// Counts a client that load shedding refuses, and returns the reply for that client.
    fn shed(&self) -> Canned {
        COUNTERS.shed.inc();
        self.admission.record_refusal();
        canned::OVERLOADED
    }

    /// Sends `reply` to a client that gets no session, and closes the connection. One small write
    /// into an empty socket buffer never blocks.
    fn turn_away(&self, ip: IpAddr, stream: TcpStream, reply: Canned) {
        COUNTERS.count_reply(reply.code());
        if let Ok(mut stream) = stream.into_std() {
            let _ = stream.write(reply.line().as_bytes());
        }
        let (kind, reply) = (rejections::kind(reply), reply.to_string());
        let (id, helo, tls, addresses) = (None, None, false, None);
        self.log.rejected(&Rejection {
            id,
            client: ip,
            helo,
            tls,
            kind,
            addresses,
            domain: None,
            reply: &reply,
        });
    }

    fn limits(&self) -> &Limits {
        self.server.limits()
    }
}

/// Returns the number of SMTP connections that have reached this node from other machines.
pub fn remote_connection_count() -> u64 {
    COUNTERS.arrivals.load(Ordering::Relaxed)
}

fn gate_rules(limits: &Limits, exempt: Vec<IpNet>) -> GateLimits {
    let percent = |share: usize| limits.sessions_max.saturating_mul(share.min(100)) / 100;
    GateLimits {
        places_max: limits.sessions_max,
        per_client_max: limits.sessions_per_network_max,
        reserved: percent(limits.sessions_reserved_percent),
        crowded_from: percent(limits.sessions_crowded_percent),
        exempt,
        replaces_idle: false,
    }
}

/// Serves SMTP on `listener` until `stop` is canceled. Then idle clients are disconnected, and
/// incoming messages may finish within `shutdown_timeout`.
pub async fn serve<I: Intake>(
    listener: TcpListener,
    inbound: Arc<Inbound<I>>,
    stop: CancellationToken,
) {
    let mut sessions = JoinSet::new();
    accept_until(&listener, &inbound, &stop, &mut sessions).await;
    drop(listener);
    // Sessions enforce `shutdown_timeout` themselves, unless they are waiting for the spool.
    let drain = inbound.limits().shutdown_timeout + DRAIN_MARGIN;
    let drained =
        tokio::time::timeout(drain, async { while sessions.join_next().await.is_some() {} });
    if drained.await.is_err() {
        let late = sessions.len();
        tracing::warn!("{late} sessions did not end in time");
        sessions.shutdown().await;
    }
}

const DRAIN_MARGIN: Duration = Duration::from_secs(1);

async fn accept_until<I: Intake>(
    listener: &TcpListener,
    inbound: &Arc<Inbound<I>>,
    stop: &CancellationToken,
    sessions: &mut JoinSet<()>,
) {
    let mut stopped = std::pin::pin!(stop.cancelled());
    let mut failing = false;
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut stopped => return,
            accepted = idle(listener.accept()) => accepted,
        };
        // A session that has ended keeps its memory until it is joined.
        while sessions.try_join_next().is_some() {}
        match accepted {
            Ok((stream, peer)) => {
                failing = false;
                let ip = peer.ip().to_canonical();
                let is_own = |own: SocketAddr| own.ip().to_canonical() == ip;
                // Only a client on another machine proves to the health check that the port is
                // reachable.
                if !ip.is_loopback() && !stream.local_addr().is_ok_and(is_own) {
                    COUNTERS.arrivals.fetch_add(1, Ordering::Relaxed);
                }
                admit(inbound, stream, peer, stop, sessions);
            }
            Err(error) if is_about_one_client(&error) => {}
            Err(error) => {
                // Without file descriptors or memory, a retry at once would only waste the CPU time
                // that the sessions need to end.
                if !std::mem::replace(&mut failing, true) {
                    tracing::error!("accept failed: {error}");
                }
                let pause = inbound.limits().accept_pause;
                tokio::select! {
                    () = &mut stopped => return,
                    () = tokio::time::sleep(pause) => {}
                }
            }
        }
    }
}

fn is_about_one_client(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted)
}

/// Starts a session for a new connection, or refuses it. For a connection from a load balancer, the
/// PROXY header is read first.
fn admit<I: Intake>(
    inbound: &Arc<Inbound<I>>,
    stream: TcpStream,
    peer: SocketAddr,
    stop: &CancellationToken,
    sessions: &mut JoinSet<()>,
) {
    let ip = peer.ip().to_canonical();
    // The limits apply to the client behind a load balancer, which only the header names.
    if inbound.proxies.contains(ip) {
        let Some(place) = inbound.proxies.try_reserve() else {
            COUNTERS.busy.inc();
            return inbound.turn_away(ip, stream, canned::BUSY);
        };
        sessions.spawn(serve_proxied(Arc::clone(inbound), stream, peer, place, stop.clone()));
        return;
    }
    match inbound.reserve_session(ip) {
        Ok(admitted) => {
            let (inbound, stop, link) = (Arc::clone(inbound), stop.clone(), link_of(&stream, peer));
            sessions.spawn(async move {
                run_session(&inbound, stream, link, admitted, &stop).await;
            });
        }
        Err(reply) => inbound.turn_away(ip, stream, reply),
    }
}

/// Reads the PROXY header of a load balancer, and serves the client that the header names.
async fn serve_proxied<I: Intake>(
    inbound: Arc<Inbound<I>>,
    mut stream: TcpStream,
    peer: SocketAddr,
    place: OwnedSemaphorePermit,
    stop: CancellationToken,
) {
    let (own, wait_max) = (link_of(&stream, peer), inbound.limits().proxy_header_timeout);
    let reading = tokio::time::timeout(wait_max, proxy::read(&mut stream, own));
    let start = stop.run_until_cancelled(reading).await;
    drop(place);
    let (client, reply) = match start {
        None | Some(Ok(Preamble::Closed)) => return,
        Some(Ok(Preamble::Invalid) | Err(_)) => {
            COUNTERS.bad_proxy.inc();
            (peer, canned::PROXY_MISSING)
        }
        Some(Ok(Preamble::Header { link, has_more: true })) => {
            COUNTERS.early_talker.inc();
            (link.client, canned::TALKED_EARLY)
        }
        Some(Ok(Preamble::Header { link, has_more: false })) => {
            match inbound.reserve_session(link.client.ip().to_canonical()) {
                Ok(admitted) => {
                    return run_session(&inbound, stream, link, admitted, &stop).await;
                }
                Err(reply) => (link.client, reply),
            }
        }
    };
    inbound.turn_away(client.ip().to_canonical(), stream, reply);
}

/// Runs one SMTP session. A panic ends only the session and not the node, because the client will
/// send the same input to the other hosts next.
async fn run_session<I: Intake>(
    inbound: &Inbound<I>,
    stream: TcpStream,
    link: ConnectionInfo,
    (pass, ticket): (ConnectionPermit, Ticket),
    stop: &CancellationToken,
) {
    let session = conversation::converse(inbound, stream, link, (&pass, ticket), stop);
    let session = std::pin::pin!(session);
    if let Err(panic) = panics::contain_future(session).await {
        tracing::error!(client = %pass.ip(), "closing a session: {panic}");
    }
}

fn link_of(stream: &TcpStream, client: SocketAddr) -> ConnectionInfo {
    // `local_addr` fails only if the connection is already lost.
    let server = stream.local_addr().unwrap_or(SocketAddr::from(([0; 4], 0)));
    ConnectionInfo { client, server, tls: None }
}
