//! The protocol of the admin API: its path and headers, the options of a call, and errors.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::net::IpAddr;
use std::time::Duration;

use axum::http::StatusCode;
use axum::http::header::RETRY_AFTER;
use axum::response::Response;
use mxfleet_cluster::{ManageError, ProposeError};
use mxfleet_service::probe::LimitExceeded;
use mxfleet_state::{CommandError, OwnerId, State};
use mxfleet_util::Since;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Path of the admin API on the admin socket.
pub(crate) const CALL_PATH: &str = "/api/v1/admin/call";
/// The maximum size of a request or response body. It is large enough for the longest recipient
/// list.
pub const BODY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The header that carries [`CallOptions::request_id`] on the admin socket, in hexadecimal.
pub(crate) const REQUEST_ID_HEADER: &str = "x-request-id";
/// The header with which a client of the HTTP API names a change, so that it can repeat it safely.
pub const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
/// The header that carries [`CallOptions::expected_version`].
pub const EXPECTED_VERSION_HEADER: &str = "x-expected-version";
/// The header that carries [`CallOptions::actor`].
pub(crate) const ACTOR_HEADER: &str = "x-actor";
/// The seconds after which a client should retry a call that found no leader. An election takes no
/// longer than this.
const ELECTION_SECONDS: u64 = 5;

/// The options of an admin call that changes state: who makes the change, and under which
/// conditions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CallOptions {
    /// The operator's name for the audit log, if it differs from the user that connects.
    pub actor: String,
    /// The ID that the client chose for the change. A change with the same ID is applied once,
    /// however often it is sent.
    pub request_id: Option<u128>,
    /// If set, the row is changed only if it was last changed at this version. 0 means that the row
    /// must not exist yet.
    pub expected_version: Option<u64>,
    /// Whether the caller's role is below admin. The node sets this field, not the client.
    pub is_restricted: bool,
    /// The customer whose token or link makes the call, which must get nothing of other customers
    /// or of the fleet's internals. The node sets this field, not the client.
    pub customer: Option<CallingCustomer>,
}

/// The customer on whose behalf a call is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallingCustomer {
    pub(super) id: String,
    pub(super) owner: OwnerId,
    /// The same owner, for the state machine to check each change, once the fleet can do that.
    pub(super) stamp: Option<Since<19, OwnerId>>,
    /// The address against which tests of servers are counted.
    pub(super) client: IpAddr,
}

impl CallingCustomer {
    pub(super) fn new(state: &State, id: String, client: IpAddr) -> Self {
        let owner = state.customers().owner(&id);
        let stamp = state.hosts().since(owner).ok();
        Self { id, owner, stamp, client }
    }
}

impl CallOptions {
    /// Returns the ID of the calling customer, or else the customer that the call has `named`.
    pub(super) fn customer_or(&self, named: Option<String>) -> Option<String> {
        self.customer.as_ref().map(|customer| customer.id.clone()).or(named)
    }

    /// Returns the options for the next change of a call that makes several changes. The new
    /// request ID is derived from this one, so that a retry of the call applies no change twice.
    pub(super) fn for_next_change(&self) -> Self {
        let request_id = self.request_id.map(|id| id.wrapping_add(1));
        Self { request_id, expected_version: None, ..self.clone() }
    }
}

/// A row of an answer, with the name of the host that the row comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}OnHost")]
pub struct OnHost<T> {
    /// The name of the host that the row comes from.
    pub host: String,
    /// The fields of the row.
    #[serde(flatten)]
    pub row: T,
}

/// Returns the name that an enum value has in JSON, so that tables and pages show the same name as
/// the API.
pub fn serialized_name(state: impl Serialize) -> String {
    // Serializing into a formatter fails only for a value that is neither a plain string nor a
    // number.
    let mut word = String::new();
    match write!(word, "{}", fmt::from_fn(|f| state.serialize(f))) {
        Ok(()) => word,
        Err(fmt::Error) => "?".to_owned(),
    }
}

/// The answer to an admin call that changes state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Changed {
    /// Number of rows that changed. For `notice/open`, it is the ID of the new notice.
    pub changed: u64,
    /// What the operator should know about the new state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl Changed {
    /// Appends `warnings` to the answer's warning. Only the first five are shown, and the rest are
    /// counted.
    #[must_use]
    pub fn warn(self, warnings: impl IntoIterator<Item = String>) -> Self {
        const SHOWN_MAX: usize = 5;
        let mut all = self.warning.into_iter().chain(warnings);
        let shown = all.by_ref().take(SHOWN_MAX).reduce(|all, next| format!("{all}. {next}"));
        let warning = match all.count() {
            0 => shown,
            more => shown.map(|shown| format!("{shown}. And {more} more")),
        };
        Self { warning, ..self }
    }
}

/// The error that a failed API call returns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[error("{error}")]
pub struct ApiError {
    /// A human-readable description of the error.
    pub error: String,
    /// The machine-readable category of the error.
    pub kind: ErrorKind,
    /// The request ID of a change whose outcome is unknown. Sending the same change with this ID is
    /// safe, and returns the outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// Seconds after which the call may succeed, for the header `Retry-After`.
    #[serde(skip)]
    pub retry_after: Option<u64>,
    /// The fields whose values were refused, each with its reason, as far as they are known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fields: BTreeMap<String, String>,
}

