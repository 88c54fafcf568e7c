//! Customer pages: the form that requests a login link, and the page behind the link.
//!
//! The secret is in the path only: there is no cookie and no script, and the page loads nothing.
//! All invalid links get the same response.

mod form;
mod gather;
mod incidents;
mod mail;
mod parts;
mod records;
mod senders;
mod test_message;
#[cfg(test)]
mod tests;
mod view;
mod waiting;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Extension, Path, Query, Request, State};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::map_response;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use maud::{Markup, html};
use mxfleet_cluster::{Customer, ProposeError, State as Tables, address_of_key, domain_of};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::layout::Page;
use super::{OUTDATED, Shared, not_so, page, refusal, test_page};
use crate::base::system::clock::wall_ms;
use crate::base::system::secret::Secret;
use crate::interface::admin::domain_name;
use crate::interface::admin::permission::Permission;
use crate::interface::http::Visitor;
use crate::interface::web::{Level, fields, mark};
use crate::service::customers::portal::{self, PortalError};

/// Pages that are prepared at the same time: each one queries all nodes.
const PAGES_MAX: usize = 4;
/// Changes at the same time.
const CHANGES_MAX: usize = 4;
/// Requests for links that are handled at the same time.
const LETTERS_MAX: usize = 16;
/// How long a request waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// Limits on concurrent requests. Clones share them.
#[derive(Clone)]
pub(super) struct Concurrency {
    pages: Arc<Semaphore>,
    changes: Arc<Semaphore>,
    letters: Arc<Semaphore>,
    /// Links whose page is being prepared. Only one page a link, so that no customer blocks others.
    open: Arc<Mutex<HashSet<[u8; 32]>>>,
}

/// Marks that the page of a link is being prepared.
struct Open {
    all: Arc<Mutex<HashSet<[u8; 32]>>>,
    link: [u8; 32],
}

impl Drop for Open {
    fn drop(&mut self) {
        self.all.lock().remove(&self.link);
    }
}

impl Concurrency {
    /// `None` if the page of this link is already being prepared.
    fn open(&self, secret: &Secret) -> Option<Open> {
        let (all, link) = (Arc::clone(&self.open), secret.hash());
        let is_new = all.lock().insert(link);
        is_new.then_some(Open { all, link })
    }
}

impl Default for Concurrency {
    fn default() -> Self {
        let places = |most| Arc::new(Semaphore::new(most));
        Self {
            pages: places(PAGES_MAX),
            changes: places(CHANGES_MAX),
            letters: places(LETTERS_MAX),
            open: Arc::default(),
        }
    }
}

/// A valid link and its customer.
struct Login {
    secret: Secret,
    tables: Arc<Tables>,
    customer: Customer,
    ends_ms: u64,
}

impl Login {
    /// Whether the link has a permission, so that a page shows only what it may. The forms and the
    /// search for mail are checked before they get here (`site/guard.rs`).
    fn may(&self, needed: Permission) -> bool {
        needed.is_granted_to_link(self.tables.links().operator(&self.secret.hash()))
    }

    /// The path of the customer's page.
    fn path(&self) -> String {
        portal::path(&self.secret)
    }
}

pub(super) fn router() -> Router<Shared> {
    Router::new()
        .route("/customer", get(form::show).post(form::ask))
        .route("/customer/{secret}", get(show))
        .route("/customer/{secret}/mail", get(mail::search))
        .route("/customer/{secret}/mail/{id}", get(mail::message))
        .route("/customer/{secret}/unblock", post(unblock).get(back))
        .route("/customer/{secret}/deliver", post(waiting::deliver).get(back))
        .route("/customer/{secret}/maintenance", post(waiting::maintenance).get(back))
        .route("/customer/{secret}/lifetime", post(waiting::lifetime).get(back))
        .route("/customer/{secret}/senders", post(senders::save).get(back))
        .route("/customer/{secret}/end", post(end).get(back))
        .route("/customer/{secret}/test-message", post(test_message::send).get(back))
        .route("/customer/{secret}/tools/{tool}", get(tools))
        .method_not_allowed_fallback(not_so)
        .layer(map_response(private))
}

