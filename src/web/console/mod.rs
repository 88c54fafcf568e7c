//! The web console for support desks, and the HTTP API. The two share a listener that is separate
//! from the public site's.
//!
//! Each page and each API request calls the admin API on behalf of an operator, whose role limits
//! what is allowed ([`mxfleet_admin::access`]). Pages work without JavaScript.

mod api;
mod attention;
mod audit;
mod blacklist;
mod causes;
mod customers;
mod domains;
mod flash;
mod forms;
mod host;
mod hosts;
mod login;
mod mail;
mod notices;
mod openapi;
mod origin;
mod overview;
mod problem;
mod queue;
mod queues;
mod recipients;
mod session;
mod snapshot;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderValue, header};
use axum::middleware::{from_fn, from_fn_with_state, map_response};
use axum::response::{IntoResponse as _, Response};
use maud::{Markup, html};
use mxfleet_admin::Admin;
use mxfleet_admin::protocol::ApiError;
use mxfleet_base::config::ConsoleAccess;
use mxfleet_base::system::rate::RateLimiter;
use mxfleet_state::settings;
use session::Session;

use crate::components::{Level, PageLayout, Width, alert, assets, heading};

/// The entries of the console's navigation bar, as pairs of path and label.
const NAVIGATION: &[(&str, &str)] = &[
    ("/", "Overview"),
    ("/mail", "Mail"),
    ("/queue", "Queue"),
    ("/quarantine", "Quarantine"),
    ("/customers", "Customers"),
    ("/domains", "Domains"),
    ("/blacklist", "Blacklist"),
    ("/hosts", "Hosts"),
    ("/notices", "Notices"),
    (audit::PATH, "Audit log"),
];

/// The minimum time between two audit records of an operator's single sign-on at one host: one work
/// shift.
const SIGN_ON_AUDIT_INTERVAL: Duration = Duration::from_hours(8);

/// The state that all HTTP handlers of the console and the API share.
#[derive(Clone)]
pub struct Console {
    admin: Arc<Admin>,
    config: Arc<ConsoleAccess>,
    /// The operators whose single sign-on was recently recorded in the audit log.
    signed_on: Arc<RateLimiter<String>>,
}

impl Console {
    /// Creates the console of this node, which makes its calls through `admin`.
    pub fn new(admin: Arc<Admin>, config: ConsoleAccess) -> Self {
        let signed_on = Arc::new(RateLimiter::new(1, SIGN_ON_AUDIT_INTERVAL));
        Self { admin, config: Arc::new(config), signed_on }
    }

    /// Returns the router for all console pages and the HTTP API.
    pub fn router(self) -> Router {
        Router::new()
            .merge(login::router())
            .merge(overview::router())
            .merge(mail::router())
            .merge(queue::router())
            .merge(customers::router())
            .merge(domains::router())
            .merge(notices::router())
            .merge(blacklist::router())
            .merge(recipients::router())
            .merge(hosts::router())
            .merge(host::router())
            .merge(audit::router())
            .layer(from_fn(flash::clear_flash_cookie))
            .layer(map_response(forbid_caching))
            .layer(from_fn_with_state(self.clone(), origin::reject_cross_site_forms))
            .merge(api::router())
            .merge(assets())
            .with_state(self)
    }
}

/// Returns the `<meta>` tag that sets the referrer policy. Without it, browsers would submit our
/// own forms with `Origin: null`, which a forged request can have too.
fn referrer_meta_tag() -> Markup {
    html! { meta name="referrer" content="same-origin"; }
}

/// Adds `Cache-Control: no-store`, so that pages and API answers are never cached.
async fn forbid_caching(mut answer: Response) -> Response {
    answer.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

/// Builds the response for a console page with `content`. `place` is the path of the navigation
/// entry to mark as current.
fn page(session: &Session, title: &str, place: &str, content: &Markup) -> Response {
    let view = session.admin.cluster.view();
    let account = html! {
        form .account action="/logout" method="post" {
            span { span .unseen { "Logged in as " } (session.operator.name) }
            @if session.can_log_out() { button .quiet .small { "Log out" } }
        }
    };
    let navigation = NAVIGATION.iter().copied().filter(|(path, _)| session.may_open(path));
    let shell = PageLayout {
        service: view.settings().get(settings::site::TITLE),
        title,
        place,
        navigation: &navigation.collect::<Vec<_>>(),
        width: Width::Full,
        account,
        head: referrer_meta_tag(),
        footer: html! { p { "All times are UTC." } },
    };
    ([(header::CONTENT_TYPE, "text/html; charset=utf-8")], shell.render(content).0).into_response()
}

/// The error page for a call that failed.
struct ErrorPage(Box<Response>);

impl ErrorPage {
    fn new(session: &Session, error: &ApiError) -> Self {
        let content = html! {
            (heading(&[], "That did not work", &html! {}))
            (alert(Level::Issue, &html! { (error.error) }))
        };
        let mut response = page(session, "Error", "", &content);
        *response.status_mut() = error.kind.status();
        Self(Box::new(error.with_retry_after(response)))
    }
}

impl axum::response::IntoResponse for ErrorPage {
    fn into_response(self) -> Response {
        *self.0
    }
}

/// The result of a page handler: the requested page, or an error page.
type PageResult = Result<Response, ErrorPage>;
