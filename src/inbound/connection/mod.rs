//! Accepts connections within their limits, and connects each socket with a
//! [`Session`](crate::session::Session).

mod admission;
mod conversation;
mod counters;
mod deadline;
mod etrn;
mod intake;
mod listener;
mod message;
mod original;
mod patience;
mod pem;
mod proxy;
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

use ipnet::IpNet;
use mxfleet_cluster::panics;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use admission::Admission;
pub use etrn::Retry;
pub use intake::{Draft, Full, Intake, NotStored};
pub use listener::{inherit, listen};
pub use pem::{Pem, PemError};
pub use serving::{Serving, ServingState};
pub use tls::{CertificateFiles, CertificatePair, TlsError, TlsIdentity};

use mxfleet_base::authentication::{Authenticator, Client};
use mxfleet_base::config::Limits;
use mxfleet_base::smtp::canned::{self, Canned};
use mxfleet_base::smtp::{Address, Recipient, RejectionKind, RejectionLog, Reply, rejections};
use mxfleet_base::system::gate::{Busy, Gate, Pass, Rules};
use mxfleet_base::telemetry::delivery_log::{DeliveryLog, Rejection};
use mxfleet_base::telemetry::metrics::METRICS;

use crate::filter::{Filters, Link, Screening};
use crate::policy::{Policy, SpoolShares};
use crate::session::{ServerIdentity, Session};
use admission::Ticket;
use counters::COUNTERS;
use etrn::Etrn;
use message::Filtered;
use patience::PatientClients;
use proxy::{Proxies, Start};
use role_quota::RoleQuota;
use turn::TurnQueues;

/// Called with each stored message, when its reply has been sent or waits for the client. It must
/// not block.
pub type Accepted<Q> = Arc<dyn Fn(Q) + Send + Sync>;

/// What [`Inbound`] needs.
pub struct Parts<I: Intake> {
    /// The name in the banner, in EHLO and in Received fields.
    pub hostname: String,
    /// Limits of the node.
    pub limits: Arc<Limits>,
    /// Decides which recipients are accepted.
    pub policy: Arc<Policy>,
    /// Verifies senders with SPF and DKIM where the result matters; `None` verifies none.
    pub authenticator: Option<Authenticator>,
    /// Filters mail; `None` accepts all.
    pub filters: Option<Filters>,
    /// Stores messages.
    pub intake: I,
    /// Schedules stored messages.
    pub accepted: Accepted<<I::Draft as Draft>::Queued>,
    /// Certificates for STARTTLS; it is not offered without one.
    pub tls: Option<Arc<TlsIdentity>>,
    /// Client networks without limits of their own, for which some sessions are reserved.
    pub unlimited_networks: Vec<IpNet>,
    /// Sheds load.
    pub admission: Admission,
    /// Load balancers, whose connections begin with a PROXY header.
    pub proxies: Vec<IpNet>,
    /// What ETRN does.
    pub retry: Retry,
    /// Whether this host accepts mail.
    pub serving: Serving,
    /// Limits the share of the spool for each customer; `None` does not.
    pub shares: Option<SpoolShares>,
    pub log: Option<DeliveryLog>,
}

/// The inbound side of a node; several listeners may share it.
pub struct Inbound<I: Intake> {
    server: Arc<ServerIdentity>,
    policy: Arc<Policy>,
    authenticator: Option<Authenticator>,
    filters: Option<Filters>,
    intake: I,
    accepted: Accepted<<I::Draft as Draft>::Queued>,
    tls: Option<Arc<TlsIdentity>>,
    gate: Arc<Gate>,
    admission: Admission,
    turns: TurnQueues,
    proxies: Proxies,
    etrn: Etrn,
    patient: PatientClients,
    serving: Serving,
    shares: Option<SpoolShares>,
    role_quota: Mutex<RoleQuota>,
    /// Limits searches for contacts to one at a time: there may be many customers.
    contact_search: Semaphore,
    log: Option<DeliveryLog>,
}

impl<I: Intake> Inbound<I> {
    /// The inbound side with these parts.
    pub fn new(parts: Parts<I>) -> Self {
        // Prometheus needs each series before the first connection.
        std::sync::LazyLock::force(&COUNTERS);
        let role_quota = RoleQuota::new(&parts.limits, parts.unlimited_networks.clone());
        let rules = gate_rules(&parts.limits, parts.unlimited_networks);
        let gate = Gate::new(rules, Some(METRICS.smtp_sessions.clone()));
        Self {
            proxies: Proxies::new(parts.proxies, &parts.limits),
            etrn: Etrn::new(&parts.limits, parts.retry),
            server: Arc::new(ServerIdentity::new(&parts.hostname, parts.limits)),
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
            shares: parts.shares,
            role_quota: Mutex::new(role_quota),
            contact_search: Semaphore::new(1),
            log: parts.log,
        }
    }

