//! An HTTP server with a limited number of connections, in total and per client network.
//!
//! A new connection always gets a slot by replacing an idle connection: one of the same client if
//! that client has too many, or else one of the network with the most. A connection is idle until a
//! request has arrived in full, body included, and again after the response.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Bytes, Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use ipnet::IpNet;
use mxfleet_base::config::Limits;
use mxfleet_base::system::gate::{ConnectionPermit, Gate, GateLimits};
use mxfleet_inbound::connection::TlsIdentity;
use mxfleet_util::workers::idle;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::STOP_GRACE;
use super::visitor::{Peer, Visitor};

/// The maximum size of a request's header, including data that was read ahead.
const HEADER_BYTES_MAX: usize = 16 * 1024;
/// One in this many connection slots is reserved, and never held by a request in progress.
const RESERVED_SLOTS_DIVISOR: usize = 8;

/// Returns the connection limits of an HTTP listener. The per-network limit does not apply to
/// `exempt` networks.
pub(super) fn rules(limits: &Limits, exempt: Vec<IpNet>) -> GateLimits {
    GateLimits {
        places_max: limits.http_connections_max,
        per_client_max: limits.http_connections_per_network_max,
        reserved: limits.http_connections_max.div_ceil(RESERVED_SLOTS_DIVISOR),
        // The per-network limits apply even when the listener is not crowded.
        crowded_from: 0,
        exempt,
        replaces_idle: true,
    }
}

/// Serves `router` until `stop` is canceled, and then waits a limited time for running requests.
/// Uses HTTPS if `tls` is given.
pub(super) async fn serve(
    listener: TcpListener,
    tls: Option<Arc<TlsIdentity>>,
    router: Router,
    rules: GateLimits,
    limits: &Limits,
    stop: CancellationToken,
) {
    let gate = Arc::new(Gate::new(rules, None));
    let mut connections = JoinSet::new();
    let accepting =
        accept(&listener, tls.as_ref(), &router, (&gate, limits), &stop, &mut connections);
    stop.run_until_cancelled(accepting).await;
    drop(listener);
    let ended = async { while connections.join_next().await.is_some() {} };
    // Connections that outlast the grace period are aborted when `connections` is dropped.
    let _ = tokio::time::timeout(STOP_GRACE, ended).await;
}

async fn accept(
    listener: &TcpListener,
    tls: Option<&Arc<TlsIdentity>>,
    router: &Router,
    (gate, limits): (&Arc<Gate>, &Limits),
    stop: &CancellationToken,
    connections: &mut JoinSet<()>,
) {
    let header_timeout = limits.http_header_timeout;
    loop {
        let (stream, peer) = match idle(listener.accept()).await {
            Ok(accepted) => accepted,
            Err(error) => {
                // Most likely there are no file descriptors left; an immediate retry would fail,
                // too.
                tracing::debug!(%error, "accept failed");
                tokio::time::sleep(limits.accept_pause).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        let Ok(pass) = gate.enter(peer.ip()) else { continue };
        // A replaced connection keeps its file descriptor until its task has ended.
        while connections.len() >= limits.http_connections_max.max(1) {
            connections.join_next().await;
        }
        let (router, stop) = (router.clone(), stop.clone());
        match tls.cloned() {
            None => connections.spawn(serve_connection(stream, router, pass, header_timeout, stop)),
            Some(tls) => connections.spawn(async move {
                let handshake = tokio::time::timeout(header_timeout, tls.accept(stream));
                let accepted = tokio::select! {
                    accepted = handshake => accepted,
                    () = pass.evicted() => return,
                    () = stop.cancelled() => return,
                };
                if let Ok(Ok(stream)) = accepted {
                    serve_connection(stream, router, pass, header_timeout, stop).await;
                }
            }),
        };
    }
}

/// Serves one connection, until it ends or a new connection replaces it.
async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    router: Router,
    pass: ConnectionPermit,
    header_timeout: Duration,
    stop: CancellationToken,
) {
    let pass = Arc::new(pass);
    let router = TowerToHyperService::new(router);
    let service = service_fn(|request: hyper::Request<Incoming>| {
        let served = RequestGuard(Arc::clone(&pass));
        let mut request = request.map(|body| RequestBody::new(body, &pass));
        request.extensions_mut().insert(Peer(pass.ip()));
        request.extensions_mut().insert(Visitor(pass.ip()));
        let answer = router.call(request);
        async move {
            let answer = answer.await?;
            // The response body holds the guard, so that a streamed page counts as in progress
            // until its end.
            let kept = move |frame| {
                let _ = &served;
                frame
            };
            Ok::<_, Infallible>(answer.map(|body| Body::new(body.map_frame(kept))))
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(header_timeout)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = pass.evicted() => return,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an HTTP connection broke");
    }
}

/// A guard for a request in progress, which marks the connection as idle on drop.
struct RequestGuard(Arc<ConnectionPermit>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.end_work();
    }
}

/// A request body that marks its connection as busy only once it has arrived in full. A client
/// therefore cannot hold a slot by announcing a body and sending none.
struct RequestBody {
    body: Incoming,
    pass: Arc<ConnectionPermit>,
}

impl RequestBody {
    fn new(body: Incoming, pass: &Arc<ConnectionPermit>) -> Self {
        let request = Self { body, pass: Arc::clone(pass) };
        request.mark_busy_if_complete();
        request
    }

    fn mark_busy_if_complete(&self) {
        if self.body.is_end_stream() {
            self.pass.begin_work();
        }
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if polled.is_ready() {
            self.mark_busy_if_complete();
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
