//! The public site: state of the service, notices, tools for MX records, and customer pages.
//!
//! Pages use the last applied state, so that they work without a quorum; they then show how old
//! that state is. They need no scripts, and load nothing from third parties.

mod api;
mod badge;
mod board;
mod customer;
mod delivery;
mod feed;
mod history;
mod home;
mod layout;
mod mta_sts;
mod records;
mod refresh;
mod support;
mod test_page;
#[cfg(test)]
mod tests;
mod uptime;

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{map_response, map_response_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::future::BoxFuture;
use maud::{Markup, html};
use mxfleet_admin::backend::Backend;
use mxfleet_admin::protocol::ApiError;
use serde::Deserialize;

use crate::components::{HTML, Level, Logo, assets, framework_error, status_icon};
use layout::Page;
use refresh::Renderer;

/// The public website that a node serves.
#[derive(Clone)]
pub struct Site {
    shared: SiteState,
    logo: Logo,
}

/// The state that all HTTP handlers of the public site share.
#[derive(Clone)]
struct SiteState {
    backend: Backend,
    pages: Renderer,
    work: customer::Concurrency,
}

impl Site {
    /// Creates the public site of this node, which makes its calls to `backend`.
    pub fn new(backend: Backend, logo: Logo) -> Self {
        let (pages, work) = (Renderer::new(backend.clone()), customer::Concurrency::default());
        Self { shared: SiteState { backend, pages, work }, logo }
    }

    /// Keeps the prerendered status documents up to date until the stop.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.shared.pages.run().await;
        })
    }

    /// Returns the router for all pages of the public site.
    pub fn router(self) -> Router {
        Router::new()
            .route("/", get(home))
            .route("/history", get(history))
            .route("/notice/{id}", get(notice))
            .route("/feed.atom", get(feed))
            .route("/badge.svg", get(badge))
            .route("/api/v1/status", get(status))
            .route(support::PAGE_PATH, get(support))
            .route("/help/mx", get(records::answer))
            .route(delivery::PAGE_PATH, get(delivery::page))
            .route(delivery::JSON_PATH, get(delivery::json))
            .route(delivery::TEXT_PATH, get(delivery::text))
            .merge(test_page::router())
            .merge(customer::router().layer(map_response(customer::add_private_headers)))
            .layer(map_response_with_state(self.shared.clone(), explain_error))
            .merge(mta_sts::router())
            .merge(assets(self.logo))
            .method_not_allowed_fallback(method_not_allowed)
            .fallback(not_found)
            .with_state(self.shared)
    }
}

async fn home(State(shared): State<SiteState>, asked: HeaderMap) -> Response {
    shared.pages.latest().home.answer(&asked)
}

async fn support(State(shared): State<SiteState>) -> Response {
    page(
        StatusCode::OK,
        support::render(&shared.pages.latest().board.title, &shared.backend.view()),
    )
}

async fn feed(State(shared): State<SiteState>, asked: HeaderMap) -> Response {
    shared.pages.latest().feed.answer(&asked)
}

async fn badge(State(shared): State<SiteState>, asked: HeaderMap) -> Response {
    allow_any_origin(shared.pages.latest().badge.answer(&asked))
}

async fn status(State(shared): State<SiteState>, asked: HeaderMap) -> Response {
    allow_any_origin(shared.pages.latest().json.answer(&asked))
}

/// Adds the CORS header that lets any other site load the response.
fn allow_any_origin(mut answer: Response) -> Response {
    let headers = answer.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    answer
}

#[derive(Deserialize)]
struct HistoryQuery {
    before: Option<usize>,
}

async fn history(
    State(shared): State<SiteState>,
    asked: Result<Query<HistoryQuery>, axum::extract::rejection::QueryRejection>,
) -> Response {
    let pages = shared.pages.latest();
    match asked {
        Ok(Query(HistoryQuery { before })) => {
            page(StatusCode::OK, history::render(&pages.board, before))
        }
        Err(_) => {
            let why = "The number of the notice is invalid.";
            error_page(&shared, StatusCode::BAD_REQUEST, why)
        }
    }
}

async fn notice(State(shared): State<SiteState>, Path(id): Path<String>) -> Response {
    let pages = shared.pages.latest();
    let id = id.parse().ok();
    let row = pages.board.snapshot.state.notices().iter().find(|notice| Some(notice.id) == id);
    match row {
        Some(row) => page(StatusCode::OK, history::notice(&pages.board, row)),
        None => error_page(&shared, StatusCode::NOT_FOUND, "Notice not found."),
    }
}

async fn not_found(State(shared): State<SiteState>) -> Response {
    error_page(&shared, StatusCode::NOT_FOUND, "Page not found.")
}

async fn method_not_allowed(State(shared): State<SiteState>) -> Response {
    error_page(&shared, StatusCode::METHOD_NOT_ALLOWED, "This page does not accept forms.")
}

/// Replaces an error of the framework by a page of ours.
async fn explain_error(State(shared): State<SiteState>, response: Response) -> Response {
    match framework_error(&response) {
        Some(why) => error_page(&shared, response.status(), why),
        None => response,
    }
}

fn page(status: StatusCode, page: Markup) -> Response {
    (status, [(header::CONTENT_TYPE, HTML)], page.0).into_response()
}

/// Builds the page for a call of an anonymous visitor that has failed.
fn failed_call(shared: &SiteState, error: &ApiError) -> Response {
    error_page(shared, error.kind.status(), &error.error)
}

/// Builds an error page with the given HTTP `status` and the message `why`.
fn error_page(shared: &SiteState, status: StatusCode, why: &str) -> Response {
    let pages = shared.pages.latest();
    let content = html! {
        h1 { (status_icon(Level::Reduced)) span { (why) } }
        p { a .button .quiet href="/" { "Service status" } }
    };
    let whole = Page { service: &pages.board.title, title: why, place: "" }.render(&content);
    page(status, whole)
}
