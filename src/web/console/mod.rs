//! The web console for support desks, and the HTTP API. They have a listener of their own.
//!
//! Each page and each request is a call of the admin API in the name of an operator, whose role
//! limits it ([`mxfleet_admin::access`]). Pages work without JavaScript.

mod api;
mod attention;
mod audit;
mod blacklist;
mod causes;
mod customers;
mod domains;
mod done;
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
mod standing;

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
use mxfleet_base::system::rate::Rate;
use mxfleet_cluster::settings;

use crate::components::{Level, Shell, Width, alert, assets, heading};
use session::Session;

/// The pages: path and label.
const NAVIGATION: &[(&str, &str)] = &[
    ("/", "Overview"),
    ("/mail", "Mail"),
    ("/queue", "Queue"),
    ("/customers", "Customers"),
    ("/domains", "Domains"),
    ("/blacklist", "Blacklist"),
    ("/hosts", "Hosts"),
    ("/notices", "Notices"),
    (audit::PATH, "Audit log"),
];

/// How often the audit log records the single sign-on of an operator at one host: once a shift.
const SIGN_ON_PERIOD: Duration = Duration::from_hours(8);

/// What the handlers work with.
#[derive(Clone)]
pub struct Console {
    admin: Arc<Admin>,
    config: Arc<ConsoleAccess>,
    /// The operators whose single sign-on was recorded lately.
    signed_on: Arc<Rate<String>>,
}

impl Console {
    /// The console of this node.
    pub fn new(admin: Arc<Admin>, config: ConsoleAccess) -> Self {
        let signed_on = Arc::new(Rate::new(1, SIGN_ON_PERIOD));
        Self { admin, config: Arc::new(config), signed_on }
    }

    /// All pages, and the API.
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
            .layer(from_fn(done::once))
            .layer(map_response(private))
            .layer(from_fn_with_state(self.clone(), origin::own_forms_only))
            .merge(api::router())
            .merge(assets())
            .with_state(self)
    }
}

/// Without this, the `Origin` of our own forms would be `null`, as that of a stranger's can be.
fn head() -> Markup {
    html! { meta name="referrer" content="same-origin"; }
}

/// Keep pages and answers out of caches.
async fn private(mut answer: Response) -> Response {
    answer.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

/// A page of the console.
fn page(session: &Session, title: &str, place: &str, content: &Markup) -> Response {
    let view = session.admin.cluster.view();
    let account = html! {
        form .account action="/logout" method="post" {
            span { span .unseen { "Logged in as " } (session.operator.name) }
            @if session.can_log_out() { button .quiet .small { "Log out" } }
        }
    };
    let navigation = NAVIGATION.iter().copied().filter(|(path, _)| session.may_open(path));
    let shell = Shell {
        service: view.settings().get(settings::site::TITLE),
        title,
        place,
        navigation: &navigation.collect::<Vec<_>>(),
        width: Width::Full,
        account,
        head: head(),
        footer: html! { p { "All times are UTC." } },
    };
    ([(header::CONTENT_TYPE, "text/html; charset=utf-8")], shell.around(content).0).into_response()
}

/// A call that failed, as a page.
struct Failure(Box<Response>);

impl Failure {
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

impl axum::response::IntoResponse for Failure {
    fn into_response(self) -> Response {
        *self.0
    }
}

/// A page, or why there is none.
type Shown = Result<Response, Failure>;
