//! The errors of requests to milters and Rspamd.

use std::io;
use std::time::Duration;

use hyper::StatusCode;

/// Why a request to a filter failed. The `Display` text is for operators, not for SMTP clients.
#[derive(Debug, thiserror::Error)]
pub(super) enum FilterError {
    #[error("{0}")]
    Connection(String),
    #[error("no answer within {} s", .0.as_secs())]
    Late(Duration),
    #[error("it replied {0}")]
    Status(StatusCode),
    #[error("its answer is invalid: {0}")]
    Invalid(String),
    #[error("the new bodies of other messages fill filter_body_bytes_max")]
    Busy,
    #[error("cannot read the message: {0}")]
    Text(io::Error),
}

impl From<io::Error> for FilterError {
    fn from(error: io::Error) -> Self {
        Self::Connection(error.to_string())
    }
}

impl FilterError {
    pub(super) fn invalid(why: impl Into<String>) -> Self {
        Self::Invalid(why.into())
    }

    /// Returns a reason that is safe to show the SMTP client: it has no addresses and no text from
    /// the filter.
    pub(super) fn public_reason(&self) -> &'static str {
        match self {
            Self::Connection(_) => "it closed the connection; the message may be too large for it",
            Self::Late(_) => "it did not finish in time",
            Self::Status(StatusCode::PAYLOAD_TOO_LARGE) => "the message is too large for it",
            Self::Status(_) => "it reported an error",
            Self::Invalid(_) => "its answer is invalid",
            Self::Busy => "it is busy",
            Self::Text(_) => "the message could not be read",
        }
    }
}
