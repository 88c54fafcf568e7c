//! Protects the console against cross-site request forgery by refusing forms from other sites.
//!
//! `SameSite` cookies are not enough: browsers also send them with forms from other hosts in the
//! same domain, and a single sign-on proxy has cookies of its own.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use mxfleet_state::settings;

use super::Console;

pub(super) async fn reject_cross_site_forms(
    State(console): State<Console>,
    request: Request,
    next: Next,
) -> Response {
    let view = console.backend.view();
    let url = view.settings().get(settings::console::URL);
    if request.method().is_safe() || is_same_origin(request.headers(), url) {
        return next.run(request).await;
    }
    StatusCode::FORBIDDEN.into_response()
}

/// Returns whether a request comes from the console's own pages. Browsers send `Sec-Fetch-Site`
/// only over HTTPS and to the loopback address, but `Origin` with each form. A request with neither
/// is not from a browser, and is allowed.
fn is_same_origin(headers: &HeaderMap, url: Option<&str>) -> bool {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => {
            let is_host = |(_, host)| Some(host) == text("host");
            Some(origin) == url || origin.split_once("://").is_some_and(is_host)
        }
        (None, None) => true,
    }
}
