//! Authenticates requests to customer pages, and provides the helpers that build their responses.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::{FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use mxfleet_admin::queue::FleetQueues;
use mxfleet_admin::run_blocking;
use mxfleet_admin::turns::Turn;
use mxfleet_service::customers::portal::{PortalError, link_actor};
use mxfleet_service::probe::TestPermit;
use mxfleet_state::customers::CustomerStatus;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::AcquireError;
use tokio::time::timeout;

use super::super::{SiteState, page};
use super::frame::{Confirmation, Frame};
use super::{Login, TURN_TIMEOUT, describe_failed_change, invalid_link_page, login};
use crate::components::{Level, alert, heading, read_form};

/// A request to a customer page whose login link has been validated.
pub(super) struct CustomerRequest {
    pub(super) shared: SiteState,
    pub(super) login: Arc<Login>,
    uri: Uri,
    is_from_browser: bool,
}

/// The error response to a request that cannot be fulfilled.
pub(super) struct ErrorPage(Box<Response>);

pub(super) type PageResult = Result<Response, ErrorPage>;

impl From<Response> for ErrorPage {
    fn from(response: Response) -> Self {
        Self(Box::new(response))
    }
}

impl IntoResponse for ErrorPage {
    fn into_response(self) -> Response {
        *self.0
    }
}

impl FromRequestParts<SiteState> for CustomerRequest {
    type Rejection = ErrorPage;

    async fn from_request_parts(parts: &mut Parts, shared: &SiteState) -> Result<Self, ErrorPage> {
        let path = Path::<HashMap<String, String>>::from_request_parts(parts, shared).await;
        let found = path.ok().and_then(|Path(path)| login(shared, path.get("secret")?));
        let login = Arc::new(found.ok_or_else(|| invalid_link_page(shared))?);
        let accepted = parts.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
        let is_from_browser = accepted.is_some_and(|types| types.contains("text/html"));
        Ok(Self { shared: shared.clone(), login, uri: parts.uri.clone(), is_from_browser })
    }
}

#[derive(Default, Deserialize)]
struct ConfirmationQuery {
    done: Option<Confirmation>,
}

impl CustomerRequest {
    /// Parses the query string of the URL. Returns the defaults if the query string is malformed.
    pub(super) fn query<T: DeserializeOwned + Default>(&self) -> T {
        Query::try_from_uri(&self.uri).map(|Query(fields)| fields).unwrap_or_default()
    }

    /// Parses the form in the body of `request`, and turns an error into an error page.
    pub(super) async fn parse_form<T: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<T, ErrorPage> {
        read_form(request).await.map_err(|(status, why)| self.error_page(status, why))
    }

    /// Returns the name under which the audit log records the holder of the login link.
    pub(super) fn actor(&self) -> String {
        link_actor(&self.shared.cluster.view(), &self.login.secret, &self.login.customer)
    }

    /// Returns a client for the queues of all hosts. The client is not restricted to this customer,
    /// so each call must name the customer as the owner of the mail.
    pub(super) fn fleet_queues<'a>(&'a self, actor: &'a str) -> FleetQueues<'a> {
        let SiteState { queues, traces, audit, .. } = &self.shared;
        FleetQueues { queues, traces, audit, host: None, actor }
    }

    /// Returns an error page if the customer is suspended, and so may not submit forms.
    pub(super) fn require_active(&self) -> Result<(), ErrorPage> {
        let why = "Your service is suspended, so nothing can be changed.";
        match self.login.customer.status {
            CustomerStatus::Active => Ok(()),
            CustomerStatus::Suspended => Err(self.error_page(StatusCode::FORBIDDEN, why)),
        }
    }

    /// Waits for a free slot to build a page. The slot is held until the returned `Turn` is
    /// dropped.
    pub(super) async fn page_turn(&self) -> Result<Turn, ErrorPage> {
        Ok(self.page_turn_after(async {}).await?.0)
    }

    /// Runs the DNS `lookups` first, and then waits for a slot to build a page, so that slow name
    /// servers occupy no shared slot.
    pub(super) async fn page_turn_after<T>(
        &self,
        lookups: impl Future<Output = T>,
    ) -> Result<(Turn, T), ErrorPage> {
        self.with_turn_timeout(self.shared.work.pages.take_after(Some(self.login.owner()), lookups))
            .await
    }

    /// Waits for a free slot to make a change for this customer.
    pub(super) async fn change_turn(&self) -> Result<Turn, ErrorPage> {
        self.with_turn_timeout(self.shared.quotas.change_turns.take(Some(self.login.owner()))).await
    }

    async fn with_turn_timeout<T>(
        &self,
        turn: impl Future<Output = Result<T, AcquireError>>,
    ) -> Result<T, ErrorPage> {
        timeout(TURN_TIMEOUT, turn).await.ok().and_then(Result::ok).ok_or_else(|| self.busy_page())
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
        let (pages, ConfirmationQuery { done }) = (self.shared.pages.latest(), self.query());
        Frame { board: &pages.board, login: &self.login, title, place, done }.render(head, content)
    }

    /// Builds the response for a customer page whose heading is just its `title`.
    pub(super) fn page(&self, title: &str, place: &str, content: &Markup) -> Response {
        page(
            StatusCode::OK,
            self.render_page(title, place, &heading(&[], title, &html! {}), content),
        )
    }

    /// Returns the response to a successful change. A browser is redirected to `path`, so that
    /// reloading does not repeat the change. Any other client gets the confirmation directly.
    pub(super) fn confirm_change(&self, path: &str, done: Confirmation) -> Response {
        if self.is_from_browser {
            let joint = if path.contains('?') { '&' } else { '?' };
            return Redirect::to(&format!("{path}{joint}done={}", done.code())).into_response();
        }
        self.page("Done", "/done", &alert(Level::Good, &html! { (done.message()) }))
    }

    /// Builds an error page with the given HTTP `status` and the message `why`.
    pub(super) fn error_page(&self, status: StatusCode, why: &str) -> ErrorPage {
        let back = html! { p { a href=(self.login.path()) { "Back to your domains" } } };
        let mut response = self.page(why, "/error", &back);
        *response.status_mut() = status;
        response.into()
    }

    /// Builds the error page for a change that failed, or whose result is unknown.
    pub(super) fn failed_change_page(&self, error: &PortalError) -> ErrorPage {
        let (status, why) = describe_failed_change(error);
        self.error_page(status, &why)
    }

    /// Acquires a permit to test the servers of `domain`, or returns a 429 page if a rate limit is
    /// reached.
    pub(super) fn acquire_test_permit(
        &self,
        visitor: IpAddr,
        domain: &str,
    ) -> Result<TestPermit, ErrorPage> {
        let limiter = &self.shared.probes.local().limiter;
        let turn = limiter
            .charge_visitor(visitor, Instant::now())
            .and_then(|()| limiter.reserve(&self.shared.cluster.view(), domain));
        turn.map_err(|busy| self.error_page(StatusCode::TOO_MANY_REQUESTS, &busy.to_string()))
    }

    pub(super) fn busy_page(&self) -> ErrorPage {
        let why = "The server is busy. Please try again in a minute.";
        self.error_page(StatusCode::SERVICE_UNAVAILABLE, why)
    }
}
