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
use mxfleet_cluster::{
    Customer, CustomerStatus, Domain, OwnerId, ProposeError, State as Tables, UnixTime,
};
use mxfleet_service::customers::portal::{self, PortalError};
use serde::Deserialize;
use tokio::sync::Semaphore;

use self::visit::{Shown, Visit};
use super::layout::Page;
use super::{OUTDATED, Shared, not_so, page, refusal, test_page};
use crate::components::{Level, mark, query_value};

/// The maximum number of customer pages that are built concurrently, because each page queries all
/// nodes.
const PAGES_MAX: usize = 4;
/// The maximum number of requests for login links that are handled concurrently.
const NOTIFICATIONS_MAX: usize = 16;
/// How long a request waits for a free slot before the visitor gets a "busy" page.
const TURN_TIMEOUT: Duration = Duration::from_secs(8);

/// The limits on concurrent requests to customer pages. Clones share the same limits.
#[derive(Clone)]
pub(super) struct Concurrency {
    pages: Arc<Turns>,
    notifications: Arc<Semaphore>,
    /// Runs and caches the DNS lookups for customers' domains.
    checks: checks::Checks,
}

impl Default for Concurrency {
    fn default() -> Self {
        Self {
            pages: Arc::new(Turns::new(PAGES_MAX)),
            notifications: Arc::new(Semaphore::new(NOTIFICATIONS_MAX)),
            checks: checks::Checks::default(),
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
    fn may(&self, needed: Permission) -> bool {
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
        self.customer.status != CustomerStatus::Suspended && self.may(needed)
    }

    /// Returns the URL path of the customer's mail search.
    fn mail_path(&self) -> String {
        format!("{}/mail", self.path())
    }

    /// Returns the URL path of the customer page for the domain `name`.
    fn domain_path(&self, name: &str) -> String {
        format!("{}/domains/{}", self.path(), query_value(name))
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
    fn targets(&self) -> impl Iterator<Item = &Domain> {
        self.domains().filter(|row| row.alias_of().is_none())
    }
}

pub(super) fn router() -> Router<Shared> {
    Router::new()
        .route("/customer", get(form::show).post(form::ask))
        .route("/customer/{secret}", get(overview::show))
        .route("/customer/{secret}/domains/{name}", get(domain::show))
        .route("/customer/{secret}/blacklist", get(blacklist::show))
        .route("/customer/{secret}/options", get(options::show))
        .route("/customer/{secret}/setup", get(setup::show))
        .route("/customer/{secret}/mail", get(mail::search))
        .route("/customer/{secret}/mail/failures", get(mail::failed).post(mail::requeue))
        .route("/customer/{secret}/mail/{id}", get(mail::message))
        .route("/customer/{secret}/unblock", post(blacklist::unblock).get(back))
        .route("/customer/{secret}/deliver", post(changes::deliver).get(back))
        .route("/customer/{secret}/maintenance", post(changes::maintenance).get(back))
        .route("/customer/{secret}/lifetime", post(changes::lifetime).get(back))
        .route("/customer/{secret}/senders", post(changes::senders).get(back))
        .route("/customer/{secret}/end", post(end).get(back))
        .route("/customer/{secret}/test-message", post(test_message::send).get(back))
        .route("/customer/{secret}/tools/{tool}", get(tools))
        .method_not_allowed_fallback(not_so)
}

/// Adds the headers that keep a customer page out of caches and search engines.
pub(super) async fn private(mut answer: Response) -> Response {
    let headers = answer.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    let robots = HeaderName::from_static("x-robots-tag");
    headers.insert(robots, HeaderValue::from_static("noindex, nofollow"));
    answer
}

/// Looks up the login link with this `secret`. Returns `None` if the link is invalid or has
/// expired.
fn login(shared: &Shared, secret: &str) -> Option<Login> {
    let secret: Secret = secret.parse().ok()?;
    let tables = shared.cluster.view();
    let (customer, ends_at) = tables.links().customer(&secret.hash(), wall_time())?;
    let customer = customer.clone();
    Some(Login { secret, customer, ends_at, tables })
}

/// Handles `POST /customer/SECRET/end`: revokes the login link.
async fn end(visit: Visit) -> Shown {
    let Visit { shared, login, .. } = &visit;
    let _turn = visit.change_turn().await?;
    let revoked = shared.portal.links.revoke(&login.secret, &login.customer).await;
    revoked.map_err(|error| visit.not_done(&error))?;
    let content = html! {
        h1 { (mark(Level::Good)) span { "The link is revoked." } }
        p { a href="/customer" { "Request a new link" } }
    };
    Ok(page(StatusCode::OK, around(shared, "Link revoked", &content)))
}

/// Redirects a GET of a form's URL to the customer's home page, because a restarted browser repeats
/// a submitted form as a GET.
async fn back(visit: Visit) -> Redirect {
    Redirect::to(&visit.login.path())
}

#[derive(Default, Deserialize)]
struct Tested {
    domain: String,
}

/// Handles `GET /customer/SECRET/tools/TOOL`: tests the servers of a domain. The login link proves
/// that the visitor owns the domain.
async fn tools(
    visit: Visit,
    Path((_, tool)): Path<(String, String)>,
    Extension(Visitor(visitor)): Extension<Visitor>,
) -> Shown {
    let Visit { shared, login, .. } = &visit;
    let Some(tool) = test_page::tool_at(&format!("/tools/{tool}")) else {
        return Err(visit.stop(StatusCode::NOT_FOUND, "Tool not found."));
    };
    let domain = domain_name(visit.query::<Tested>().domain.trim()).ok();
    let Some(domain) = domain.filter(|name| login.domain(name).is_some()) else {
        return Err(visit.stop(StatusCode::NOT_FOUND, "This is not one of your domains."));
    };
    let turn = visit.test_turn(visitor, &domain)?;
    let (first, own) = (login.path(), login.domain_path(&domain));
    let href = |tool| format!("{first}{}?domain={domain}", test_page::path(tool));
    let head = html! {
        nav .trail aria-label="Breadcrumb" {
            a href=(first) { "Domains" } a href=(own) { (domain) }
        }
        (test_page::heading(tool, href))
    };
    let around = |content: &Markup| visit.around("Test your servers", "", &head, content);
    Ok(test_page::examine(shared, tool, domain, around, turn).await)
}

/// Returns the response to an invalid or expired link. The status is 503 if this host's state is
/// outdated, because the link may be new.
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

/// Returns the HTTP status and the message for a change that failed, or whose result is unknown.
fn not_done(error: &PortalError) -> (StatusCode, String) {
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

fn around(shared: &Shared, title: &str, content: &Markup) -> Markup {
    Page { service: &shared.pages.last().board.title, title, place: "/customer" }.around(content)
}
