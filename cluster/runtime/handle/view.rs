//! The part of [`Cluster`] that code without changes gets.

use std::sync::Arc;

use mxfleet_state::{HostId, State, StateView, VaultError};
use mxfleet_util::{FleetClock, UnixTime};

use crate::handle::Cluster;

impl StateView for Cluster {
    fn state(&self) -> Arc<State> {
        self.view()
    }

    fn node_id(&self) -> Option<HostId> {
        self.node_id()
    }

    fn is_current(&self) -> bool {
        self.is_current()
    }

    fn clock(&self, wall_time: UnixTime) -> FleetClock {
        self.clock(wall_time)
    }

    fn corrected_time(&self, wall_time: UnixTime) -> UnixTime {
        self.corrected_time(wall_time)
    }

    fn open_sealed(&self, about: &[u8], sealed: &[u8]) -> Result<Vec<u8>, VaultError> {
        self.open_sealed(about, sealed)
    }
}
