//! The command that rotates the key for signing VERP return paths.

use serde::{Deserialize, Serialize};

use crate::table::TableCommand;
use crate::{CommandResult, State};

/// A command that changes the keys for signing VERP return paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReturnPathCommand {
    /// Adds the key that signs return paths from now on.
    AddKey {
        /// The number of the new key, which must be one more than that of the newest key.
        number: u32,
        /// The key, encrypted with the context that [`super::ReturnKey::seal_context`] returns for
        /// `number`.
        sealed: Vec<u8>,
    },
}

impl TableCommand for ReturnPathCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        match self {
            Self::AddKey { number, sealed } => {
                state.return_paths.add_key(*number, sealed, state.clock)
            }
        }
    }
}
