//! Customer pages: the form that requests a login link, and the pages behind the link.
//!
//! The link's secret appears only in the URL path: no cookie logs in, and the pages load nothing
//! from other sites. All invalid links get the same response.

mod changes;
mod checks;
mod dns;
mod domain;
mod figures;
mod form;
mod frame;
mod incidents;
mod login;
mod migration;
mod options;
mod overview;
mod setup;
mod test_message;
#[cfg(test)]
mod tests;
mod unblock;
mod unsubscribe;
mod visit;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Path;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{Redirect, Response};
use axum::routing::{get, post};
use maud::{Markup, html};
use mxfleet_admin::domain_name;
use mxfleet_admin::pages::PageCall;
use mxfleet_admin::probe::ProbeCall;
use mxfleet_admin::turns::Turns;
use serde::Deserialize;
use tokio::sync::Semaphore;

use self::login::Login;
use self::visit::{CustomerRequest, Unlimited};
use super::layout::Page;
use super::{SiteState, method_not_allowed, page, support, test_page};
use crate::components::{
    Level, SentForms, clear_flash, post_form, readable, run_once, status_icon, url,
};
use crate::shared::{self, PageResult, Visit as _, probe};

/// The maximum number of customer pages that are built concurrently, because each page queries all
/// nodes.
const CONCURRENT_PAGES_MAX: usize = 4;
/// The maximum number of requests for login links that are handled concurrently.
const LINK_REQUESTS_MAX: usize = 16;
/// How long a request waits for a free slot before the visitor gets a "busy" page.
const TURN_TIMEOUT: Duration = Duration::from_secs(8);

/// The limits on concurrent requests to customer pages. Clones share the same limits.
#[derive(Clone)]
pub(super) struct Concurrency {
    pages: Arc<Turns>,
    notifications: Arc<Semaphore>,
    /// Runs and caches the DNS lookups for customers' domains.
    checks: checks::DnsCheckCache,
}

impl Default for Concurrency {
    fn default() -> Self {
        Self {
            pages: Arc::new(Turns::new(CONCURRENT_PAGES_MAX)),
            notifications: Arc::new(Semaphore::new(LINK_REQUESTS_MAX)),
            checks: checks::DnsCheckCache::default(),
        }
    }
}

pub(super) fn router() -> Router<SiteState> {
    Router::new()
        .route("/customer", get(form::show).post(form::request_link))
        .route("/customer/{secret}", get(overview::show))
        .route("/customer/{secret}/domains/{name}", get(domain::show))
        .route("/customer/{secret}/options", get(options::show))
        .route("/customer/{secret}/setup", get(setup::show))
        .merge(shared::router::<CustomerRequest, _>("/customer/{secret}"))
        .route("/customer/{secret}/unblock", post(unblock::unblock).get(redirect_to_overview))
        .route("/customer/{secret}/deliver", post(changes::deliver).get(redirect_to_overview))
        .route(
            "/customer/{secret}/maintenance",
            post(changes::maintenance).get(redirect_to_overview),
        )
        .route(
            "/customer/{secret}/lifetime",
            post(changes::set_queue_lifetime).get(redirect_to_overview),
        )
        .route(
            "/customer/{secret}/senders",
            post(changes::set_sender_rule).get(redirect_to_overview),
        )
        .route(
            "/customer/{secret}/mailboxes",
            post(changes::move_mailboxes).get(redirect_to_overview),
        )
        .route("/customer/{secret}/report", post(changes::set_report).get(redirect_to_overview))
        .route(
            "/unsubscribe/{customer}/{token}",
            get(unsubscribe::handle).post(unsubscribe::handle),
        )
        .route("/customer/{secret}/end", post(revoke_link).get(confirm_revocation))
        .route("/customer/{secret}/support", get(show_support))
        .route(
            "/customer/{secret}/test-message",
            post(test_message::send).get(redirect_to_overview),
        )
        .route("/customer/{secret}/tools/{tool}", get(tools))
        .method_not_allowed_fallback(method_not_allowed)
        .layer(from_fn(clear_flash))
        .layer(from_fn_with_state(SentForms::default(), run_once))
}

