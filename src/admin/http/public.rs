//! The public listener: the pages of the site, and health checks.
//!
//! Connections are limited for each client network. Behind a proxy all connections come from the
//! proxy, so that requests are limited instead.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http_body_util::BodyExt as _;
use ipnet::IpNet;
use mxfleet_base::config::Limits;
use mxfleet_base::system::gate::{Gate, Rules};
use mxfleet_cluster::Cluster;
use mxfleet_inbound::connection::{Serving, TlsIdentity};
use mxfleet_spool::Spool;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::listener;
use super::visitor::Visitor;

/// Headers of every response.
const SECURITY: &[(&str, &str)] = &[
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "no-referrer"),
];

/// What the health checks examine.
#[derive(Clone)]
pub struct Health {
    /// The local disk.
    pub spool: Spool,
    /// Cancelled when the node begins to stop.
    pub draining: CancellationToken,
    /// Whether this host is in service.
    pub serving: Serving,
    /// The option `delivery.paused`.
    pub is_paused: bool,
    /// Whether the replicated state is up to date.
    pub cluster: Cluster,
}

#[derive(Debug, Serialize)]
struct Ready {
    ready: bool,
    why: &'static str,
}

/// Which clients the public listener treats differently.
#[derive(Debug, Clone)]
pub struct Networks {
    /// Proxies whose `X-Forwarded-For` is trusted.
    pub proxies: Vec<IpNet>,
    /// Networks without limits.
    pub exempt: Vec<IpNet>,
}

/// The proxies, and the limits for visitors behind them.
struct Forwarded {
    proxies: Vec<IpNet>,
    requests: Arc<Gate>,
}

/// Where pages are served.
pub struct Endpoint {
    /// The open socket.
    pub listener: TcpListener,
    /// Clients that are treated differently.
    pub networks: Networks,
    /// The certificates, if it uses HTTPS.
    pub tls: Option<Arc<TlsIdentity>>,
}

/// Serve pages until `stop`.
pub async fn serve_public(
    endpoint: Endpoint,
    pages: Router,
    health: Health,
    limits: &Limits,
    stop: CancellationToken,
) {
    let Endpoint { listener, networks: Networks { proxies, exempt }, tls } = endpoint;
    // The total is limited by connections; this limits the share of each client.
    let requests = Rules { replaces_idle: false, ..listener::rules(limits, exempt.clone()) };
    let rules = listener::rules(limits, [exempt, proxies.clone()].concat());
    let forwarded = Forwarded { proxies, requests: Arc::new(Gate::new(requests, None)) };
    let router = health.router().merge(pages).layer(map_response(add_security_headers));
    let router = router.layer(from_fn_with_state(Arc::new(forwarded), find_visitor));
    listener::serve(listener, tls, router, rules, limits, stop).await;
}

async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in SECURITY.iter().copied() {
        let (name, value) = (HeaderName::from_static(name), HeaderValue::from_static(value));
        response.headers_mut().insert(name, value);
    }
    response
}

async fn find_visitor(
    State(forwarded): State<Arc<Forwarded>>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(peer) = request.extensions().get::<Visitor>().copied() else {
        return next.run(request).await;
    };
    let visitor = peer.behind(&forwarded.proxies, request.headers());
    request.extensions_mut().insert(visitor);
    if visitor == peer {
        return next.run(request).await;
    }
    let Ok(pass) = forwarded.requests.enter(visitor.0) else {
        let why = "Too many requests at the same time from your network\n";
        return (StatusCode::TOO_MANY_REQUESTS, why).into_response();
    };
    let kept = move |frame| {
        let _ = &pass;
        frame
    };
    next.run(request).await.map(|body| Body::new(body.map_frame(kept)))
}

impl Health {
    /// The health checks; also on the metrics listener, which is not public.
    pub(super) fn router(self) -> Router {
        Router::new().route("/healthz", get(alive)).route("/readyz", get(ready)).with_state(self)
    }

    /// Whether this node accepts mail.
    pub fn is_ready(&self) -> bool {
        self.state().0
    }

    /// What needs an operator. It fails no check: it may affect all hosts, and a supervisor or a
    /// load balancer would then stop the mail that still flows.
    fn impairment(&self) -> Option<&'static str> {
        if self.is_paused {
            return Some("the node accepts mail, but delivers none: delivery.paused is set");
        }
        self.cluster.raft_failure().map(|_| {
            "Raft has stopped on this host, which relays mail from its last state; see `mxfleet \
             cluster status`"
        })
    }

    fn state(&self) -> (bool, &'static str) {
        if self.draining.is_cancelled() {
            (false, "the node is stopping and accepts no new mail")
        } else if !self.serving.is_serving() {
            (false, "this host is drained or retired and accepts no new mail")
        } else if !self.spool.is_writable() {
            (false, "the spool's disk is full or failing; mail is deferred with 452")
        } else if let Some(impairment) = self.impairment() {
            (true, impairment)
        } else if !self.cluster.is_current() {
            // Ready nevertheless: without a quorum this affects every host, and mail must flow.
            (
                true,
                "the node accepts mail; it has no contact with most of its fleet, so it defers \
                 mail with 450 instead of rejecting it",
            )
        } else {
            (true, "the node accepts mail")
        }
    }
}

async fn alive(State(health): State<Health>) -> String {
    format!("{}\n", health.impairment().unwrap_or("the process runs"))
}

async fn ready(State(health): State<Health>) -> Response {
    let (ready, why) = health.state();
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    // The line break helps people who use curl.
    let line = format!("{}\n", serde_json::json!(Ready { ready, why }));
    (status, [(header::CONTENT_TYPE, "application/json")], line).into_response()
}