    /// Log a recipient that this check has rejected. `None` is `<Postmaster>` without a domain.
    fn log_recipient(
        &self,
        session: &Session,
        to: Option<&Recipient>,
        check: &'static str,
        reply: &Reply,
    ) {
        let Some(log) = &self.log else { return };
        let from = session.sender().as_ref().map_or("", Address::as_str);
        log.rejected(&Rejection {
            id: None,
            client: session.ip(),
            helo: session.helo(),
            tls: session.is_secured(),
            kind: RejectionKind { name: check, command: "RCPT", is_error: false },
            addresses: Some((from, to.map_or("postmaster", |to| to.given().as_str()))),
            domain: to.and_then(|to| Some((to.row(), to.owner?))),
            reply: &reply.to_string(),
        });
    }

    /// Whether filters reject the client or sender for this recipient.
    async fn filter_recipient(
        &self,
        session: &Session,
        screening: &mut Screening,
        recipient: &Address,
    ) -> Option<(Reply, &'static str)> {
        let client = Client { ip: session.ip(), helo: session.helo().unwrap_or_default() };
        let (filters, sender) = (self.filters.as_ref()?, session.sender());
        let refusal =
            filters.recipient(screening, client, sender, session.recipients(), recipient).await?;
        Some((refusal.reply, refusal.check.into()))
    }

    /// Whether a milter rejects or defers this recipient.
    async fn ask_milters(
        &self,
        session: &Session,
        screening: &mut Screening,
        link: &Link,
        recipient: &Recipient,
    ) -> Option<(Reply, &'static str)> {
        let (helo, mail) = (session.helo()?, session.mail_command()?);
        let refusal =
            self.filters.as_ref()?.milters(screening, link, helo, mail, recipient).await?;
        Some((refusal.reply, refusal.check.into()))
    }

    /// Log a message that a filter has rejected, for each recipient.
    fn log_filtered(&self, session: &Session, filtered: &Filtered) {
        let Some(log) = &self.log else { return };
        let Filtered { id, refusal, sender, recipients } = filtered;
        let from = sender.as_ref().map_or("", Address::as_str);
        for recipient in recipients {
            log.rejected(&Rejection {
                id: Some(id),
                client: session.ip(),
                helo: session.helo(),
                tls: session.is_secured(),
                kind: RejectionKind {
                    name: refusal.check.into(),
                    command: "DATA",
                    is_error: false,
                },
                addresses: Some((from, recipient.given().as_str())),
                domain: recipient.owner.map(|owner| (recipient.row(), owner)),
                reply: &refusal.reply.to_string(),
            });
        }
    }

