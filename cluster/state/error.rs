//! The outcome of a command.

use serde::{Deserialize, Serialize};

use crate::text::clip;

pub(super) const TEXT_BYTES_MAX: usize = 1024;

/// The number of rows that a command changed or the ID that it created, or why it was refused.
pub type CommandResult = Result<u64, CommandError>;

/// Why a command was refused. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CommandError {
    /// A row that the command refers to does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The command conflicts with the current state.
    #[error("{0}")]
    Conflict(String),
    /// A value in the command is not valid.
    #[error("{0}")]
    Invalid(String),
    /// The host that sent the command was removed from the fleet, possibly after it proposed the
    /// command.
    #[error("this host was removed from the fleet")]
    HostRemoved,
    /// The state would grow beyond a limit, which the text names.
    #[error("{0}")]
    OverBudget(String),
}

impl CommandError {
    /// Truncates the error's text to `TEXT_BYTES_MAX`, because it may quote the request and is
    /// stored in the state.
    pub(super) fn clipped(self) -> Self {
        let clipped = |text: String| clip(&text, TEXT_BYTES_MAX).to_owned();
        match self {
            Self::NotFound(text) => Self::NotFound(clipped(text)),
            Self::Conflict(text) => Self::Conflict(clipped(text)),
            Self::Invalid(text) => Self::Invalid(clipped(text)),
            Self::HostRemoved | Self::OverBudget(_) => self,
        }
    }

    pub(super) fn not_found(text: impl Into<String>) -> Self {
        Self::NotFound(text.into())
    }

    pub fn conflict(text: impl Into<String>) -> Self {
        Self::Conflict(text.into())
    }

    pub(super) fn invalid(text: impl Into<String>) -> Self {
        Self::Invalid(text.into())
    }
}
