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
use mxfleet_admin::queue::Hosts;
use mxfleet_admin::run_blocking;
use mxfleet_admin::turns::Turn;
use mxfleet_cluster::CustomerStatus;
use mxfleet_service::customers::portal::{PortalError, holder};
use mxfleet_service::probe::TestPermit;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::AcquireError;
use tokio::time::timeout;

use super::super::{Shared, page};
use super::frame::{Done, Frame};
use super::{Login, TURN_TIMEOUT, login, no_link, not_done};
use crate::components::{Level, alert, fields, heading};

/// A request to a customer page whose login link has been validated.
pub(super) struct Visit {
    pub(super) shared: Shared,
    pub(super) login: Arc<Login>,
    uri: Uri,
    is_from_browser: bool,
}

/// The error response to a request that cannot be fulfilled.
pub(super) struct Stop(Box<Response>);

pub(super) type Shown = Result<Response, Stop>;

impl From<Response> for Stop {
    fn from(response: Response) -> Self {
        Self(Box::new(response))
    }
}

impl IntoResponse for Stop {
    fn into_response(self) -> Response {
        *self.0
    }
}

impl FromRequestParts<Shared> for Visit {
    type Rejection = Stop;

    async fn from_request_parts(parts: &mut Parts, shared: &Shared) -> Result<Self, Stop> {
        let path = Path::<HashMap<String, String>>::from_request_parts(parts, shared).await;
        let found = path.ok().and_then(|Path(path)| login(shared, path.get("secret")?));
        let login = Arc::new(found.ok_or_else(|| no_link(shared))?);
        let accepted = parts.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
        let is_from_browser = accepted.is_some_and(|types| types.contains("text/html"));
        Ok(Self { shared: shared.clone(), login, uri: parts.uri.clone(), is_from_browser })
    }
}

#[derive(Default, Deserialize)]
struct After {
    done: Option<Done>,
}

impl Visit {
    /// Parses the query string of the URL. Returns the defaults if the query string is malformed.
    pub(super) fn query<T: DeserializeOwned + Default>(&self) -> T {
        Query::try_from_uri(&self.uri).map(|Query(fields)| fields).unwrap_or_default()
    }

    /// Parses the form in the body of `request`, and turns an error into an error page.
    pub(super) async fn fields<T: DeserializeOwned>(&self, request: Request) -> Result<T, Stop> {
        fields(request).await.map_err(|(status, why)| self.stop(status, why))
    }

    /// Returns the name under which the audit log records the holder of the login link.
    pub(super) fn actor(&self) -> String {
        holder(&self.shared.cluster.view(), &self.login.secret, &self.login.customer)
    }

    /// Returns a client for the queues of all hosts. The client is not restricted to this customer,
    /// so each call must name the customer as the owner of the mail.
    pub(super) fn hosts<'a>(&'a self, actor: &'a str) -> Hosts<'a> {
        let Shared { queues, traces, audit, .. } = &self.shared;
        Hosts { queues, traces, audit, host: None, actor }
    }

    /// Returns an error page if the customer is suspended, and so may not submit forms.
    pub(super) fn require_active(&self) -> Result<(), Stop> {
        let why = "Your service is suspended, so nothing can be changed.";
        match self.login.customer.status {
            CustomerStatus::Active => Ok(()),
            CustomerStatus::Suspended => Err(self.stop(StatusCode::FORBIDDEN, why)),
        }
    }

    /// Waits for a free slot to build a page. The slot is held until the returned `Turn` is
    /// dropped.
    pub(super) async fn page_turn(&self) -> Result<Turn, Stop> {
        Ok(self.page_turn_after(async {}).await?.0)
    }

    /// Runs the DNS `lookups` first, and then waits for a slot to build a page, so that slow name
    /// servers occupy no shared slot.
    pub(super) async fn page_turn_after<T>(
        &self,
        lookups: impl Future<Output = T>,
    ) -> Result<(Turn, T), Stop> {
        self.in_time(self.shared.work.pages.take_after(Some(self.login.owner()), lookups)).await
    }

    /// Waits for a free slot to make a change for this customer.
    pub(super) async fn change_turn(&self) -> Result<Turn, Stop> {
        self.in_time(self.shared.quotas.change_turns.take(Some(self.login.owner()))).await
    }

    async fn in_time<T>(
        &self,
        turn: impl Future<Output = Result<T, AcquireError>>,
    ) -> Result<T, Stop> {
        timeout(TURN_TIMEOUT, turn).await.ok().and_then(Result::ok).ok_or_else(|| self.busy())
    }

    /// Runs `work` in a blocking thread. Use this for work that grows with the number of domains or
    /// recipients.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Login) -> T + Send + 'static,
    ) -> Result<T, Stop> {
        let login = Arc::clone(&self.login);
        run_blocking(move || work(&login)).await.map_err(|error| {
            tracing::error!(%error, "cannot read the state for a customer page");
            let why = "Your page could not be loaded. Please try again in a minute.";
            self.stop(StatusCode::INTERNAL_SERVER_ERROR, why)
        })
    }

    /// Renders a complete customer page with the heading `head`. `place` is the path of the current
    /// navigation entry, relative to the login link.
    pub(super) fn around(
        &self,
        title: &str,
        place: &str,
        head: &Markup,
        content: &Markup,
    ) -> Markup {
        let (pages, After { done }) = (self.shared.pages.last(), self.query());
        Frame { board: &pages.board, login: &self.login, title, place, done }.around(head, content)
    }

    /// Builds the response for a customer page whose heading is just its `title`.
    pub(super) fn page(&self, title: &str, place: &str, content: &Markup) -> Response {
        page(StatusCode::OK, self.around(title, place, &heading(&[], title, &html! {}), content))
    }

    /// Returns the response to a successful change. A browser is redirected to `path`, so that
    /// reloading does not repeat the change. Any other client gets the confirmation directly.
    pub(super) fn done(&self, path: &str, done: Done) -> Response {
        if self.is_from_browser {
            let joint = if path.contains('?') { '&' } else { '?' };
            return Redirect::to(&format!("{path}{joint}done={}", done.code())).into_response();
        }
        self.page("Done", "/done", &alert(Level::Good, &html! { (done.words()) }))
    }

    /// Builds an error page with the given HTTP `status` and the message `why`.
    pub(super) fn stop(&self, status: StatusCode, why: &str) -> Stop {
        let back = html! { p { a href=(self.login.path()) { "Back to your domains" } } };
        let mut response = self.page(why, "/error", &back);
        *response.status_mut() = status;
        response.into()
    }

    /// Builds the error page for a change that failed, or whose result is unknown.
    pub(super) fn not_done(&self, error: &PortalError) -> Stop {
        let (status, why) = not_done(error);
        self.stop(status, &why)
    }

    /// Acquires a permit to test the servers of `domain`, or returns a 429 page if a rate limit is
    /// reached.
    pub(super) fn test_turn(&self, visitor: IpAddr, domain: &str) -> Result<TestPermit, Stop> {
        let limiter = &self.shared.probes.local().limiter;
        let turn = limiter.use_once(visitor, Instant::now()).and_then(|()| limiter.take(domain));
        turn.map_err(|busy| self.stop(StatusCode::TOO_MANY_REQUESTS, &busy.to_string()))
    }

    pub(super) fn busy(&self) -> Stop {
        let why = "The server is busy. Please try again in a minute.";
        self.stop(StatusCode::SERVICE_UNAVAILABLE, why)
    }
}
