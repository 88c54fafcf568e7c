//! Operators of the web console and programs that use the HTTP API, with their roles.
//!
//! The table stores only the SHA-256 hash of each token, login link and session, so that reading
//! the state yields no usable secret. The three kinds are kept apart, so that none works as
//! another. Removing an operator revokes all three.

mod commands;
mod logins;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

pub use commands::OperatorCommand;
pub(super) use logins::Login;
use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use self::logins::{Kind, Logins};
use crate::hosts::Hash;
use crate::table::{Table, save_fields};
use crate::{CommandError, CommandResult, State};

/// The most operators that a fleet may have.
const OPERATORS_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 64;
/// The placeholder for the hash of a revoked token. It is never valid, whatever a clock shows.
const REVOKED_TOKEN_HASH: Hash = [0; 32];

/// What an operator may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperatorRole {
    /// The operator may do everything except manage the fleet's membership and other operators.
    Admin,
    /// The operator may find mail, retry and release it, and unblock recipients.
    Support,
    /// The operator may see and change only what belongs to this customer, and only through the
    /// HTTP API.
    Customer(String),
    /// The operator may add, change and remove customers and domains, but sees neither mail nor
    /// settings.
    Provisioning,
    /// The operator may see what the support role sees, but change nothing.
    ReadOnly,
}

impl fmt::Display for OperatorRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Admin => f.write_str("admin"),
            Self::Support => f.write_str("support"),
            Self::Customer(id) => write!(f, "customer:{id}"),
            Self::Provisioning => f.write_str("provisioning"),
            Self::ReadOnly => f.write_str("read-only"),
        }
    }
}

/// The account of a person or program that uses the web console or the HTTP API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    /// The operator's name, as the audit log shows it.
    pub name: String,
    pub role: OperatorRole,
    /// The SHA-256 hash of the operator's API token.
    pub(crate) token: Hash,
    /// When the operator was added.
    pub added_at: UnixTime,
    /// When the operator's API token expires; `None` if it never does.
    pub expires_at: Option<UnixTime>,
}

/// The table of operators, with their login links and sessions.
#[derive(Debug, Clone, Default)]
pub struct Operators {
    rows: Arc<BTreeMap<String, Operator>>,
    logins: Logins,
    /// When the token of an operator was last reported as used.
    uses: Arc<BTreeMap<String, UnixTime>>,
}

impl Table for Operators {
    save_fields!(rows, logins, uses);

    fn expire(state: &mut State) {
        state.operators.sweep(state.request_time);
    }

    fn forget_customer(&mut self, customer: &str) {
        let role = OperatorRole::Customer(customer.to_owned());
        let theirs = self.iter().filter(|operator| operator.role == role);
        for name in theirs.map(|operator| operator.name.clone()).collect::<Vec<_>>() {
            self.remove(&name);
        }
    }
}

impl State {
    /// Returns the operators of the web console and the HTTP API.
    pub fn operators(&self) -> &Operators {
        &self.operators
    }

    /// Returns the time of the last applied request. A fleet with a quorum applies a request at
    /// least every minute.
    pub fn last_request_at(&self) -> UnixTime {
        self.clock
    }
}

/// How long before its expiry an API token is reported as expiring, and how long a use of it counts
/// as recent.
const TOKEN_EXPIRY_WARNING: std::time::Duration = mxfleet_util::duration::days(14);

/// An API token that needs to be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpiringToken<'a> {
    /// The name of the operator that owns the token.
    pub name: &'a str,
    pub ends_at: UnixTime,
    /// Whether the token was used recently.
    pub is_used: bool,
}

impl Operators {
    /// Returns the operator whose API token has the SHA-256 hash `hash`, unless the token has
    /// expired or was revoked.
    pub fn find_by_token(&self, hash: &[u8; 32], now: UnixTime) -> Option<&Operator> {
        let found = self
            .rows
            .values()
            .find(|operator| operator.token == *hash && *hash != REVOKED_TOKEN_HASH);
        found.filter(|operator| operator.expires_at.is_none_or(|expires_at| now < expires_at))
    }