/// Keep pages out of caches and search engines.
async fn private(mut answer: Response) -> Response {
    let headers = answer.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    let robots = HeaderName::from_static("x-robots-tag");
    headers.insert(robots, HeaderValue::from_static("noindex, nofollow"));
    answer
}

/// The customer of a link.
fn login(shared: &Shared, secret: &str) -> Option<Login> {
    let secret: Secret = secret.parse().ok()?;
    let tables = shared.cluster.view();
    let (customer, ends_ms) = tables.links().customer(&secret.hash(), wall_ms())?;
    let customer = customer.clone();
    Some(Login { secret, customer, ends_ms, tables })
}

/// `GET /customer/SECRET`
async fn show(State(shared): State<Shared>, Path(secret): Path<String>) -> Response {
    let Some(login) = login(&shared, &secret) else { return no_link(&shared) };
    let Some(_one) = shared.work.open(&login.secret) else { return busy(&shared) };
    let Some(_turn) = turn(&shared.work.pages).await else { return busy(&shared) };
    let Some(gathered) = gather::gather(&shared, &login).await else {
        let why = "Your page could not be loaded. Please try again in a minute.";
        return refusal(&shared, StatusCode::INTERNAL_SERVER_ERROR, why);
    };
    let pages = shared.pages.last();
    page(StatusCode::OK, view::render(&pages.board, &login, &gathered))
}

#[derive(Deserialize)]
struct Unblocked {
    address: String,
}

/// `POST /customer/SECRET/unblock`
async fn unblock(
    State(shared): State<Shared>,
    Path(secret): Path<String>,
    request: Request,
) -> Response {
    let Some(login) = login(&shared, &secret) else { return no_link(&shared) };
    let Unblocked { address } = match fields(request).await {
        Ok(fields) => fields,
        Err((status, why)) => return refusal(&shared, status, why),
    };
    let row = login.tables.domains().get(domain_of(&address));
    if row.is_none_or(|row| row.customer != login.customer.id) {
        let why = "This recipient is not in one of your domains.";
        return refusal(&shared, StatusCode::NOT_FOUND, why);
    }
    let (address, key) = (address_of_key(&address), &address);
    // No change of the replicated state if the recipient is not blocked.
    if !login.tables.blacklist().has_rejections(key) {
        return done(&shared, &login, &format!("{address} is not blocked."));
    }
    let Some(_turn) = turn(&shared.work.changes).await else { return busy(&shared) };
    match shared.portal.links.unblock(&login.secret, &login.customer, key.clone()).await {
        Ok(true) => done(&shared, &login, &format!("{address} can receive mail again.")),
        Ok(false) => done(&shared, &login, &format!("{address} is not blocked.")),
        Err(error) => not_done(&shared, &error),
    }
}

/// `POST /customer/SECRET/end`
async fn end(State(shared): State<Shared>, Path(secret): Path<String>) -> Response {
    let Some(login) = login(&shared, &secret) else { return no_link(&shared) };
    let Some(_turn) = turn(&shared.work.changes).await else { return busy(&shared) };
    match shared.portal.links.revoke(&login.secret, &login.customer).await {
        Ok(()) => {
            let content = html! {
                h1 { (mark(Level::Good)) span { "The link is revoked." } }
                p { a href="/customer" { "Request a new link" } }
            };
            page(StatusCode::OK, around(&shared, "Link revoked", &content))
        }
        Err(error) => not_done(&shared, &error),
    }
}

/// A restarted browser repeats a submitted form as GET.
async fn back(State(shared): State<Shared>, Path(secret): Path<String>) -> Response {
    match login(&shared, &secret) {
        Some(login) => Redirect::to(&login.path()).into_response(),
        None => no_link(&shared),
    }
}