    /// Log the other rejections of a connection.
    fn log_rejections(&self, session: &Session, rejections: &RejectionLog) {
        let Some(log) = &self.log else { return };
        for reply in rejections.replies() {
            log.rejected(&Rejection {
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

    /// A place for the session of a client, or the reply if there is none.
    fn enter(&self, ip: IpAddr) -> Result<(Pass, Ticket), Canned> {
        match self.serving.state() {
            ServingState::Serving => {}
            ServingState::Closed => return Err(canned::STOPPING),
            ServingState::Retired => return Err(canned::RETIRED),
        }
        let ticket = self.admission.admit(ip).ok_or_else(|| self.shed())?;
        match self.gate.enter_as(ip, ticket.is_known) {
            Ok(pass) => return Ok((pass, ticket)),
            Err(Busy::Network) => COUNTERS.network_busy.inc(),
            Err(Busy::Everywhere) => {
                COUNTERS.busy.inc();
                self.admission.record_refusal();
            }
        }
        Err(canned::BUSY)
    }

    /// Count a client that is not admitted. Returns the reply.
    fn shed(&self) -> Canned {
        COUNTERS.shed.inc();
        self.admission.record_refusal();
        canned::OVERLOADED
    }

    /// Reply to a client without a session, and close. One small write into an empty buffer never
    /// blocks.
    fn turn_away(&self, ip: IpAddr, stream: TcpStream, reply: Canned) {
        COUNTERS.reply(reply.code());
        if let Ok(mut stream) = stream.into_std() {
            let _ = stream.write(reply.line().as_bytes());
        }
        if let Some(log) = &self.log {
            let (kind, reply) = (rejections::kind(reply), reply.to_string());
            let (id, helo, tls, addresses) = (None, None, false, None);
            log.rejected(&Rejection {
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
    }

    fn limits(&self) -> &Limits {
        self.server.limits()
    }
}

/// The number of connections that have reached this node from other machines.
pub fn arrivals() -> u64 {
    COUNTERS.arrivals.load(Ordering::Relaxed)
}

fn gate_rules(limits: &Limits, exempt: Vec<IpNet>) -> Rules {
    let percent = |share: usize| limits.sessions_max.saturating_mul(share.min(100)) / 100;
    Rules {
        places_max: limits.sessions_max,
        per_client_max: limits.sessions_per_network_max,
        reserved: percent(limits.sessions_reserved_percent),
        crowded_from: percent(limits.sessions_crowded_percent),
        exempt,
        replaces_idle: false,
    }
}

/// Serve `listener` until `stop`. Then idle clients are disconnected, and incoming messages may
/// finish within `shutdown_timeout`.
pub async fn serve<I: Intake>(
    listener: TcpListener,
    inbound: Arc<Inbound<I>>,
    stop: CancellationToken,
) {
    let mut sessions = JoinSet::new();
    accept_until(&listener, &inbound, &stop, &mut sessions).await;
    drop(listener);
    // The sessions observe this time themselves, unless they wait for the spool.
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
            accepted = listener.accept() => accepted,
        };
        while sessions.try_join_next().is_some() {}
        match accepted {
            Ok((stream, peer)) => {
                failing = false;
                let ip = peer.ip().to_canonical();
                let is_own = |own: SocketAddr| own.ip().to_canonical() == ip;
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

/// Start a session, or wait for the header of a load balancer first.
fn admit<I: Intake>(
    inbound: &Arc<Inbound<I>>,
    stream: TcpStream,
    peer: SocketAddr,
    stop: &CancellationToken,
    sessions: &mut JoinSet<()>,
) {
    let ip = peer.ip().to_canonical();
    if inbound.proxies.contains(ip) {
        let Some(place) = inbound.proxies.place() else {
            COUNTERS.busy.inc();
            return inbound.turn_away(ip, stream, canned::BUSY);
        };
        sessions.spawn(serve_proxied(Arc::clone(inbound), stream, peer, place, stop.clone()));
        return;
    }
    match inbound.enter(ip) {
        Ok(admitted) => {
            let (inbound, stop, link) = (Arc::clone(inbound), stop.clone(), link(&stream, peer));
            sessions.spawn(async move {
                converse(&inbound, stream, link, admitted, &stop).await;
            });
        }
        Err(reply) => inbound.turn_away(ip, stream, reply),
    }
}

/// Serve the client that a load balancer names.
async fn serve_proxied<I: Intake>(
    inbound: Arc<Inbound<I>>,
    mut stream: TcpStream,
    peer: SocketAddr,
    place: OwnedSemaphorePermit,
    stop: CancellationToken,
) {
    let (own, wait_max) = (link(&stream, peer), inbound.limits().proxy_header_timeout);
    let reading = tokio::time::timeout(wait_max, proxy::read(&mut stream, own));
    let start = stop.run_until_cancelled(reading).await;
    drop(place);
    let (client, reply) = match start {
        None | Some(Ok(Start::Closed)) => return,
        Some(Ok(Start::Invalid) | Err(_)) => {
            COUNTERS.bad_proxy.inc();
            (peer, canned::PROXY_MISSING)
        }
        Some(Ok(Start::Header { link, has_more: true })) => {
            COUNTERS.early_talker.inc();
            (link.client, canned::TALKED_EARLY)
        }
        Some(Ok(Start::Header { link, has_more: false })) => {
            match inbound.enter(link.client.ip().to_canonical()) {
                Ok(admitted) => {
                    return converse(&inbound, stream, link, admitted, &stop).await;
                }
                Err(reply) => (link.client, reply),
            }
        }
    };
    inbound.turn_away(client.ip().to_canonical(), stream, reply);
}

/// A panic ends only this session. Its client tries the other hosts next, with the same input.
async fn converse<I: Intake>(
    inbound: &Inbound<I>,
    stream: TcpStream,
    link: Link,
    (pass, ticket): (Pass, Ticket),
    stop: &CancellationToken,
) {
    let session = conversation::converse(inbound, stream, link, (&pass, ticket), stop);
    let session = std::pin::pin!(session);
    if let Err(panic) = panics::contain_future(session).await {
        tracing::error!(client = %pass.ip(), "closing a session: {panic}");
    }
}

fn link(stream: &TcpStream, client: SocketAddr) -> Link {
    // It fails only if the connection is lost already.
    let server = stream.local_addr().unwrap_or(SocketAddr::from(([0; 4], 0)));
    Link { client, server, tls: None }
}
