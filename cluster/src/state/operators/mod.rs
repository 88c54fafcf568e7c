//! Operators of the web console and programs that use the HTTP API, with their roles.
//!
//! The table stores SHA-256 of each token, so that nobody who reads the state can use one. To
//! remove an operator revokes the token on all hosts at once.

mod commands;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use commands::OperatorCommand;

use super::hosts::Hash;
use super::{CommandError, Outcome};

/// More are refused.
const OPERATORS_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 64;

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
}

/// An operator, or a program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    /// Its name in the audit log.
    pub name: String,
    pub role: OperatorRole,
    /// SHA-256 of its token.
    pub(crate) token: Hash,
    /// When it was added: milliseconds since 1970, UTC.
    pub added_ms: u64,
    /// When its token expires.
    pub expires_ms: Option<u64>,
}

/// All operators, by name.
#[derive(Debug, Clone, Default)]
pub struct Operators {
    rows: Arc<BTreeMap<String, Operator>>,
}

impl Operators {
    /// The operator with this token, unless it has expired. `hash` is SHA-256 of the token.
    pub fn find(&self, hash: &[u8; 32], now_ms: u64) -> Option<&Operator> {
        let found = self.rows.values().find(|operator| operator.token == *hash);
        found.filter(|operator| operator.expires_ms.is_none_or(|expires_ms| now_ms < expires_ms))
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

    fn remove(&mut self, name: &str) -> Outcome {
        if !self.rows.contains_key(name) {
            return Err(CommandError::not_found(format!("there is no operator {name}")));
        }
        Arc::make_mut(&mut self.rows).remove(name);
        Ok(1)
    }

    /// A customer was removed. Another one may get its ID later.
    pub(super) fn forget_customer(&mut self, customer: &str) {
        let role = OperatorRole::Customer(customer.to_owned());
        let is_theirs = |operator: &Operator| operator.role == role;
        if self.rows.values().any(is_theirs) {
            Arc::make_mut(&mut self.rows).retain(|_, operator| !is_theirs(operator));
        }
    }

    pub(super) fn absorb(&mut self, rows: Vec<Operator>) {
        let rows = rows.into_iter().map(|operator| (operator.name.clone(), operator));
        Arc::make_mut(&mut self.rows).extend(rows);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Command, Customer, CustomerCommand, CustomerStatus, Request, State};

    fn apply(state: &mut State, command: impl Into<Command>) -> Outcome {
        let index = state.applied_index() + 1;
        state.apply(index, &Request::new(u128::from(index), "test", 100, command))
    }

    fn add(name: &str, role: OperatorRole, token: u8, expires_ms: Option<u64>) -> OperatorCommand {
        OperatorCommand::Add { name: name.to_owned(), role, token: [token; 32], expires_ms }
    }

    #[test]
    fn a_token_is_valid_until_it_expires_or_its_operator_is_removed() {
        let mut state = State::default();
        apply(&mut state, add("jane", OperatorRole::Support, 1, Some(200))).unwrap();
        assert!(apply(&mut state, add("jane", OperatorRole::Admin, 2, None)).is_err());
        assert!(apply(&mut state, add("a b", OperatorRole::Admin, 2, None)).is_err());
        let role = |state: &State, token, now_ms| {
            state.operators().find(&[token; 32], now_ms).map(|operator| operator.role.clone())
        };
        assert_eq!(role(&state, 1, 199), Some(OperatorRole::Support));
        assert_eq!((role(&state, 1, 200), role(&state, 2, 0)), (None, None));
        let remove = || OperatorCommand::Remove { name: "jane".to_owned() };
        apply(&mut state, remove()).unwrap();
        assert_eq!(role(&state, 1, 199), None);
        assert!(apply(&mut state, remove()).is_err());
    }

    #[test]
    fn the_tokens_of_a_customer_end_with_it() {
        let mut state = State::default();
        let role = || OperatorRole::Customer("acme".to_owned());
        assert!(apply(&mut state, add("billing", role(), 1, None)).is_err(), "no such customer");
        let customer = Customer {
            id: "acme".to_owned(),
            name: "Acme".to_owned(),
            contacts: Vec::new(),
            status: CustomerStatus::Active,
        };
        apply(&mut state, CustomerCommand::Add(customer)).unwrap();
        apply(&mut state, add("billing", role(), 1, None)).unwrap();
        apply(&mut state, CustomerCommand::Remove { id: "acme".to_owned() }).unwrap();
        assert_eq!(state.operators().find(&[1; 32], 0), None);
    }
}
