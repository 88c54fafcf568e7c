//! Operators of the web console and programs that use the HTTP API, with their roles.
//!
//! The table stores SHA-256 of each token, login link and session, so that nobody who reads the
//! state can use one. They are kept apart, so that none works as another. To remove an operator
//! revokes them all.

mod commands;
mod logins;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use commands::OperatorCommand;

use self::logins::{Kind, Login, Logins};
use super::collections::in_pieces;
use super::hosts::Hash;
use super::{CommandError, Outcome, State};
use crate::clocks::UnixTime;

/// More are refused.
const OPERATORS_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 64;
/// Stands for the hash of a token that was revoked. It is never valid, whatever a clock shows.
const REVOKED: Hash = [0; 32];

/// What an operator may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperatorRole {
    /// Everything but the membership of the fleet, and other operators.
    Admin,
    /// Help customers: find mail, retry and release it, and unblock recipients.
    Support,
    /// See and change only what belongs to this customer, with the HTTP API.
    Customer(String),
    /// Add, change and remove customers and domains, without seeing mail or settings.
    Provisioning,
    /// See what support sees, and change nothing.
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

/// An operator, or a program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    /// Its name in the audit log.
    pub name: String,
    pub role: OperatorRole,
    /// SHA-256 of its token.
    pub(crate) token: Hash,
    /// When it was added.
    pub added_at: UnixTime,
    /// When its token expires.
    pub expires_at: Option<UnixTime>,
}

/// All operators, by name.
#[derive(Debug, Clone, Default)]
pub struct Operators {
    rows: Arc<BTreeMap<String, Operator>>,
    logins: Logins,
    /// When the token of an operator was last reported as used.
    uses: Arc<BTreeMap<String, UnixTime>>,
}

/// What a snapshot has about operators besides their rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AccessPart {
    Logins(Vec<(Hash, Login)>),
    Uses(Vec<(String, UnixTime)>),
}

impl State {
    /// The time of the last applied request. A fleet with a quorum applies one at least every
    /// minute.
    pub fn last_request_at(&self) -> UnixTime {
        self.clock
    }
}

/// How long before its end a token is reported, and for how long a use counts as recent.
const TOKEN_NOTICE: std::time::Duration = crate::duration::days(14);

/// An API token that needs to be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpiringToken<'a> {
    /// Its operator.
    pub name: &'a str,
    pub ends_at: UnixTime,
    /// Whether it was used recently.
    pub is_used: bool,
}

impl Operators {
    /// The operator with this token, unless it has expired. `hash` is SHA-256 of the token.
    pub fn find(&self, hash: &[u8; 32], now: UnixTime) -> Option<&Operator> {
        let found = self.rows.values().find(|operator| operator.token == *hash && *hash != REVOKED);
        found.filter(|operator| operator.expires_at.is_none_or(|expires_at| now < expires_at))
    }

    /// The operator with this name.
    pub fn get(&self, name: &str) -> Option<&Operator> {
        self.rows.get(name)
    }

    /// The operator of a login link that is neither used nor expired.
    pub fn of_link(&self, hash: &[u8; 32], now: UnixTime) -> Option<&Operator> {
        self.get(&self.logins.valid(hash, Kind::Link, now)?.operator)
    }

    /// The operator of a session that has not ended.
    pub fn of_session(&self, hash: &[u8; 32], now: UnixTime) -> Option<&Operator> {
        self.get(&self.logins.valid(hash, Kind::Session, now)?.operator)
    }

    /// The number of an operator's sessions that have not ended.
    pub fn sessions(&self, name: &str, now: UnixTime) -> usize {
        let open = self.logins.rows().map(|(_, login)| login).filter(|one| now < one.ends_at);
        open.filter(|login| login.kind == Kind::Session && login.operator == name).count()
    }

    /// The API tokens that expire within two weeks, and those that have expired but were in use.
    pub fn expiring_tokens(&self, now: UnixTime) -> impl Iterator<Item = ExpiringToken<'_>> {
        self.iter().filter_map(move |operator| {
            let (name, ends_at) = (operator.name.as_str(), operator.expires_at?);
            let is_used = self.token_used_at(name).is_some_and(|at| now - at < TOKEN_NOTICE);
            let is_due = ends_at - now < TOKEN_NOTICE && (is_used || ends_at > now);
            is_due.then_some(ExpiringToken { name, ends_at, is_used })
        })
    }

    /// When the present token of an operator was last reported as used.
    pub fn token_used_at(&self, name: &str) -> Option<UnixTime> {
        self.uses.get(name).copied()
    }

    /// All operators, in order of name.
    pub fn iter(&self) -> impl Iterator<Item = &Operator> {
        self.rows.values()
    }

    fn add(&mut self, operator: Operator) -> Outcome {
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
        self.logins.remove_all(|login| login.operator == name);
    }

    /// End all tokens, login links and sessions. The operators remain.
    pub(super) fn revoke_all(&mut self, now: UnixTime) {
        (self.logins, self.uses) = Default::default();
        for operator in Arc::make_mut(&mut self.rows).values_mut() {
            (operator.token, operator.expires_at) = (REVOKED, Some(now));
        }
    }

    /// A customer was removed. Another one may get its ID later.
    pub(super) fn forget_customer(&mut self, customer: &str) {
        let role = OperatorRole::Customer(customer.to_owned());
        let theirs = self.iter().filter(|operator| operator.role == role);
        for name in theirs.map(|operator| operator.name.clone()).collect::<Vec<_>>() {
            self.remove(&name);
        }
    }

    /// Delete the links and sessions that have expired.
    pub(super) fn sweep(&mut self, now: UnixTime) {
        self.logins.remove_all(|login| login.ends_at <= now);
    }

    pub(super) fn access_parts(&self) -> impl Iterator<Item = AccessPart> {
        let logins = self.logins.rows().map(|(hash, login)| (*hash, login.clone()));
        let uses = self.uses.iter().map(|(name, at)| (name.clone(), *at));
        let logins = in_pieces(logins).map(AccessPart::Logins);
        logins.chain(in_pieces(uses).map(AccessPart::Uses))
    }

    pub(super) fn restore_access(&mut self, part: AccessPart) {
        match part {
            AccessPart::Logins(rows) => self.logins.restore(rows),
            AccessPart::Uses(rows) => Arc::make_mut(&mut self.uses).extend(rows),
        }
    }

    pub(super) fn restore(&mut self, rows: Vec<Operator>) {
        let rows = rows.into_iter().map(|operator| (operator.name.clone(), operator));
        Arc::make_mut(&mut self.rows).extend(rows);
    }
}
