//! Changes of return paths.

use serde::{Deserialize, Serialize};

use crate::state::{Outcome, State};

/// A change of return paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReturnPathCommand {
    /// Add the key that signs return paths from now on.
    AddKey {
        /// One more than the newest.
        number: u32,
        /// The key, sealed for [`super::ReturnKey::about`] this number.
        sealed: Vec<u8>,
    },
}

impl ReturnPathCommand {
    pub(in crate::state) fn apply(&self, state: &mut State) -> Outcome {
        match self {
            Self::AddKey { number, sealed } => {
                state.return_paths.add_key(*number, sealed, state.clock)
            }
        }
    }
}
