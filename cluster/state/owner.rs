//! The identity of a customer, which no later customer shares.

use std::fmt;
use std::num::NonZeroU64;

use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::table::{Table, save_whole};

/// Identifies a customer from its addition to its removal. A later customer with the same customer
/// ID gets another owner ID. Mail and its records carry the owner ID, and every query on behalf of
/// a customer needs it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
pub struct OwnerId(NonZeroU64);

impl Table for OwnerId {
    save_whole!();
}

impl OwnerId {
    /// Creates an owner ID from its number. Returns `None` for 0.
    pub fn new(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }

    pub fn number(self) -> u64 {
        self.0.get()
    }

    /// Returns about when the customer was added.
    pub fn created_at(self) -> UnixTime {
        UnixTime::from_ms(self.number())
    }

    /// Returns the next owner ID. IDs follow the clock, so that a fleet restored from a backup does
    /// not reuse an ID.
    pub(super) fn next(self, now: UnixTime) -> Self {
        Self(self.0.saturating_add(1)).max(Self::new(now.ms()).unwrap_or(self))
    }
}

/// The default owner ID is a placeholder that no customer has.
impl Default for OwnerId {
    fn default() -> Self {
        Self(NonZeroU64::MIN)
    }
}

impl fmt::Display for OwnerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