/// Adds the headers that keep a customer page out of caches and search engines.
pub(super) async fn add_private_headers(mut answer: Response) -> Response {
    let headers = answer.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    let robots = HeaderName::from_static("x-robots-tag");
    headers.insert(robots, HeaderValue::from_static("noindex, nofollow"));
    answer
}

/// Handles `GET /customer/SECRET/support`: shows the public help without leaving these pages.
async fn show_support(visit: CustomerRequest) -> Response {
    let help = support::help(&visit.login.public, &visit.login.path);
    visit.titled_page("Support", "/support", &help)
}

/// Handles `GET /customer/SECRET/end`: asks whether to revoke the login link.
async fn confirm_revocation(Unlimited(visit): Unlimited) -> Response {
    let path = &visit.login.path;
    let form = post_form(
        Some("card"),
        &format!("{path}/end"),
        &html! {
            p { "The link stops working for everybody who has it. You can request a new one by email." }
            div .actions {
                button .danger { "Revoke this link" }
                a .button .quiet href=(path) { "Cancel" }
            }
        },
    );
    visit.titled_page("Revoke this link?", "/end", &form)
}

/// Handles `POST /customer/SECRET/end`: revokes the login link.
/// That is exempt from the rate limit, so that it works even while someone floods the site with the
/// link.
async fn revoke_link(Unlimited(visit): Unlimited) -> PageResult {
    let revoked = visit.caller.ask::<()>(PageCall::RevokeLink).await;
    revoked.map_err(|error| visit.failed_change(&error))?;
    let content = html! {
        h1 { (status_icon(Level::Good)) span { "The link is revoked." } }
        p { a href="/customer" { "Request a new link" } }
    };
    Ok(page(StatusCode::OK, render_public_page(&visit.shared, "Link revoked", &content)))
}

/// Redirects a GET of a form's URL to the customer's home page, because a restarted browser repeats
/// a submitted form as a GET.
async fn redirect_to_overview(visit: CustomerRequest) -> Redirect {
    Redirect::to(&visit.login.path)
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ToolQuery {
    domain: String,
    /// Whether to wait for the visitor to start the test, as after a click on its tab.
    wait: bool,
}

/// Handles `GET /customer/SECRET/tools/TOOL`: tests the servers of a domain. The login link proves
/// that the visitor owns the domain.
async fn tools(visit: CustomerRequest, Path((_, tool)): Path<(String, String)>) -> PageResult {
    let login = &visit.login;
    let Some(tool) = test_page::tool_at(&format!("/tools/{tool}")) else {
        return Err(visit.error_page(StatusCode::NOT_FOUND, "Tool not found."));
    };
    let domain = domain_name(visit.query::<ToolQuery>().domain.trim()).ok();
    let Some(domain) = domain.filter(|name| login.domain(name).is_some()) else {
        return Err(visit.error_page(StatusCode::NOT_FOUND, "This is not one of your domains."));
    };
    let (first, own) = (&login.path, login.domain_path(&domain));
    let start = |tool| url(&format!("{first}{}", test_page::path(tool)), &[("domain", &domain)]);
    let head = html! {
        nav .trail aria-label="Breadcrumb" {
            a href=(first) { "Domains" } a href=(own) { (readable(&domain)) }
        }
        (test_page::heading(tool, |tool| url(&start(tool), &[("wait", "true")])))
    };
    if visit.query::<ToolQuery>().wait {
        let button = html! { p { a .button href=(start(tool)) { "Start test" } } };
        return Ok(visit.page("Test your servers", "", &head, &button));
    }
    let running = visit.caller.ask(PageCall::ProbeAsCustomer(ProbeCall { tool, domain })).await;
    let running = running.map_err(|error| visit.failed_read(&error))?;
    let around = |content: &Markup| visit.render_page("Test your servers", "", &head, content);
    Ok(probe::stream(running, login.public.names(), test_page::NOTE, around))
}

fn render_public_page(shared: &SiteState, title: &str, content: &Markup) -> Markup {
    Page { service: &shared.pages.latest().board.title, title, place: "/customer" }.render(content)
}
