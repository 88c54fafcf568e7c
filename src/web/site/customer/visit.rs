//! A request with a valid link, and the frame of the pages that answer it.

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

/// A request with a valid link.
pub(super) struct Visit {
    pub(super) shared: Shared,
    pub(super) login: Arc<Login>,
    uri: Uri,
    is_from_browser: bool,
}

/// The response to a request that cannot be fulfilled.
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
    /// The fields in the URL; the defaults if somebody has garbled them.
    pub(super) fn query<T: DeserializeOwned + Default>(&self) -> T {
        Query::try_from_uri(&self.uri).map(|Query(fields)| fields).unwrap_or_default()
    }

    /// The fields of a submitted form.
    pub(super) async fn fields<T: DeserializeOwned>(&self, request: Request) -> Result<T, Stop> {
        fields(request).await.map_err(|(status, why)| self.stop(status, why))
    }

    /// The holder of the link, as the audit log names it.
    pub(super) fn actor(&self) -> String {
        holder(&self.shared.cluster.view(), &self.login.secret, &self.login.customer)
    }

    /// The queues of all hosts. Each call must name the customer as the owner of the mail.
    pub(super) fn hosts<'a>(&'a self, actor: &'a str) -> Hosts<'a> {
        let Shared { queues, traces, audit, .. } = &self.shared;
        Hosts { queues, traces, audit, host: None, actor }
    }

    /// Refuse a form of a suspended customer.
    pub(super) fn require_active(&self) -> Result<(), Stop> {
        let why = "Your service is suspended, so nothing can be changed.";
        match self.login.customer.status {
            CustomerStatus::Active => Ok(()),
            CustomerStatus::Suspended => Err(self.stop(StatusCode::FORBIDDEN, why)),
        }
    }

    /// Wait until a page may be prepared. That lasts while the result is kept.
    pub(super) async fn page_turn(&self) -> Result<Turn, Stop> {
        Ok(self.page_turn_after(async {}).await?.0)
    }

    /// The same for a page that first waits for the customer's name servers.
    pub(super) async fn page_turn_after<T>(
        &self,
        lookups: impl Future<Output = T>,
    ) -> Result<(Turn, T), Stop> {
        self.in_time(self.shared.work.pages.take_after(Some(self.login.owner()), lookups)).await
    }

    /// The same for a change.
    pub(super) async fn change_turn(&self) -> Result<Turn, Stop> {
        self.in_time(self.shared.quotas.change_turns.take(Some(self.login.owner()))).await
    }

    async fn in_time<T>(
        &self,
        turn: impl Future<Output = Result<T, AcquireError>>,
    ) -> Result<T, Stop> {
        timeout(TURN_TIMEOUT, turn).await.ok().and_then(Result::ok).ok_or_else(|| self.busy())
    }

    /// Do work that grows with the number of domains or recipients.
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

    /// A whole page. `place`: its entry in the navigation, after the path of the link. `head` has
    /// its heading.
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

    /// A page whose heading is its title.
    pub(super) fn page(&self, title: &str, place: &str, content: &Markup) -> Response {
        page(StatusCode::OK, self.around(title, place, &heading(&[], title, &html! {}), content))
    }

    /// The response to a change. A browser returns to the page at `path`, so that reloading does
    /// not repeat the change. A program gets the result at once.
    pub(super) fn done(&self, path: &str, done: Done) -> Response {
        if self.is_from_browser {
            let joint = if path.contains('?') { '&' } else { '?' };
            return Redirect::to(&format!("{path}{joint}done={}", done.code())).into_response();
        }
        self.page("Done", "/done", &alert(Level::Good, &html! { (done.words()) }))
    }

    /// A page with an error message.
    pub(super) fn stop(&self, status: StatusCode, why: &str) -> Stop {
        let back = html! { p { a href=(self.login.path()) { "Back to your domains" } } };
        let mut response = self.page(why, "/error", &back);
        *response.status_mut() = status;
        response.into()
    }

    /// The response to a change that has failed.
    pub(super) fn not_done(&self, error: &PortalError) -> Stop {
        let (status, why) = not_done(error);
        self.stop(status, &why)
    }

    /// The permission to test the servers of a domain now.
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
