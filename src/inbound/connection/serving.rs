//! Whether this host accepts mail, according to the replicated state.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// Whether this host accepts mail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServingState {
    /// The host accepts mail.
    Serving,
    /// The host does not accept mail, temporarily or ahead of its retirement: clients get 421.
    Closed,
    /// The fleet is on standby after a restore: clients get 421.
    Standby,
    /// The host is retired: clients get 521 (RFC 7504).
    Retired,
}

/// The host's `ServingState`, shared through an atomic because sessions read it before each
/// command.
#[derive(Debug, Clone, Default)]
pub struct Serving(Arc<AtomicU8>);

impl Serving {
    /// Returns whether the host is serving, closed, on standby or retired.
    pub fn state(&self) -> ServingState {
        match self.0.load(Ordering::Relaxed) {
            0 => ServingState::Serving,
            1 => ServingState::Closed,
            2 => ServingState::Standby,
            _ => ServingState::Retired,
        }
    }

    /// Sets the serving state, which open sessions see at their next command.
    pub fn set(&self, state: ServingState) {
        self.0.store(state as u8, Ordering::Relaxed);
    }

    /// Returns whether the host accepts mail.
    pub fn is_serving(&self) -> bool {
        self.state() == ServingState::Serving
    }
}
