//! Changes of operators.

use serde::{Deserialize, Serialize};

use super::{Operator, OperatorRole};
use crate::state::{Outcome, State};

/// A change of operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperatorCommand {
    /// Add an operator.
    Add {
        name: String,
        role: OperatorRole,
        /// SHA-256 of the token.
        token: [u8; 32],
        /// When the token expires: milliseconds since 1970, UTC.
        expires_ms: Option<u64>,
    },
    /// Remove an operator, and revoke its token.
    Remove { name: String },
    /// Add a change that is not replicated, such as one of queued mail, to the audit log.
    Record {
        /// The change, as a command line.
        what: String,
    },
}

impl OperatorCommand {
    pub(in crate::state) fn summary(&self) -> String {
        match self {
            Self::Add { name, role, .. } => {
                let role = match role {
                    OperatorRole::Admin => "admin".to_owned(),
                    OperatorRole::Support => "support".to_owned(),
                    OperatorRole::Customer(id) => format!("customer:{id}"),
                };
                format!("operator add {name} --role {role}")
            }
            Self::Remove { name } => format!("operator remove {name}"),
            Self::Record { what } => what.clone(),
        }
    }

    pub(in crate::state) fn apply(&self, state: &mut State) -> Outcome {
        match self.clone() {
            Self::Add { name, role, token, expires_ms } => {
                if let OperatorRole::Customer(customer) = &role {
                    state.customers.require(customer)?;
                }
                let added_ms = state.clock_ms;
                state.operators.add(Operator { name, role, token, added_ms, expires_ms })
            }
            Self::Remove { name } => state.operators.remove(&name),
            Self::Record { .. } => Ok(0),
        }
    }
}
