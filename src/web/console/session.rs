//! An operator who is logged in. Each page takes a [`Session`], and so is closed to everybody else.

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
use mxfleet_cluster::Operator;
use serde::de::DeserializeOwned;

use super::{Console, Failure};
use crate::components::long_fields;

/// An operator who is logged in.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) admin: Arc<Admin>,
    pub(super) operator: Operator,
    credential: Credential,
    /// Its name in the audit log.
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
        match session.enter(parts.uri.path()).await {
            Ok(()) => Ok(session),
            Err(error) => Err(Failure::new(&session, &error).into_response()),
        }
    }
}

/// What the pages at a path need. Their calls are checked anyway, but pages also read the
/// replicated state directly.
fn needed_at(path: &str) -> Permission {
    match path.split('/').nth(1) {
        Some("mail" | "blacklist" | "recipients") => Permission::Inspect,
        Some("audit" | "audit.csv") => Permission::Audit,
        _ => Permission::Read,
    }
}

impl Session {
    async fn enter(&self, path: &str) -> Answer<()> {
        self.admin.quotas.request(&(&self.operator).into())?;
        let allowed = self.admin.authorize(&self.credential, needed_at(path)).await;
        if let Err(ApiError { kind: ErrorKind::Forbidden, error, .. }) = &allowed {
            self.admin.record(
                &self.actor,
                Event::Denied { what: format!("page {path}"), why: error.clone() },
            );
        }
        allowed.map(drop)
    }

    /// Whether the operator's role allows a call.
    pub(super) fn may(&self, call: &Call) -> bool {
        access::needed(call).is_granted_to(&self.operator.role)
    }

    /// Whether it allows the page at this path, so that a link to it is useful.
    pub(super) fn may_open(&self, path: &str) -> bool {
        needed_at(path).is_granted_to(&self.operator.role)
    }

    /// With single sign-on, that is up to the proxy.
    pub(super) fn can_log_out(&self) -> bool {
        matches!(self.credential, Credential::Session(_))
    }

    /// Make a call in the name of the operator. An error becomes a page.
    pub(super) async fn call<T: DeserializeOwned + 'static>(
        &self,
        call: Call,
    ) -> Result<T, Failure> {
        self.try_call(call).await.map_err(|error| Failure::new(self, &error))
    }

    /// The same for a form, which shows the error itself.
    pub(super) async fn try_call<T: DeserializeOwned + 'static>(
        &self,
        call: Call,
    ) -> Result<T, ApiError> {
        self.try_call_at(call, None).await
    }

    /// The same for a change that is made only if its row has this version.
    pub(super) async fn try_call_at<T: DeserializeOwned + 'static>(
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

    /// Read the fields of a form.
    pub(super) async fn fields<T: DeserializeOwned>(&self, request: Request) -> Result<T, Failure> {
        let read = long_fields(request).await;
        read.map_err(|(_, why)| Failure::new(self, &ApiError::invalid(why)))
    }
}
