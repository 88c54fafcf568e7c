//! The web console for support desks, and the HTTP API. They have a listener of their own.
//!
//! Each page and each request is a call of the admin API in the name of an operator, whose role
//! limits it ([`crate::interface::admin::access`]). Pages work without JavaScript.

mod api;
mod attention;
mod blacklist;
mod customers;
mod hosts;
mod mail;
mod openapi;
mod overview;
mod queue;
mod queues;
mod recipients;
mod session;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::{Next, from_fn, map_response};
use axum::response::{IntoResponse as _, Response};

use maud::{Markup, html};
use mxfleet_cluster::settings;

use crate::interface::admin::Admin;
use crate::interface::admin::protocol::ApiError;
use crate::interface::web::{Level, Shell, Width, alert, assets, heading};
use session::Session;

/// The pages: path and label.
const NAVIGATION: &[(&str, &str)] = &[
    ("/", "Overview"),
    ("/mail", "Mail"),
    ("/queue", "Queue"),
    ("/customers", "Customers"),
    ("/blacklist", "Blacklist"),
    ("/hosts", "Hosts"),
];

/// What the handlers work with.
#[derive(Clone)]
pub struct Console {
    admin: Arc<Admin>,
    /// Whether browsers use HTTPS.
    is_https: bool,
}

impl Console {
    /// The console of this node.
    pub fn new(admin: Arc<Admin>, is_https: bool) -> Self {
        Self { admin, is_https }
    }

    /// All pages, and the API.
    pub fn router(self) -> Router {
        Router::new()
            .merge(session::router())
            .merge(overview::router())
            .merge(mail::router())
            .merge(queue::router())
            .merge(customers::router())
            .merge(blacklist::router())
            .merge(recipients::router())
            .merge(hosts::router())
            .layer(map_response(private))
            .layer(from_fn(own_forms_only))
            .merge(api::router())
            .merge(assets())
            .with_state(self)
    }
}

/// `SameSite` cookies are also sent with forms of other hosts in the same domain.
async fn own_forms_only(request: Request, next: Next) -> Response {
    let site = request.headers().get("sec-fetch-site").map(HeaderValue::as_bytes);
    let is_own = matches!(site, None | Some(b"same-origin" | b"none"));
    if request.method() == Method::GET || is_own {
        return next.run(request).await;
    }
    (StatusCode::FORBIDDEN, "This form was sent from another site.\n").into_response()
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
            button .quiet .small { "Log out" }
        }
    };
    let shell = Shell {
        service: view.settings().get(settings::site::TITLE),
        title,
        place,
        navigation: NAVIGATION,
        width: Width::Full,
        account,
        head: html! {},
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
        Self(Box::new(response))
    }
}

impl axum::response::IntoResponse for Failure {
    fn into_response(self) -> Response {
        *self.0
    }
}

/// A page, or why there is none.
type Shown = Result<Response, Failure>;