#[derive(Deserialize)]
struct Tested {
    domain: String,
}

/// `GET /customer/SECRET/tools/...`: the tools for a domain. The link proves its ownership.
async fn tools(
    State(shared): State<Shared>,
    Path((secret, tool)): Path<(String, String)>,
    Extension(Visitor(visitor)): Extension<Visitor>,
    asked: Result<Query<Tested>, axum::extract::rejection::QueryRejection>,
) -> Response {
    let Some(login) = login(&shared, &secret) else { return no_link(&shared) };
    let Some(tool) = test_page::tool_at(&format!("/tools/{tool}")) else {
        return refusal(&shared, StatusCode::NOT_FOUND, "Tool not found.");
    };
    let domain = asked.ok().and_then(|Query(Tested { domain })| domain_name(domain.trim()).ok());
    let is_theirs = |domain: &String| {
        login.tables.domains().get(domain).is_some_and(|row| row.customer == login.customer.id)
    };
    let Some(domain) = domain.filter(is_theirs) else {
        return refusal(&shared, StatusCode::NOT_FOUND, "This is not one of your domains.");
    };
    let limiter = &shared.probes.local().limiter;
    let turn = match limiter.use_once(visitor, Instant::now()).and_then(|()| limiter.take(&domain))
    {
        Ok(turn) => turn,
        Err(busy) => return super::records::wait(&shared, busy),
    };
    let view = login.path();
    let href = |tool| format!("{view}{}?domain={domain}", test_page::path(tool));
    let head = html! {
        (test_page::heading(tool, href))
        p { strong { (domain) } ". " a href=(view) { "Back to your page" } }
    };
    test_page::examine(&shared, tool, domain, &head, turn)
}

async fn turn(places: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    timeout(TURN_TIMEOUT, Arc::clone(places).acquire_owned()).await.ok()?.ok()
}

/// The response to all invalid and expired links.
pub(super) fn no_link(shared: &Shared) -> Response {
    if !shared.cluster.is_current() {
        return refusal(shared, StatusCode::SERVICE_UNAVAILABLE, OUTDATED);
    }
    let content = html! {
        h1 { (mark(Level::Reduced)) span { "This link is invalid or has expired." } }
        p { "Links are valid for a limited time. " a href="/customer" { "Request a new link" } }
    };
    page(StatusCode::NOT_FOUND, around(shared, "Invalid link", &content))
}

fn busy(shared: &Shared) -> Response {
    let why = "The server is busy. Please try again in a minute.";
    refusal(shared, StatusCode::SERVICE_UNAVAILABLE, why)
}

fn done(shared: &Shared, login: &Login, words: &str) -> Response {
    let content = html! {
        h1 { (mark(Level::Good)) span { (words) } }
        p { a href=(login.path()) { "Back to your page" } }
    };
    page(StatusCode::OK, around(shared, "Changed", &content))
}

/// The response to a change that failed, or whose result is unknown.
fn not_done(shared: &Shared, error: &PortalError) -> Response {
    let (status, why) = match error {
        PortalError::Refused(refusal) => {
            (StatusCode::CONFLICT, format!("Nothing was changed: {refusal}."))
        }
        PortalError::Propose(ProposeError::Unknown { .. }) => {
            let why = "It is unknown whether this was changed. Please check, and try again.";
            (StatusCode::SERVICE_UNAVAILABLE, why.to_owned())
        }
        error => {
            tracing::warn!(%error, "cannot make a change for a customer");
            let why = "Nothing was changed: most servers cannot be reached. Please try again in a \
                       few minutes.";
            (StatusCode::SERVICE_UNAVAILABLE, why.to_owned())
        }
    };
    refusal(shared, status, &why)
}

fn around(shared: &Shared, title: &str, content: &Markup) -> Markup {
    Page { service: &shared.pages.last().board.title, title, place: "/customer" }.around(content)
}
