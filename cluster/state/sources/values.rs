//! The rows that can have a source, their values, and the bytes that they count in its budget.

use std::sync::Arc;

use compact_str::format_compact;
use serde::{Deserialize, Serialize};

use super::Key;
use crate::customers::Customer;
use crate::domains::Domain;
use crate::text::TEXT_OVERHEAD_BYTES;
use crate::{OwnerId, State};

/// The memory that a row or its tombstone takes in the tables and indexes that name it.
const ROW_OVERHEAD_BYTES: usize = 512;
/// The number of copies of a row's key in those tables.
const KEY_COPIES: usize = 4;

/// Identifies a customer or domain that a source of `mxfleet apply` can manage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceRow {
    /// The row is the customer with this ID.
    Customer(String),
    /// The row is the domain with this name.
    Domain(String),
}

impl SourceRow {
    /// Returns the row's key in the table. Customer IDs get the prefix `@`, with which no domain
    /// begins.
    pub(super) fn key(&self) -> Key {
        match self {
            Self::Customer(id) => format_compact!("@{id}"),
            Self::Domain(name) => name.into(),
        }
    }

    /// Returns the owner of the row, or `None` if it does not exist.
    pub(super) fn owner(&self, state: &State) -> Option<OwnerId> {
        match self {
            Self::Customer(id) => state.customers.get(id).map(|_| state.customers.owner(id)),
            Self::Domain(name) => state.domains.get(name).map(|row| row.owner),
        }
    }

    /// Returns the values of the row, or `None` if it does not exist.
    pub(super) fn values(&self, state: &State) -> Option<Values> {
        Some(match self {
            Self::Customer(id) => Values::Customer {
                row: state.customers.get(id)?.clone(),
                owner: state.customers.owner(id),
                names: state.assignments.of(id).to_vec(),
            },
            Self::Domain(name) => Values::Domain(state.domains.shared(state.domains.get(name)?)?),
        })
    }

    /// Returns the bytes that the row counts in the budget of its source, or 0 if it does not
    /// exist.
    pub(crate) fn bytes(&self, state: &State) -> u64 {
        let bytes = match self {
            Self::Customer(id) => state.customers.get(id).map(customer_bytes),
            Self::Domain(name) => state.domains.get(name).map(|it| state.domains.budgets.size(it)),
        };
        bytes.map_or(0, |bytes| bytes + overhead_bytes(&self.key()))
    }
}

/// The values of a customer or domain that a tombstone keeps.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Values {
    Customer { row: Customer, owner: OwnerId, names: Vec<String> },
    Domain(Arc<Domain>),
}

/// Returns the bytes that a row with this key counts without any values.
pub(crate) fn overhead_bytes(key: &str) -> u64 {
    (ROW_OVERHEAD_BYTES + KEY_COPIES * key.len()) as u64
}

fn customer_bytes(row: &Customer) -> u64 {
    let texts = row.contacts.iter().chain([&row.name]);
    texts.map(|text| TEXT_OVERHEAD_BYTES + text.len()).sum::<usize>() as u64
}
