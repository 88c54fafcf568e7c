//! Serves the MTA-STS policies of customers' domains (RFC 8461 section 3.3).

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use mxfleet_admin::domain_name;
use mxfleet_service::mx::mta_sts::{HOST_PREFIX, NoPolicy};

use super::SiteState;
use super::records::ToolParamsResult;

pub(super) fn router() -> Router<SiteState> {
    Router::new()
        .route("/.well-known/mta-sts.txt", get(policy))
        .route("/mta-sts/ask", get(authorize_certificate))
}

async fn policy(State(shared): State<SiteState>, uri: Uri, headers: HeaderMap) -> Response {
    let host = || str::from_utf8(headers.get(header::HOST)?.as_bytes()).ok();
    answer(match uri.host().or_else(host).and_then(domain_of) {
        Some(domain) => shared.backend.mta_sts_policy(&domain).await,
        None => Err(NoPolicy::NotHosted),
    })
}

/// Handles `GET /mta-sts/ask`, with which a reverse proxy checks whether it may obtain a
/// certificate for a hostname.
async fn authorize_certificate(
    State(shared): State<SiteState>,
    asked: ToolParamsResult,
) -> Response {
    answer(match asked.ok().and_then(|asked| domain_of(asked.domain.as_deref()?)) {
        Some(domain) if shared.backend.hosts_mta_sts_policy(&domain).await => Ok(String::new()),
        Some(_) | None => Err(NoPolicy::NotHosted),
    })
}

fn answer(text: Result<String, NoPolicy>) -> Response {
    let (status, text) = match text {
        Ok(text) => (StatusCode::OK, text),
        Err(why @ NoPolicy::NotHosted) => (StatusCode::NOT_FOUND, format!("{why}\n")),
        Err(why @ (NoPolicy::Outdated | NoPolicy::UnknownHosts)) => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"))
        }
    };
    // Forbid caching, because an intermediate cache could give a sender the old policy for a new
    // policy ID.
    let headers = [(header::CONTENT_TYPE, "text/plain"), (header::CACHE_CONTROL, "no-store")];
    (status, headers, text).into_response()
}

/// Returns the domain of a policy hostname, such as `acme.test` for `mta-sts.acme.test`.
fn domain_of(host: &str) -> Option<String> {
    let name = domain_name(host.split_once(':').map_or(host, |(name, _port)| name)).ok()?;
    name.strip_prefix(HOST_PREFIX).map(str::to_owned)
}
