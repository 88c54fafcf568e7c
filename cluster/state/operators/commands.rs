//! Commands that manage operators, and their API tokens, login links and sessions.

use std::sync::Arc;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::logins::{Kind, Login};
use super::{Operator, OperatorRole};
use crate::settings::console;
use crate::table::TableCommand;
use crate::{CommandError, CommandResult, State};

/// A command that changes an operator, or its API token, login links or sessions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperatorCommand {
    /// Adds an operator with a role and an API token.
    Add {
        name: String,
        role: OperatorRole,
        /// The SHA-256 hash of the API token.
        token: [u8; 32],
        /// When the token expires.
        expires_at: Option<UnixTime>,
    },
    /// Removes an operator, with its token, its sessions and the login links that it created.
    Remove { name: String },
    /// Gives an operator a new API token. `token` is the token's SHA-256 hash.
    ReplaceToken { name: String, token: [u8; 32], expires_at: Option<UnixTime> },
    /// Records that the API token with this SHA-256 hash was used on some host.
    TokenUsed { token: [u8; 32] },
    /// Creates a login link to the console. `link` is the SHA-256 hash of its secret.
    IssueLink { name: String, link: [u8; 32] },
    /// Exchanges a login link for a session. Both fields are SHA-256 hashes of the secrets.
    LogIn { link: [u8; 32], session: [u8; 32] },
    /// Ends the console session whose secret has this SHA-256 hash.
    LogOut { session: [u8; 32] },
    /// Ends all sessions and login links of an operator.
    EndSessions { name: String },
}

impl TableCommand for OperatorCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        match self.clone() {
            Self::Add { name, role, token, expires_at } => {
                if let OperatorRole::Customer(customer) = &role {
                    state.customers.require(customer)?;
                }
                let added_at = state.clock;
                state.operators.add(Operator { name, role, token, added_at, expires_at })
            }
            Self::Remove { name } => {
                state.operators.require(&name)?;
                state.operators.remove(&name);
                state.links.forget_operator(&name);
                Ok(1)
            }
            Self::ReplaceToken { name, token, expires_at } => {
                // The operator's links to customer pages are revoked too: anyone with the old token
                // could have created them.
                state.links.forget_operator(&name);
                let operators = &mut state.operators;
                let operator = Operator { token, expires_at, ..operators.require(&name)?.clone() };
                Arc::make_mut(&mut operators.uses).remove(&name);
                Arc::make_mut(&mut operators.rows).insert(name, operator);
                Ok(1)
            }
            Self::TokenUsed { token } => {
                let (operators, at) = (&mut state.operators, state.request_time);
                let Some(operator) = operators.find_by_token(&token, at) else { return Ok(0) };
                let name = operator.name.clone();
                Arc::make_mut(&mut operators.uses).insert(name, at);
                Ok(1)
            }
            Self::IssueLink { name, link } => {
                if matches!(state.operators.require(&name)?.role, OperatorRole::Customer(_)) {
                    return Err(CommandError::conflict(format!(
                        "{name} has the role of a customer, which is only for the HTTP API"
                    )));
                }
                create_login(state, link, name, Kind::Link);
                Ok(1)
            }
            Self::LogIn { link, session } => {
                let operator = state.operators.of_link(&link, state.request_time);
                let gone = || CommandError::not_found("the link was used already, or has expired");
                let name = operator.ok_or_else(gone)?.name.clone();
                state.operators.logins.remove(&link);
                create_login(state, session, name, Kind::Session);
                Ok(1)
            }
            Self::LogOut { session } => {
                Ok(state.operators.logins.remove(&session).is_some().into())
            }
            Self::EndSessions { name } => {
                state.operators.require(&name)?;
                let links = state.links.forget_operator(&name);
                Ok(links + state.operators.logins.remove_matching(|login| login.operator == name))
            }
        }
    }

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Add { name, role, .. } => format!("operator add {name} --role {role}"),
            Self::Remove { name } => format!("operator remove {name}"),
            Self::ReplaceToken { name, .. } => format!("operator token {name}"),
            Self::IssueLink { name, .. } => format!("operator link {name}"),
            Self::EndSessions { name } => format!("operator logout {name}"),
            // The console writes logins to the audit log itself, because a login with single
            // sign-on has no command.
            Self::TokenUsed { .. } | Self::LogIn { .. } | Self::LogOut { .. } => return None,
        })
    }
}

/// Creates a login link or session. Its lifetime counts from the time of the request, because a
/// wrong clock may have left the state's time far ahead.
fn create_login(state: &mut State, hash: [u8; 32], operator: String, kind: Kind) {
    let lifetime = match kind {
        Kind::Link => state.settings.get(console::LINK_LIFETIME),
        Kind::Session => state.settings.get(console::SESSION_LIFETIME),
    };
    let ends_at = state.request_time + lifetime;
    state.operators.logins.insert(hash, Login { operator, kind, ends_at });
}
