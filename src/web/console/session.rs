//! The session of a logged-in operator. Each page handler takes a [`Session`], which closes the
//! page to everyone else.

use axum::extract::{FromRequestParts, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::caller::Caller;
use mxfleet_admin::http::{Peer, Visitor};
use mxfleet_admin::pages::{FleetView, PageCall};
use mxfleet_admin::permission::Permission;
use mxfleet_admin::protocol::ApiError;
use mxfleet_admin::queue::Scope;
use mxfleet_admin::turns::Turn;
use mxfleet_state::settings::Settings;
use serde::de::DeserializeOwned;

use super::{Console, error_page, page};
use crate::components::queued::Queues;
use crate::components::{Flash, read_long_form};
use crate::shared::{ErrorPage, Visit};

/// An operator who is logged in.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) caller: Caller,
    /// The fleet as it was when the request began.
    pub(super) fleet: FleetView,
    /// The result of the form that has led to this page.
    pub(super) flash: Flash,
}

impl FromRequestParts<Console> for Session {
    type Rejection = ErrorPage;

    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, ErrorPage> {
        let addresses = parts.extensions.get::<Peer>().zip(parts.extensions.get::<Visitor>());
        let Some((&peer, &Visitor(client))) = addresses else {
            return Err(StatusCode::INTERNAL_SERVER_ERROR.into_response().into());
        };
        let caller = console.authenticate(&parts.headers, peer, client).await?;
        let fleet = async {
            caller.count_request()?;
            caller.ask(PageCall::Fleet).await
        };
        let refuse = |error| error_page(&caller, console.backend.view().settings(), &error);
        let flash = Flash::from_request(&parts.headers);
        Ok(Self { fleet: fleet.await.map_err(refuse)?, caller, flash })
    }
}

impl Session {
    /// Returns whether the operator's role has `permission`, so that a link is useful.
    pub(super) fn has(&self, permission: Permission) -> bool {
        self.caller.identity().has(permission)
    }

    /// Makes an admin call, and turns an error into an error page.
    pub(super) async fn call<T: DeserializeOwned + 'static>(
        &self,
        call: Call,
    ) -> Result<T, ErrorPage> {
        self.try_call(call).await.map_err(|error| self.failed_read(&error))
    }

    /// Returns the queued mail of all hosts within `scope`.
    pub(super) async fn queues(&self, scope: Scope) -> Result<Queues, ErrorPage> {
        Queues::load(&self.caller, scope).await.map_err(|error| self.failed_read(&error))
    }

    /// Makes a call of a page, and turns an error into an error page.
    pub(super) async fn ask<T: 'static>(&self, call: PageCall) -> Result<T, ErrorPage> {
        self.caller.ask(call).await.map_err(|error| self.failed_read(&error))
    }
}

impl Visit for Session {
    fn caller(&self) -> &Caller {
        &self.caller
    }

    fn settings(&self) -> &Settings {
        self.fleet.state.settings()
    }

    fn base(&self) -> &str {
        ""
    }

    fn page(&self, title: &str, place: &str, head: &Markup, content: &Markup) -> Response {
        page(self, title, place, &html! { (head) (content) })
    }

    fn failed_read(&self, error: &ApiError) -> ErrorPage {
        error_page(&self.caller, self.settings(), error)
    }

    async fn parse_form<T: DeserializeOwned>(&self, request: Request) -> Result<T, ErrorPage> {
        let read = read_long_form(request).await;
        read.map_err(|(_, why)| self.failed_read(&ApiError::invalid(why)))
    }

    async fn page_turn(&self) -> Result<Option<Turn>, ErrorPage> {
        Ok(None)
    }
}
