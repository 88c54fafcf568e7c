//! The session of a logged-in operator. Each page handler takes a [`Session`], which closes the
//! page to everyone else.

use std::sync::Arc;

use axum::extract::{FromRequestParts, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use mxfleet_admin::audit::Event;
use mxfleet_admin::call::Call;
use mxfleet_admin::credential::Credential;
use mxfleet_admin::dispatch::check_answer_type;
use mxfleet_admin::http::{Peer, Visitor};
use mxfleet_admin::permission::Permission;
use mxfleet_admin::protocol::{ApiError, CallOptions, ErrorKind};
use mxfleet_admin::{Admin, Answer, access};
use mxfleet_state::operators::Operator;
use serde::de::DeserializeOwned;

use super::{Console, ErrorPage};
use crate::components::read_long_form;

/// An operator who is logged in.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) admin: Arc<Admin>,
    pub(super) operator: Operator,
    credential: Credential,
    /// The name under which the audit log records the operator.
    actor: String,
}

impl FromRequestParts<Console> for Session {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, Response> {
        let addresses = parts.extensions.get::<Peer>().zip(parts.extensions.get::<Visitor>());
        let Some((&peer, &Visitor(client))) = addresses else {
            return Err(StatusCode::INTERNAL_SERVER_ERROR.into_response());
        };
        let found = console.authenticate(&parts.headers, peer, client).await;
        let (credential, operator) = found.map_err(|page| *page)?;
        let (admin, actor) = (Arc::clone(&console.admin), console.actor(&operator));
        let session = Self { admin, operator, credential, actor };
        match session.authorize_page(parts.uri.path()).await {
            Ok(()) => Ok(session),
            Err(error) => Err(ErrorPage::new(&session, &error).into_response()),
        }
    }
}

/// Returns the permission that the page at `path` requires. Admin calls are checked separately, but
/// pages also read the replicated state directly.
fn required_permission(path: &str) -> Permission {
    match path.split('/').nth(1) {
        Some("mail" | "quarantine" | "blacklist" | "recipients") => Permission::Inspect,
        Some("audit" | "audit.csv") => Permission::Audit,
        Some("" | "hosts" | "queue" | "logout") => Permission::Read,
        Some("customers" | "domains" | "notices") => Permission::Read,
        Some("add-customer" | "add-domain" | "add-notice") => Permission::Read,
        // A new page is closed to all other roles until it is listed here.
        _ => Permission::Admin,
    }
}

impl Session {
    async fn authorize_page(&self, path: &str) -> Answer<()> {
        self.admin.quotas.count_request(&(&self.operator).into())?;
        let allowed = self.admin.authorize(&self.credential, required_permission(path)).await;
        if let Err(ApiError { kind: ErrorKind::Forbidden, error, .. }) = &allowed {
            self.admin.record(
                &self.actor,
                Event::Denied { what: format!("page {path}"), why: error.clone() },
            );
        }
        allowed.map(drop)
    }

    /// Returns whether the operator's role allows `call`.
    pub(super) fn may_call(&self, call: &Call) -> bool {
        access::required_permission(call).is_granted_to(&self.operator.role)
    }

    /// Returns whether the operator's role allows the page at `path`, so that a link to the page is
    /// useful.
    pub(super) fn may_open(&self, path: &str) -> bool {
        required_permission(path).is_granted_to(&self.operator.role)
    }

    /// Returns whether the console can log the operator out. With single sign-on, only the proxy
    /// can.
    pub(super) fn can_log_out(&self) -> bool {
        matches!(self.credential, Credential::Session(_))
    }

    /// Makes an admin call on behalf of the operator, and turns an error into an error page.
    pub(super) async fn call<T: DeserializeOwned + 'static>(
        &self,
        call: Call,
    ) -> Result<T, ErrorPage> {
        self.try_call(call).await.map_err(|error| ErrorPage::new(self, &error))
    }

    /// Makes an admin call on behalf of the operator, and returns an error as it is, so that a form
    /// can show it.
    pub(super) async fn try_call<T: DeserializeOwned + 'static>(
        &self,
        call: Call,
    ) -> Result<T, ApiError> {
        self.try_call_with_version(call, None).await
    }

    /// Makes an admin call on behalf of the operator. With `expected_version`, the change is made
    /// only if its row still has that version.
    pub(super) async fn try_call_with_version<T: DeserializeOwned + 'static>(
        &self,
        call: Call,
        expected_version: Option<u64>,
    ) -> Result<T, ApiError> {
        check_answer_type::<T>(&call);
        let options =
            CallOptions { actor: self.actor.clone(), expected_version, ..CallOptions::default() };
        let answer = self.admin.answer_to(&self.credential, call, &options).await;
        answer.and_then(|answer| {
            serde_json::from_value(answer).map_err(|error| ApiError::unavailable(error.to_string()))
        })
    }

    /// Parses the form in the body of `request`, and turns an error into an error page.
    pub(super) async fn parse_form<T: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<T, ErrorPage> {
        let read = read_long_form(request).await;
        read.map_err(|(_, why)| ErrorPage::new(self, &ApiError::invalid(why)))
    }
}
