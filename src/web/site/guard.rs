//! Enforces the permissions and rate limits of customers' login links. Every request with a link
//! passes through this middleware.
//!
//! A link that an operator created has the rights of that operator's role, so that nobody gains
//! rights by opening a customer's page.

use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{RawPathParams, Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use mxfleet_admin::Answer;
use mxfleet_admin::audit::Event;
use mxfleet_admin::credential::hash_secret;
use mxfleet_admin::permission::{Permission, User};
use mxfleet_admin::protocol::ErrorKind;
use mxfleet_admin::quotas::Account;
use mxfleet_base::system::clock::wall_time;

use super::customer::invalid_link_page;
use super::{SiteState, error_page};

const NO_QUORUM_MESSAGE: &str =
    "Nothing was changed: most servers cannot be reached. Please try again in a few minutes.";

/// Returns the permission that a customer page or form requires, which is that of the equivalent
/// admin call. `action` is the first path segment after the secret.
fn required_permission(is_form: bool, action: &str) -> Permission {
    match (is_form, action) {
        (false, "mail" | "quarantine" | "blacklist") => Permission::Inspect,
        (false, "tools") | (true, "test-message") => Permission::Assist,
        (false, "domains" | "options" | "setup") | (_, "" | "end") => Permission::Read,
        // The paths of forms only redirect to the overview.
        (
            false,
            "unblock" | "deliver" | "maintenance" | "lifetime" | "senders" | "test-message",
        ) => Permission::Read,
        (true, "unblock" | "deliver" | "mail" | "quarantine") => Permission::Support,
        (true, "maintenance" | "lifetime" | "senders") => Permission::Provision,
        // No link has this permission, so a new page or form is closed by default.
        _ => Permission::Admin,
    }
}

/// Checks the validity, permission and rate limits of the login link before a request reaches a
/// customer page.
pub(super) async fn authorize_link(
    State(shared): State<SiteState>,
    parameters: Result<RawPathParams, RawPathParamsRejection>,
    request: Request,
    next: Next,
) -> Response {
    let Ok(parameters) = parameters else { return invalid_link_page(&shared) };
    let Some((_, secret)) = parameters.iter().next() else { return next.run(request).await };
    let (link, tables) = (hash_secret(secret), shared.cluster.view());
    let Some((customer, _)) = tables.links().customer(&link, wall_time()) else {
        return invalid_link_page(&shared);
    };
    let action = request.uri().path().split('/').nth(3).unwrap_or_default();
    let needed = required_permission(!request.method().is_safe(), action);
    let operator = tables.links().operator(&link);
    if !needed.is_granted_to_link(operator) {
        let why = "This link has the rights of the operator who made it, which do not allow this.";
        let what = format!("page {action} of customer {}", customer.id);
        let actor = operator.map_or("", |operator| &operator.name);
        shared.audit.record(actor, Event::Denied { what, why: why.to_owned() });
        return error_page(&shared, StatusCode::FORBIDDEN, why);
    }
    let own = || Account::Customer(customer.id.clone());
    let account = operator.map_or_else(own, Account::from);
    // Revoking a link is exempt from the rate limit, so that it works even while someone floods the
    // site with that link.
    let is_counted = !(action == "end" && request.method() == Method::POST);
    if is_counted && let Err(error) = admit(&shared, &account, needed, action).await {
        let why = match (error.kind, needed.is_change()) {
            (ErrorKind::TooManyRequests, _) => "Too many requests. Please try again in a minute.",
            (_, true) => NO_QUORUM_MESSAGE,
            (_, false) => super::OUTDATED_STATE_MESSAGE,
        };
        return error.with_retry_after(error_page(&shared, error.kind.status(), why));
    }
    next.run(request).await
}

async fn admit(
    shared: &SiteState,
    account: &Account,
    needed: Permission,
    action: &str,
) -> Answer<()> {
    shared.quotas.count_request(account)?;
    if needed.is_change() {
        shared.quotas.count_change(account)?;
    } else if matches!(action, "mail" | "quarantine") {
        shared.quotas.count_search(account)?;
    }
    needed.await_state(User::Person, &shared.cluster).await
}