/// The machine-readable category of an API error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// The object that the call names does not exist.
    NotFound,
    /// The change contradicts the current state.
    Conflict,
    /// A value in the request is invalid.
    Invalid,
    /// The token of the HTTP API is not valid.
    Unauthorized,
    /// The operator's role does not allow the call.
    Forbidden,
    /// The node cannot serve the call now; a later attempt may succeed.
    Unavailable,
    /// The operator or customer has used up its quota. The `Retry-After` header gives the seconds
    /// to wait.
    TooManyRequests,
}

impl ErrorKind {
    /// Returns the HTTP status code for this kind of error.
    pub fn status(self) -> StatusCode {
        match self {
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::Conflict => StatusCode::CONFLICT,
            Self::Invalid => StatusCode::UNPROCESSABLE_ENTITY,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::TooManyRequests => StatusCode::TOO_MANY_REQUESTS,
        }
    }
}

impl ApiError {
    /// Creates an error with the message `error`. An `Unavailable` error asks the client to retry
    /// after `ELECTION_SECONDS`.
    pub fn new(error: impl Into<String>, kind: ErrorKind) -> Self {
        let retry_after = (kind == ErrorKind::Unavailable).then_some(ELECTION_SECONDS);
        Self { error: error.into(), kind, request_id: None, retry_after, fields: BTreeMap::new() }
    }

    /// Creates the error for a caller that has used up its quota of `what`, and may try again after
    /// `wait`.
    pub(super) fn quota_exceeded(what: &str, wait: Duration) -> Self {
        let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
        let error = format!("too many {what}; try again in {seconds}s");
        Self { retry_after: Some(seconds), ..Self::new(error, ErrorKind::TooManyRequests) }
    }

    /// Adds a `Retry-After` header to `response` if a later attempt may succeed (RFC 9110 section
    /// 10.2.3).
    pub fn with_retry_after(&self, mut response: Response) -> Response {
        if let Some(seconds) = self.retry_after {
            response.headers_mut().insert(RETRY_AFTER, seconds.into());
        }
        response
    }

    /// Attaches the rejected request fields that `find` returns. Does nothing if the error already
    /// names fields, or was not caused by the request's values.
    #[must_use]
    pub(crate) fn with_invalid_fields(
        self,
        find: impl FnOnce(&Self) -> BTreeMap<String, String>,
    ) -> Self {
        let is_refusal =
            matches!(self.kind, ErrorKind::NotFound | ErrorKind::Conflict | ErrorKind::Invalid);
        if is_refusal && self.fields.is_empty() {
            Self { fields: find(&self), ..self }
        } else {
            self
        }
    }

    /// Attributes the error to the request field `field`. Does nothing if `field` is empty, the
    /// error already names fields, or the request's values are not the cause.
    #[must_use]
    pub fn for_field(self, field: &str) -> Self {
        self.with_invalid_fields(|this| {
            let named = (!field.is_empty()).then(|| (field.to_owned(), this.error.clone()));
            named.into_iter().collect()
        })
    }

    /// Creates the error for an object that does not exist (HTTP 404).
    pub fn not_found(error: impl Into<String>) -> Self {
        Self::new(error, ErrorKind::NotFound)
    }

    /// Creates the error "there is no `kind` `name`". `list` is the command that lists the existing
    /// objects of that kind.
    pub(super) fn no_such(kind: &str, name: &str, list: &str) -> Self {
        let name = name.escape_debug();
        Self::not_found(format!("there is no {kind} {name}; `mxfleet {list}` shows all"))
    }

    /// Creates the error for a change that contradicts the current state (HTTP 409).
    pub(crate) fn conflict(error: impl Into<String>) -> Self {
        Self::new(error, ErrorKind::Conflict)
    }

    /// Creates the error for an invalid value in a request (HTTP 422).
    pub fn invalid(error: impl Into<String>) -> Self {
        Self::new(error, ErrorKind::Invalid)
    }

    /// Creates the error for a call that the operator's role does not allow (HTTP 403).
    pub fn forbidden(error: impl Into<String>) -> Self {
        Self::new(error, ErrorKind::Forbidden)
    }

    /// Creates the error for a call that the node cannot serve now, but may serve later (HTTP 503).
    pub fn unavailable(error: impl Into<String>) -> Self {
        Self::new(error, ErrorKind::Unavailable)
    }
}

impl From<CommandError> for ApiError {
    fn from(refusal: CommandError) -> Self {
        let kind = match refusal {
            CommandError::NotFound(_) => ErrorKind::NotFound,
            CommandError::Conflict(_) | CommandError::HostRemoved | CommandError::OverBudget(_) => {
                ErrorKind::Conflict
            }
            CommandError::Invalid(_) => ErrorKind::Invalid,
        };
        Self::new(refusal.to_string(), kind)
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        let request_id = match error {
            ProposeError::Unknown { id } => Some(format!("{id:032x}")),
            _ => None,
        };
        Self { request_id, ..Self::unavailable(error.to_string()) }
    }
}

impl From<LimitExceeded> for ApiError {
    fn from(limit: LimitExceeded) -> Self {
        Self::new(limit.to_string(), ErrorKind::TooManyRequests)
    }
}

impl From<ManageError> for ApiError {
    fn from(error: ManageError) -> Self {
        match error {
            ManageError::Refused(refusal) => refusal.into(),
            error => Self::unavailable(error.to_string()),
        }
    }
}
