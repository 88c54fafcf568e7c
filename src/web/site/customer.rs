//! Customer pages: the form that requests a login link, and the pages behind the link.
//!
//! The link's secret appears only in the URL path: there is no cookie, and the pages load nothing
//! from other sites. All invalid links get the same response.

mod blacklist;
mod changes;
mod checks;
mod dns;
mod domain;
mod failures;
mod figures;
mod form;
mod frame;
mod incidents;
mod mail;
mod migration;
mod options;
mod overview;
mod queued;
mod setup;
mod test_message;
#[cfg(test)]
mod tests;
mod visit;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, Path};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{Redirect, Response};
use axum::routing::{get, post};
use maud::{Markup, html};
use mxfleet_admin::domain_name;
use mxfleet_admin::http::Visitor;
use mxfleet_admin::permission::Permission;
use mxfleet_admin::turns::Turns;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::secret::Secret;
use mxfleet_cluster::ProposeError;
use mxfleet_service::customers::portal::{self, PortalError};
use mxfleet_state::customers::{Customer, CustomerStatus};
use mxfleet_state::domains::Domain;
use mxfleet_state::{OwnerId, State as Tables};
use mxfleet_util::UnixTime;
use serde::Deserialize;
use tokio::sync::Semaphore;

use self::visit::{CustomerRequest, PageResult};
use super::layout::Page;
use super::{OUTDATED_STATE_MESSAGE, SiteState, error_page, method_not_allowed, page, test_page};
use crate::components::{Level, percent_encode, status_icon};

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

/// A valid login link, with the customer that it belongs to.
struct Login {
    secret: Secret,
    tables: Arc<Tables>,
    customer: Customer,
    ends_at: UnixTime,
}

impl Login {
    /// Returns whether the link has the permission `needed`, so that a page can omit what the link
    /// may not use. `site/guard.rs` enforces the permissions of forms and of the mail search.
    fn has_permission(&self, needed: Permission) -> bool {
        needed.is_granted_to_link(self.tables.links().operator(&self.secret.hash()))
    }

    fn owner(&self) -> OwnerId {
        self.tables.customers().owner(&self.customer.id)
    }

    /// Returns the URL path of the customer's home page, which contains the link's secret.
    fn path(&self) -> String {
        portal::path(&self.secret)
    }

    /// Returns whether the link may submit a form that needs this permission. A suspended customer
    /// may change nothing.
    fn may_change(&self, needed: Permission) -> bool {
        self.customer.status != CustomerStatus::Suspended && self.has_permission(needed)
    }

    /// Returns the URL path of the customer's mail search.
    fn mail_path(&self) -> String {
        format!("{}/mail", self.path())
    }

    /// Returns the URL path of the customer page for the domain `name`.
    fn domain_path(&self, name: &str) -> String {
        format!("{}/domains/{}", self.path(), percent_encode(name))
    }

    /// Returns the domain `name` if it belongs to the customer.
    fn domain(&self, name: &str) -> Option<&Domain> {
        self.tables.domains().get(name).filter(|row| row.customer == self.customer.id)
    }

    fn domains(&self) -> impl Iterator<Item = &Domain> {
        self.tables.domains().of_customer(&self.customer.id)
    }

    /// Returns the customer's domains that are not aliases, and so have their own options and
    /// server.
    fn non_alias_domains(&self) -> impl Iterator<Item = &Domain> {
        self.domains().filter(|row| row.alias_of().is_none())
    }
}

pub(super) fn router() -> Router<SiteState> {
    Router::new()
        .route("/customer", get(form::show).post(form::request_link))
        .route("/customer/{secret}", get(overview::show))
        .route("/customer/{secret}/domains/{name}", get(domain::show))
        .route("/customer/{secret}/blacklist", get(blacklist::show))
        .route("/customer/{secret}/options", get(options::show))
        .route("/customer/{secret}/setup", get(setup::show))
        .route("/customer/{secret}/mail", get(mail::search))
        .route("/customer/{secret}/mail/failures", get(mail::list_failures).post(mail::requeue))
        .route("/customer/{secret}/mail/{id}", get(mail::message))
        .route("/customer/{secret}/quarantine", get(mail::list_quarantine).post(mail::release))
        .route("/customer/{secret}/unblock", post(blacklist::unblock).get(redirect_to_overview))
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
        .route("/customer/{secret}/end", post(revoke_link).get(redirect_to_overview))
        .route(
            "/customer/{secret}/test-message",
            post(test_message::send).get(redirect_to_overview),
        )
        .route("/customer/{secret}/tools/{tool}", get(tools))
        .method_not_allowed_fallback(method_not_allowed)
}

