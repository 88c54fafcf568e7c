//! Whether this host accepts mail, according to the replicated state.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// Whether this host accepts mail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServingState {
    /// The host accepts mail.
    Serving,
    /// The host does not accept mail, at present or before it is retired: clients get 421.
    Closed,
    /// The host is retired: clients get 521 (RFC 7504).
    Retired,
}

/// The shared state. Sessions read it before each command, so that must be cheap.
#[derive(Debug, Clone, Default)]
pub struct Serving(Arc<AtomicU8>);

impl Serving {
    /// The current state.
    pub fn state(&self) -> ServingState {
        match self.0.load(Ordering::Relaxed) {
            0 => ServingState::Serving,
            1 => ServingState::Closed,
            _ => ServingState::Retired,
        }
    }

    /// Change the state.
    pub fn set(&self, state: ServingState) {
        self.0.store(state as u8, Ordering::Relaxed);
    }

    /// Whether the host accepts mail.
    pub fn is_serving(&self) -> bool {
        self.state() == ServingState::Serving
    }
}
