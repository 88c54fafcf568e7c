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
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use ipnet::IpNet;
use mxfleet_base::config::Limits;
use mxfleet_base::system::gate::{Gate, GateLimits};
use mxfleet_cluster::Cluster;
use mxfleet_inbound::connection::{Serving, TlsIdentity};
use mxfleet_service::health::{Check, HostHealth, Monitor, Problem, Severity};
use serde::Serialize;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::listener;
use super::visitor::Visitor;

/// The security headers that are added to every response.
const SECURITY_HEADERS: &[(&str, &str)] = &[
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; \
         connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "no-referrer"),
];

/// The state that the `/healthz` and `/readyz` checks examine.
#[derive(Clone)]
pub struct Health {
    /// The monitor that knows this host's problems.
    pub monitor: Monitor,
    /// The token that is canceled when the node begins to stop.
    pub draining: CancellationToken,
    /// Whether this host is in service.
    pub serving: Serving,
    /// The handle that shows whether this host's replicated state is up to date.
    pub cluster: Cluster,
}

#[derive(Debug, Serialize)]
struct Ready {
    ready: bool,
    why: String,
}

/// The trusted proxies and the exempt client networks of the public listener.
#[derive(Debug, Clone)]
pub struct Networks {
    /// Proxies whose `X-Forwarded-For` is trusted.
    pub proxies: Vec<IpNet>,
    /// The client networks that the per-network limits do not apply to.
    pub exempt: Vec<IpNet>,
}

/// The trusted proxies, and the limit on concurrent requests of the visitors behind them.
struct ProxyLimits {
    proxies: Vec<IpNet>,
    requests: Arc<Gate>,
}

/// The socket and the configuration of a listener that serves web pages.
pub struct Endpoint {
    pub listener: TcpListener,
    /// The trusted proxies, and the networks that are exempt from limits.
    pub networks: Networks,
    /// The certificates for HTTPS, or `None` for plain HTTP.
    pub tls: Option<Arc<TlsIdentity>>,
}

/// Serves `pages` and the health checks until `stop` is canceled.
pub fn serve_public(
    endpoint: Endpoint,
    pages: Router,
    health: Health,
    limits: Arc<Limits>,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Endpoint { listener, networks: Networks { proxies, exempt }, tls } = endpoint;
        // The connection limit bounds the total load. This request limit bounds the share of each
        // visitor behind a proxy.
        let requests =
            GateLimits { replaces_idle: false, ..listener::rules(&limits, exempt.clone()) };
        let rules = listener::rules(&limits, [exempt, proxies.clone()].concat());
        let forwarded = ProxyLimits { proxies, requests: Arc::new(Gate::new(requests, None)) };
        let router = health.router().merge(pages).layer(map_response(add_security_headers));
        let router = router.layer(from_fn_with_state(Arc::new(forwarded), find_visitor));
        listener::serve(listener, tls, router, rules, &limits, stop).await;
    })
}

async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in SECURITY_HEADERS.iter().copied() {
        let (name, value) = (HeaderName::from_static(name), HeaderValue::from_static(value));
        response.headers_mut().insert(name, value);
    }
    response
}

async fn find_visitor(
    State(forwarded): State<Arc<ProxyLimits>>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(peer) = request.extensions().get::<Visitor>().copied() else {
        return next.run(request).await;
    };
    let visitor = peer.through_proxies(&forwarded.proxies, request.headers());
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
    /// Returns the routes `/healthz` and `/readyz`, which both the public and the metrics listener
    /// serve.
    pub(super) fn router(self) -> Router {
        Router::new().route("/healthz", get(alive)).route("/readyz", get(ready)).with_state(self)
    }

    /// Returns whether this node accepts mail.
    pub(crate) fn is_ready(&self) -> bool {
        self.readiness(true).0
    }

    /// Returns whether this node accepts mail, and an explanation. With `with_details`, the text
    /// may name files and addresses.
    fn readiness(&self, with_details: bool) -> (bool, String) {
        let health = self.monitor.own_health();
        let (is_ready, why) = if self.draining.is_cancelled() {
            (false, "the node is stopping and accepts no new mail")
        } else if !health.is_failing() && !self.serving.is_serving() {
            (false, "this host is drained or retired and accepts no new mail")
        } else if let Some(problems) = describe(&health, with_details) {
            return (!health.is_failing(), problems);
        } else if !self.cluster.is_current() {
            // The node stays ready without a quorum, because that can affect every host at once,
            // and mail must flow.
            (
                true,
                "the node accepts mail; it has no contact with most of its fleet, so it defers \
                 mail with 450 instead of rejecting it",
            )
        } else {
            (true, "the node accepts mail")
        };
        (is_ready, why.to_owned())
    }
}

/// Describes the problems of a host in one line, or returns `None` if it has none.
fn describe(health: &HostHealth, with_details: bool) -> Option<String> {
    let effect = match health.severity()? {
        Severity::Failing => "the node accepts no mail",
        Severity::Paused => "the node delivers no mail",
        Severity::Degraded => "the node accepts mail",
    };
    let cause = |problem: &Problem| match problem.check {
        Check::Port | Check::Filter | Check::Configuration if !with_details => {
            format!("it has a problem with its {}", problem.check.as_str())
        }
        _ => problem.cause.clone(),
    };
    let mut causes: Vec<String> = health.problems.iter().map(cause).collect();
    causes.dedup();
    Some(format!("{effect}; {}", causes.join("; ")))
}

/// Returns whether `request` comes from a program on this host, and so may get details. A request
/// through a local proxy does not count, because anybody can send one.
fn is_local(request: &Request) -> bool {
    let visitor = request.extensions().get::<Visitor>();
    visitor.is_some_and(|visitor| visitor.0.is_loopback())
        && !request.headers().contains_key("x-forwarded-for")
}

/// Handles `/healthz`. The check never fails, because a restart cures none of a host's problems.
async fn alive(State(health): State<Health>, request: Request) -> String {
    let problems = describe(&health.monitor.own_health(), is_local(&request));
    format!("{}\n", problems.as_deref().unwrap_or("the process runs"))
}

async fn ready(State(health): State<Health>, request: Request) -> Response {
    let (ready, why) = health.readiness(is_local(&request));
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    // The line break helps people who use curl.
    let line = format!("{}\n", serde_json::json!(Ready { ready, why }));
    (status, [(header::CONTENT_TYPE, "application/json")], line).into_response()
}
