//! Authenticates requests to customer pages, and provides the helpers that build their responses.

use std::sync::Arc;

use axum::extract::{FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use mxfleet_admin::caller::Caller;
use mxfleet_admin::credential::Credential;
use mxfleet_admin::http::Visitor;
use mxfleet_admin::pages::PageCall;
use mxfleet_admin::protocol::{ApiError, ErrorKind};
use mxfleet_admin::run_blocking;
use mxfleet_admin::turns::Turn;
use mxfleet_base::system::secret::Secret;
use mxfleet_service::customers::links;
use mxfleet_state::settings::Settings;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::super::{SiteState, error_page, page};
use super::frame::Frame;
use super::{Login, TURN_TIMEOUT, render_public_page};
use crate::components::Flash;
use crate::components::{Level, read_form, status_icon};
use crate::shared::{ErrorPage, Visit};

/// A request to a customer page whose login link has been validated.
pub(super) struct CustomerRequest {
    pub(super) shared: SiteState,
    pub(super) caller: Caller,
    pub(super) login: Arc<Login>,
    uri: Uri,
    is_from_browser: bool,
    /// The result of the form that has led to this page.
    flash: Flash,
}

/// A request that does not count against the customer's quota.
pub(super) struct Unlimited(pub(super) CustomerRequest);

#[derive(Deserialize)]
struct LinkPath {
    secret: String,
}

impl FromRequestParts<SiteState> for Unlimited {
    type Rejection = ErrorPage;

    async fn from_request_parts(parts: &mut Parts, shared: &SiteState) -> Result<Self, ErrorPage> {
        let path = Path::<LinkPath>::from_request_parts(parts, shared).await.ok();
        let secret = path.and_then(|Path(path)| path.secret.parse::<Secret>().ok());
        let (Some(secret), Some(&Visitor(client))) = (secret, parts.extensions.get()) else {
            return Err(invalid_link_page(shared));
        };
        let refuse = |error: ApiError| match error.kind {
            ErrorKind::Unauthorized => invalid_link_page(shared),
            kind => error_page(shared, kind.status(), &describe(&error, false)).into(),
        };
        let credential = Credential::CustomerLink(secret.hash());
        let caller = shared.backend.caller(credential, client).await.map_err(refuse)?;
        let view = caller.ask(PageCall::Customer).await.map_err(refuse)?;
        let (identity, path) = (caller.identity().clone(), links::path(&secret));
        let accepted = parts.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
        Ok(Self(CustomerRequest {
            shared: shared.clone(),
            caller,
            login: Arc::new(Login { view, identity, path }),
            uri: parts.uri.clone(),
            flash: Flash::from_request(&parts.headers),
            is_from_browser: accepted.is_some_and(|types| types.contains("text/html")),
        }))
    }
}

impl FromRequestParts<SiteState> for CustomerRequest {
    type Rejection = ErrorPage;

    async fn from_request_parts(parts: &mut Parts, shared: &SiteState) -> Result<Self, ErrorPage> {
        let Unlimited(visit) = Unlimited::from_request_parts(parts, shared).await?;
        visit.caller.count_request().map_err(|error| visit.failed_read(&error))?;
        Ok(visit)
    }
}

fn invalid_link_page(shared: &SiteState) -> ErrorPage {
    let content = html! {
        h1 { (status_icon(Level::Reduced)) span { "This link is invalid or has expired." } }
        p { "Links are valid for a limited time. " a href="/customer" { "Request a new link" } }
    };
    page(StatusCode::NOT_FOUND, render_public_page(shared, "Invalid link", &content)).into()
}

/// Words the error of a call for a customer, who knows nothing of roles, hosts or quorums.
pub(super) fn describe(error: &ApiError, is_change: bool) -> String {
    let text = match (error.kind, is_change) {
        (ErrorKind::Unauthorized, _) => "This link is invalid or has expired.",
        (ErrorKind::Forbidden, _) => {
            "This link has the rights of the operator who made it, which do not allow this."
        }
        // The limits of server tests have no time to wait, and are worded for visitors.
        (ErrorKind::TooManyRequests, _) if error.retry_after.is_none() => &error.error,
        (ErrorKind::TooManyRequests, _) => "Too many requests. Please try again in a minute.",
        (ErrorKind::Unavailable, _) if error.request_id.is_some() => {
            "It is unknown whether this was changed. Please check, and try again."
        }
        (ErrorKind::Unavailable, true) => {
            "Nothing was changed: a server cannot be reached. Please try again in a few minutes."
        }
        (ErrorKind::Unavailable, false) => {
            "This server is busy, or cut off from the others. Please try again in a few minutes."
        }
        (ErrorKind::NotFound | ErrorKind::Conflict | ErrorKind::Invalid, true) => {
            return format!("Nothing was changed: {error}.");
        }
        (ErrorKind::NotFound | ErrorKind::Conflict | ErrorKind::Invalid, false) => {
            return format!("This page cannot be shown: {error}.");
        }
    };
    text.to_owned()
}

impl Visit for CustomerRequest {
    fn caller(&self) -> &Caller {
        &self.caller
    }

    fn settings(&self) -> &Settings {
        self.login.public.settings()
    }

    fn base(&self) -> &str {
        &self.login.path
    }

    fn page(&self, title: &str, place: &str, head: &Markup, content: &Markup) -> Response {
        page(StatusCode::OK, self.render_page(title, place, head, content))
    }

    fn failed_read(&self, error: &ApiError) -> ErrorPage {
        self.failed_call(error, &describe(error, false))
    }

    fn failed_change(&self, error: &ApiError) -> ErrorPage {
        if error.kind == ErrorKind::Conflict && self.login.identity.is_suspended() {
            let why = "Your service is suspended, so nothing can be changed.";
            return self.error_page(StatusCode::FORBIDDEN, why);
        }
        if error.kind == ErrorKind::Forbidden && self.login.identity.is_of_report() {
            let why = "The link in a report does not allow this. Please request a login link.";
            return self.error_page(StatusCode::FORBIDDEN, why);
        }
        self.failed_call(error, &describe(error, true))
    }

    fn missing_message(&self, error: &ApiError) -> ErrorPage {
        self.failed_call(error, &format!("Message not found: {error}."))
    }

    async fn parse_form<T: DeserializeOwned>(&self, request: Request) -> Result<T, ErrorPage> {
        read_form(request).await.map_err(|(status, why)| self.error_page(status, why))
    }

    async fn page_turn(&self) -> Result<Option<Turn>, ErrorPage> {
        Ok(Some(self.page_turn_after(async {}).await?.0))
    }
}

impl CustomerRequest {
    /// Parses the query string of the URL. Returns the defaults if the query string is malformed.
    pub(super) fn query<T: DeserializeOwned + Default>(&self) -> T {
        Query::try_from_uri(&self.uri).map(|Query(fields)| fields).unwrap_or_default()
    }

    /// Runs the DNS `lookups` first, and then waits for a slot to build a page, so that slow name
    /// servers occupy no shared slot.
    pub(super) async fn page_turn_after<T>(
        &self,
        lookups: impl Future<Output = T>,
    ) -> Result<(Turn, T), ErrorPage> {
        let turn = self.shared.work.pages.take_after(Some(self.login.owner()), lookups);
        timeout(TURN_TIMEOUT, turn).await.ok().and_then(Result::ok).ok_or_else(|| {
            let why = "The server is busy. Please try again in a minute.";
            self.error_page(StatusCode::SERVICE_UNAVAILABLE, why)
        })
    }

    /// Runs `work` in a blocking thread. Use this for work that grows with the number of domains or
    /// recipients.
    pub(super) async fn read_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Login) -> T + Send + 'static,
    ) -> Result<T, ErrorPage> {
        let login = Arc::clone(&self.login);
        run_blocking(move || work(&login)).await.map_err(|error| {
            tracing::error!(%error, "cannot read the state for a customer page");
            let why = "Your page could not be loaded. Please try again in a minute.";
            self.error_page(StatusCode::INTERNAL_SERVER_ERROR, why)
        })
    }

    /// Renders a complete customer page with the heading `head`. `place` is the path of the current
    /// navigation entry, relative to the login link.
    pub(super) fn render_page(
        &self,
        title: &str,
        place: &str,
        head: &Markup,
        content: &Markup,
    ) -> Markup {
        let (pages, flash) = (self.shared.pages.latest(), &self.flash);
        Frame { board: &pages.board, login: &self.login, title, place, flash }.render(head, content)
    }

    /// Returns the response to a successful change. A browser is redirected to `path`, so that
    /// reloading does not repeat the change. Any other client gets the confirmation directly.
    pub(super) fn confirm_change(&self, path: &str, done: Flash) -> Response {
        match self.is_from_browser {
            true => done.redirect(path),
            false => self.titled_page("Done", "/done", &done.render(self.base())),
        }
    }

    /// Builds an error page with the given HTTP `status` and the message `why`.
    pub(super) fn error_page(&self, status: StatusCode, why: &str) -> ErrorPage {
        self.error_response(status, why).into()
    }

    pub(super) fn failed_call(&self, error: &ApiError, why: &str) -> ErrorPage {
        error.with_retry_after(self.error_response(error.kind.status(), why)).into()
    }

    fn error_response(&self, status: StatusCode, why: &str) -> Response {
        let back = html! { p { a href=(self.login.path) { "Back to your domains" } } };
        (status, self.titled_page(why, "/error", &back)).into_response()
    }
}
