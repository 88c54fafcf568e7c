//! The web console for support desks, and the HTTP API. The two share a listener that is separate
//! from the public site's.
//!
//! Each page and each API request calls the admin API on behalf of an operator, whose role limits
//! what is allowed ([`mxfleet_admin::access`]). Pages work without JavaScript.

mod api;
mod attention;
mod audit;
mod billing;
mod causes;
mod customers;
mod domain_search;
mod domains;
mod forms;
mod healths;
mod hosts;
mod links;
mod login;
mod messages;
mod migration;
mod notices;
mod openapi;
mod origin;
mod overview;
mod problem;
mod queue;
mod recipients;
mod search;
mod session;
mod settings;
mod snapshot;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderValue, header};
use axum::middleware::{from_fn, from_fn_with_state, map_response, map_response_with_state};
use axum::response::{IntoResponse as _, Response};
use maud::{Markup, html};
use mxfleet_admin::backend::Backend;
use mxfleet_admin::caller::Caller;
use mxfleet_admin::credential::Credential;
use mxfleet_admin::permission::Permission::{self, Audit, Inspect, Read};
use mxfleet_admin::protocol::ApiError;
use mxfleet_base::config::ConsoleAccess;
use mxfleet_base::system::rate::RateLimiter;
use mxfleet_state::settings::{Settings, site};
use session::Session;

use crate::components::prose::sentence;
use crate::components::{
    HTML, Level, Logo, PageLayout, SentForms, Width, alert, assets, clear_flash, heading, prose,
    run_once,
};
use crate::shared::{self, ErrorPage, PageResult, Visit};

/// The entries of the console's navigation bar, each with its path, its label, and the permission
/// that is needed to see it.
const NAVIGATION: [(&str, &str, Permission); 12] = [
    ("/", "Overview", Read),
    ("/mail", "Mail", Inspect),
    ("/queue", "Queue", Read),
    ("/quarantine", "Quarantine", Inspect),
    ("/customers", "Customers", Read),
    ("/domains", "Domains", Read),
    ("/blacklist", "Blacklist", Inspect),
    ("/hosts", "Hosts", Read),
    (migration::PATH, "Migration", Read),
    ("/notices", "Notices", Read),
    (settings::PATH, "Settings", Inspect),
    (audit::PATH, "Audit log", Audit),
];

/// The minimum time between two audit records of an operator's single sign-on at one host: one work
/// shift.
const SIGN_ON_AUDIT_INTERVAL: Duration = Duration::from_hours(8);

/// The state that all HTTP handlers of the console and the API share.
#[derive(Clone)]
pub struct Console {
    backend: Backend,
    config: Arc<ConsoleAccess>,
    /// The operators whose single sign-on was recently recorded in the audit log.
    signed_on: Arc<RateLimiter<String>>,
}

impl Console {
    /// Creates the console of this node, which makes its calls to `backend`.
    pub fn new(backend: Backend, config: ConsoleAccess) -> Self {
        let signed_on = Arc::new(RateLimiter::new(1, SIGN_ON_AUDIT_INTERVAL));
        Self { backend, config: Arc::new(config), signed_on }
    }

    /// Returns the router for all console pages and the HTTP API.
    pub fn router(self, logo: Logo) -> Router {
        Router::new()
            .merge(login::router())
            .merge(overview::router())
            .merge(shared::router::<Session, _>(""))
            .merge(messages::router())
            .merge(queue::router())
            .merge(customers::router())
            .merge(billing::router())
            .merge(domains::router())
            .merge(notices::router())
            .merge(recipients::router())
            .merge(hosts::router())
            .merge(migration::router())
            .merge(search::router())
            .merge(settings::router())
            .merge(audit::router())
            .layer(from_fn(clear_flash))
            .layer(from_fn_with_state(SentForms::default(), run_once))
            .layer(from_fn_with_state(self.clone(), origin::reject_cross_site_forms))
            .layer(map_response_with_state(self.clone(), login::explain_error))
            .layer(map_response(forbid_caching))
            .merge(api::router())
            .merge(assets(logo))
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
    let content = html! { (session.flash.render("")) (content) };
    let page = render_page(&session.caller, session.settings(), title, place, &content);
    ([(header::CONTENT_TYPE, HTML)], page.0).into_response()
}

fn render_page(
    caller: &Caller,
    settings: &Settings,
    title: &str,
    place: &str,
    content: &Markup,
) -> Markup {
    // With single sign-on, only the proxy can log the operator out.
    let can_log_out = matches!(caller.credential(), Credential::Session(_));
    let account = html! {
        (search::header_form())
        form .account action="/logout" method="post" {
            span { span .unseen { "Logged in as " } (caller.operator_name()) }
            @if can_log_out { button .quiet .small { "Log out" } }
        }
    };
    let navigation = NAVIGATION.into_iter().filter(|(.., needed)| caller.identity().has(*needed));
    let shell = PageLayout {
        service: settings.get(site::TITLE),
        home: "/",
        title,
        place,
        navigation: &navigation.map(|(path, label, _)| (path, label)).collect::<Vec<_>>(),
        width: Width::Full,
        account,
        head: referrer_meta_tag(),
        footer: html! {},
    };
    shell.render(content)
}

/// Builds the page for a call that failed.
fn error_page(caller: &Caller, settings: &Settings, error: &ApiError) -> ErrorPage {
    let content = html! {
        (heading(&[], "That did not work", &html! {}))
        (alert(Level::Issue, &prose(&sentence(&error.error))))
        p { a href="/" { "Go to the overview" } }
    };
    let page = render_page(caller, settings, "Error", "", &content);
    let response = (error.kind.status(), [(header::CONTENT_TYPE, HTML)], page.0).into_response();
    error.with_retry_after(response).into()
}
