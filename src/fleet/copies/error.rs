//! Why a call between two hosts has failed.

use mxfleet_cluster::PeerError;
use mxfleet_spool::{Full, ReadError, SpoolError};
use serde::{Deserialize, Serialize};

/// Why a call to another host about copies has no valid answer.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The call has failed in the network. The other host may or may not have carried it out.
    #[error(transparent)]
    Network(#[from] PeerError),
    /// The other host has refused the call.
    #[error(transparent)]
    Refused(#[from] CopyRefusal),
    /// The answer has the wrong format.
    #[error("the answer is invalid: {0}")]
    Invalid(#[from] serde_json::Error),
    /// This host cannot read the message that it sends.
    #[error(transparent)]
    Unreadable(#[from] ReadError),
    /// The call that carries a large text has failed.
    #[error(transparent)]
    Stream(#[from] std::io::Error),
}

/// Why a host refuses a call, or one message of it. The strings are details for the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyRefusal {
    #[error("the call is invalid: {0}")]
    Invalid(String),
    #[error("the caller is not in the fleet")]
    Stranger,
    #[error("the fleet has declared the caller lost")]
    Lost,
    #[error("the host is not in service")]
    OutOfService,
    #[error("its spool fails: {0}")]
    Spool(String),
    #[error("the text did not arrive as announced")]
    Text,
    #[error("the message has ended, has another owner, or is being stored already")]
    Conflict,
    #[error("the node stops")]
    Stopping,
}

impl From<SpoolError> for CopyRefusal {
    fn from(error: SpoolError) -> Self {
        Self::Spool(error.to_string())
    }
}

impl From<Full> for CopyRefusal {
    fn from(full: Full) -> Self {
        SpoolError::from(full).into()
    }
}