/// Adds the headers that keep a customer page out of caches and search engines.
pub(super) async fn add_private_headers(mut answer: Response) -> Response {
    let headers = answer.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    let robots = HeaderName::from_static("x-robots-tag");
    headers.insert(robots, HeaderValue::from_static("noindex, nofollow"));
    answer
}

/// Looks up the login link with this `secret`. Returns `None` if the link is invalid or has
/// expired.
fn login(shared: &SiteState, secret: &str) -> Option<Login> {
    let secret: Secret = secret.parse().ok()?;
    let tables = shared.cluster.view();
    let (customer, ends_at) = tables.links().customer(&secret.hash(), wall_time())?;
    let customer = customer.clone();
    Some(Login { secret, customer, ends_at, tables })
}

/// Handles `POST /customer/SECRET/end`: revokes the login link.
async fn revoke_link(visit: CustomerRequest) -> PageResult {
    let CustomerRequest { shared, login, .. } = &visit;
    let _turn = visit.change_turn().await?;
    let revoked = shared.portal.links.revoke(&login.secret, &login.customer).await;
    revoked.map_err(|error| visit.failed_change_page(&error))?;
    let content = html! {
        h1 { (status_icon(Level::Good)) span { "The link is revoked." } }
        p { a href="/customer" { "Request a new link" } }
    };
    Ok(page(StatusCode::OK, render_public_page(shared, "Link revoked", &content)))
}

/// Redirects a GET of a form's URL to the customer's home page, because a restarted browser repeats
/// a submitted form as a GET.
async fn redirect_to_overview(visit: CustomerRequest) -> Redirect {
    Redirect::to(&visit.login.path())
}

#[derive(Default, Deserialize)]
struct ToolQuery {
    domain: String,
}

/// Handles `GET /customer/SECRET/tools/TOOL`: tests the servers of a domain. The login link proves
/// that the visitor owns the domain.
async fn tools(
    visit: CustomerRequest,
    Path((_, tool)): Path<(String, String)>,
    Extension(Visitor(visitor)): Extension<Visitor>,
) -> PageResult {
    let CustomerRequest { shared, login, .. } = &visit;
    let Some(tool) = test_page::tool_at(&format!("/tools/{tool}")) else {
        return Err(visit.error_page(StatusCode::NOT_FOUND, "Tool not found."));
    };
    let domain = domain_name(visit.query::<ToolQuery>().domain.trim()).ok();
    let Some(domain) = domain.filter(|name| login.domain(name).is_some()) else {
        return Err(visit.error_page(StatusCode::NOT_FOUND, "This is not one of your domains."));
    };
    let turn = visit.acquire_test_permit(visitor, &domain)?;
    let (first, own) = (login.path(), login.domain_path(&domain));
    let href = |tool| format!("{first}{}?domain={domain}", test_page::path(tool));
    let head = html! {
        nav .trail aria-label="Breadcrumb" {
            a href=(first) { "Domains" } a href=(own) { (domain) }
        }
        (test_page::heading(tool, href))
    };
    let around = |content: &Markup| visit.render_page("Test your servers", "", &head, content);
    Ok(test_page::run_test(shared, tool, domain, around, turn).await)
}

/// Returns the response to an invalid or expired link. The status is 503 if this host's state is
/// outdated, because the link may be new.
pub(super) fn invalid_link_page(shared: &SiteState) -> Response {
    if !shared.cluster.is_current() {
        return error_page(shared, StatusCode::SERVICE_UNAVAILABLE, OUTDATED_STATE_MESSAGE);
    }
    let content = html! {
        h1 { (status_icon(Level::Reduced)) span { "This link is invalid or has expired." } }
        p { "Links are valid for a limited time. " a href="/customer" { "Request a new link" } }
    };
    page(StatusCode::NOT_FOUND, render_public_page(shared, "Invalid link", &content))
}

/// Returns the HTTP status and the message for a change that failed, or whose result is unknown.
fn describe_failed_change(error: &PortalError) -> (StatusCode, String) {
    match error {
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
    }
}

fn render_public_page(shared: &SiteState, title: &str, content: &Markup) -> Markup {
    Page { service: &shared.pages.latest().board.title, title, place: "/customer" }.render(content)
}
