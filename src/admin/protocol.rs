//! The protocol of the admin API: its path and headers, the options of a call, and errors.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::time::Duration;

use axum::http::StatusCode;
use axum::http::header::RETRY_AFTER;
use axum::response::Response;
use mxfleet_cluster::{CommandError, ManageError, ProposeError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Path of the admin API on the admin socket.
pub(crate) const CALL_PATH: &str = "/api/v1/admin/call";
/// Largest request and response: the longest recipient list fits.
pub const BODY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The header that carries [`CallOptions::request_id`] on the admin socket, in hexadecimal.
pub(crate) const REQUEST_ID_HEADER: &str = "x-request-id";
/// The header with which a client of the HTTP API names a change, so that it can repeat it safely.
pub const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
/// The header that carries [`CallOptions::expected_version`].
pub const EXPECTED_VERSION_HEADER: &str = "x-expected-version";
/// The header that carries [`CallOptions::actor`].
pub(crate) const ACTOR_HEADER: &str = "x-actor";
/// When to retry a call that found no leader: an election takes no longer.
const ELECTION_SECONDS: u64 = 5;

/// How a change is made.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CallOptions {
    /// The operator's name for the audit log, if it differs from the user that connects.
    pub actor: String,
    /// Chosen by the client. A change with the same ID is applied once, however often it is sent.
    pub request_id: Option<u128>,
    /// Change only a row that was last changed at this version (0: it must not exist yet).
    pub expected_version: Option<u64>,
    /// Whether the caller's role is below admin. The node sets it.
    pub is_restricted: bool,
}

impl CallOptions {
    /// The options for the next change of a call that makes several. Its request ID is derived, so
    /// that a retry of the call applies none of them twice.
    pub(super) fn next(&self) -> Self {
        let request_id = self.request_id.map(|id| id.wrapping_add(1));
        Self { request_id, expected_version: None, ..self.clone() }
    }
}

/// A row with the host that has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}OnHost")]
pub struct OnHost<T> {
    /// The host's name.
    pub host: String,
    /// The row.
    #[serde(flatten)]
    pub row: T,
}

/// The word that stands for a state in JSON, so that tables and pages show the same one.
pub fn word(state: impl Serialize) -> String {
    // Writing fails only for a value that is neither a word nor a number.
    let mut word = String::new();
    match write!(word, "{}", fmt::from_fn(|f| state.serialize(f))) {
        Ok(()) => word,
        Err(fmt::Error) => "?".to_owned(),
    }
}

/// The answer to a change.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Changed {
    /// Number of rows that changed.
    pub changed: u64,
    /// What the operator should know about the new state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl Changed {
    /// Add warnings. Only the first ones are shown.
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

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[error("{error}")]
pub struct ApiError {
    /// The reason, for people.
    pub error: String,
    /// The reason, for programs.
    pub kind: ErrorKind,
    /// Set if the outcome is unknown: sending the same change with this ID is safe and returns it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// Seconds after which the call may succeed, for the header `Retry-After`.
    #[serde(skip)]
    pub retry_after: Option<u64>,
    /// The fields whose values were refused, each with its reason, as far as they are known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fields: BTreeMap<String, String>,
}

/// Why a call failed, for programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// The object does not exist.
    NotFound,
    /// The change contradicts the current state.
    Conflict,
    /// A value is invalid.
    Invalid,
    /// The token of the HTTP API is not valid.
    Unauthorized,
    /// The role of the operator does not allow it.
    Forbidden,
    /// The node cannot do it now; a later attempt may succeed.
    Unavailable,
    /// The operator or customer has used up its quota. The header `Retry-After` has the seconds.
    TooManyRequests,
}

impl ErrorKind {
    /// The status of an HTTP response.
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
    /// An error of this kind.
    pub fn new(error: impl Into<String>, kind: ErrorKind) -> Self {
        let retry_after = (kind == ErrorKind::Unavailable).then_some(ELECTION_SECONDS);
        Self { error: error.into(), kind, request_id: None, retry_after, fields: BTreeMap::new() }
    }

    /// The quota of `what` is used up for this time.
    pub(super) fn too_many(what: &str, wait: Duration) -> Self {
        let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
        let error = format!("too many {what}; try again in {seconds}s");
        Self { retry_after: Some(seconds), ..Self::new(error, ErrorKind::TooManyRequests) }
    }

    /// Add the time for the next attempt, if that can help (RFC 9110 section 10.2.3).
    pub fn with_retry_after(&self, mut response: Response) -> Response {
        if let Some(seconds) = self.retry_after {
            response.headers_mut().insert(RETRY_AFTER, seconds.into());
        }
        response
    }

    /// Name the fields that are at fault, unless they are known or the values are not the cause.
    #[must_use]
    pub(crate) fn blaming(self, find: impl FnOnce(&Self) -> BTreeMap<String, String>) -> Self {
        let is_refusal =
            matches!(self.kind, ErrorKind::NotFound | ErrorKind::Conflict | ErrorKind::Invalid);
        if is_refusal && self.fields.is_empty() {
            Self { fields: find(&self), ..self }
        } else {
            self
        }
    }

    /// The same for one field. An empty name stands for none.
    #[must_use]
    pub fn about(self, field: &str) -> Self {
        self.blaming(|this| {
            let named = (!field.is_empty()).then(|| (field.to_owned(), this.error.clone()));
            named.into_iter().collect()
        })
    }

    /// The object does not exist.
    pub fn not_found(error: impl Into<String>) -> Self {
        Self::new(error, ErrorKind::NotFound)
    }

    /// There is no `kind` of this name; `list` is the command that shows those that exist.
    pub(super) fn no_such(kind: &str, name: &str, list: &str) -> Self {
        let name = name.escape_debug();
        Self::not_found(format!("there is no {kind} {name}; `mxfleet {list}` shows all"))
    }

    /// The change contradicts the current state.
    pub fn conflict(error: impl Into<String>) -> Self {
        Self::new(error, ErrorKind::Conflict)
    }

    /// A value is invalid.
    pub fn invalid(error: impl Into<String>) -> Self {
        Self::new(error, ErrorKind::Invalid)
    }

    /// The role of the operator does not allow it.
    pub fn forbidden(error: impl Into<String>) -> Self {
        Self::new(error, ErrorKind::Forbidden)
    }

    /// The node cannot do it now.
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

impl From<ManageError> for ApiError {
    fn from(error: ManageError) -> Self {
        match error {
            ManageError::Refused(refusal) => refusal.into(),
            error => Self::unavailable(error.to_string()),
        }
    }
}