    /// Returns the operator with this name, even if its token has expired.
    pub fn get(&self, name: &str) -> Option<&Operator> {
        self.rows.get(name)
    }

    /// Returns the operator of a login link that is neither used nor expired.
    pub fn of_link(&self, hash: &[u8; 32], now: UnixTime) -> Option<&Operator> {
        self.get(&self.logins.get_valid(hash, Kind::Link, now)?.operator)
    }

    /// Returns the operator of a console session that has not ended.
    pub fn of_session(&self, hash: &[u8; 32], now: UnixTime) -> Option<&Operator> {
        self.get(&self.logins.get_valid(hash, Kind::Session, now)?.operator)
    }

    /// Returns when a console session ends, or `None` if it has ended.
    pub(crate) fn session_ends_at(&self, hash: &[u8; 32], now: UnixTime) -> Option<UnixTime> {
        Some(self.logins.get_valid(hash, Kind::Session, now)?.ends_at)
    }

    /// Returns the number of an operator's sessions that have not ended.
    pub fn session_count(&self, name: &str, now: UnixTime) -> usize {
        let open = self.logins.rows().map(|(_, login)| login).filter(|one| now < one.ends_at);
        open.filter(|login| login.kind == Kind::Session && login.operator == name).count()
    }

    /// Returns the API tokens that expire within two weeks, and expired tokens that were recently
    /// in use.
    pub fn expiring_tokens(&self, now: UnixTime) -> impl Iterator<Item = ExpiringToken<'_>> {
        self.iter().filter_map(move |operator| {
            let (name, ends_at) = (operator.name.as_str(), operator.expires_at?);
            let is_used =
                self.token_used_at(name).is_some_and(|at| now - at < TOKEN_EXPIRY_WARNING);
            let is_due = ends_at - now < TOKEN_EXPIRY_WARNING && (is_used || ends_at > now);
            is_due.then_some(ExpiringToken { name, ends_at, is_used })
        })
    }

    /// Returns when the current API token of an operator was last reported as used.
    pub fn token_used_at(&self, name: &str) -> Option<UnixTime> {
        self.uses.get(name).copied()
    }

    /// Returns all operators, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Operator> {
        self.rows.values()
    }

    fn add(&mut self, operator: Operator) -> CommandResult {
        let name = &operator.name;
        let is_valid = |c: u8| c.is_ascii_alphanumeric() || b"-_.@".contains(&c);
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_valid) {
            return Err(CommandError::invalid(
                "the name of an operator has 1 to 64 letters, digits, or characters of -_.@",
            ));
        }
        if self.rows.contains_key(name) {
            return Err(CommandError::conflict(format!(
                "there is an operator {name} already; remove it first to revoke its token"
            )));
        }
        if self.rows.len() >= OPERATORS_MAX {
            return Err(CommandError::conflict(format!(
                "there are {OPERATORS_MAX} operators; remove some first"
            )));
        }
        Arc::make_mut(&mut self.rows).insert(name.clone(), operator);
        Ok(1)
    }

    pub(super) fn require(&self, name: &str) -> Result<&Operator, CommandError> {
        let missing = || CommandError::not_found(format!("there is no operator {name}"));
        self.get(name).ok_or_else(missing)
    }

    fn remove(&mut self, name: &str) {
        Arc::make_mut(&mut self.rows).remove(name);
        Arc::make_mut(&mut self.uses).remove(name);
        self.logins.remove_matching(|login| login.operator == name);
    }

    /// Revokes all API tokens, login links and sessions. The operators remain.
    pub(super) fn revoke_all(&mut self, now: UnixTime) {
        (self.logins, self.uses) = Default::default();
        for operator in Arc::make_mut(&mut self.rows).values_mut() {
            (operator.token, operator.expires_at) = (REVOKED_TOKEN_HASH, Some(now));
        }
    }

    /// Deletes the login links and sessions that have expired.
    pub(super) fn sweep(&mut self, now: UnixTime) {
        self.logins.remove_matching(|login| login.ends_at <= now);
    }
}
