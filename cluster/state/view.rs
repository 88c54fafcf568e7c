//! Read access to the replicated state, for code that changes nothing.

use std::sync::Arc;

use mxfleet_util::{FleetClock, UnixTime};

use crate::{HostId, State, VaultError};

/// What one host knows about its fleet. No method waits, so each can be called for every RCPT.
///
/// The running cluster implements this trait, and documents each method.
pub trait StateView: Send + Sync + 'static {
    /// Returns the last applied state.
    fn state(&self) -> Arc<State>;

    /// Returns this host's ID, or `None` if the state belongs to no fleet.
    fn node_id(&self) -> Option<HostId>;

    /// Returns whether the state is recent enough for a permanent decision.
    fn is_current(&self) -> bool;

    /// Pairs the reading of this host's clock with the fleet's agreed time.
    fn clock(&self, wall_time: UnixTime) -> FleetClock;

    /// Returns `wall_time`, or the agreed time if other hosts agree that this clock is wrong.
    fn corrected_time(&self, wall_time: UnixTime) -> UnixTime;

    /// Decrypts a secret of the state that was sealed with the context `about`.
    ///
    /// # Errors
    ///
    /// Fails if this host lacks the fleet's key, or if the secret is damaged.
    fn open_sealed(&self, about: &[u8], sealed: &[u8]) -> Result<Vec<u8>, VaultError>;
}

/// A state that never changes and belongs to no fleet.
#[cfg(any(test, feature = "testing"))]
impl StateView for State {
    fn state(&self) -> Arc<State> {
        Arc::new(self.clone())
    }

    fn node_id(&self) -> Option<HostId> {
        None
    }

    fn is_current(&self) -> bool {
        true
    }

    fn clock(&self, wall_time: UnixTime) -> FleetClock {
        FleetClock::new(wall_time, mxfleet_util::AgreedTime::new(wall_time))
    }

    fn corrected_time(&self, wall_time: UnixTime) -> UnixTime {
        wall_time
    }

    fn open_sealed(&self, _: &[u8], _: &[u8]) -> Result<Vec<u8>, VaultError> {
        Err(VaultError::NoKey)
    }
}
