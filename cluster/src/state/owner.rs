//! The identity of a customer, which no later customer shares.

use std::fmt;
use std::num::NonZeroU64;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::clocks::UnixTime;

/// Identifies a customer from its addition to its removal. A later customer with the same ID has
/// another one. Mail and its records carry it, and every query of a customer needs it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
pub struct OwnerId(NonZeroU64);

impl OwnerId {
    /// The owner with this number; `None` for 0.
    pub fn new(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }

    pub fn number(self) -> u64 {
        self.0.get()
    }

    /// It follows the clock, so a fleet that is restored from a backup does not use one again.
    pub(super) fn next(self, now: UnixTime) -> Self {
        Self(self.0.saturating_add(1)).max(Self::new(now.ms()).unwrap_or(self))
    }
}

/// No customer has this one.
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
