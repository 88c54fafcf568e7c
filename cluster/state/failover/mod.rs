//! MX names leave a host that stays lost or failing, and return when it has been healthy for a
//! while.
//!
//! The leader records since when a host is lost or healthy, so that these times survive a change of
//! the leader and any host can show them. `due.rs` decides what follows from them.
//!
//! **Invariant:** an MX name returns to a host only if failover moved it away, and no operator has
//! pointed it anywhere since.

mod commands;
mod due;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub use commands::FailoverCommand;
pub use due::{FailoverWait, FailoversView};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;
use serde::{Deserialize, Serialize};

use crate::hosts::Hosts;
use crate::table::{Table, save_fields};
use crate::{HostId, State};

/// A host that is lost again within this time after its MX names have returned counts as unstable.
const UNSTABLE_FOR: Duration = days(1);

/// The condition of a host that is or was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// No other host can reach the host, or it cannot accept mail.
    Lost,
    /// The host is not lost, but does not answer the leader or is out of service.
    Unready,
    /// The host is in service and answers the leader.
    Healthy,
}

/// The failover state of a host that is or was lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failover {
    health: Health,
    /// When the health of the host last changed.
    since: UnixTime,
    /// The MX names that failover has moved away from the host, and will move back.
    names: BTreeSet<String>,
    /// How often MX names have returned to the host since it was last stable.
    returns: u32,
    /// When MX names last returned to the host.
    returned_at: UnixTime,
}

impl Failover {
    /// Returns whether failover must track the host's health: the host is lost, or MX names wait to
    /// return to it.
    fn is_in_progress(&self) -> bool {
        self.health == Health::Lost || !self.names.is_empty()
    }

    fn is_unstable(&self, now: UnixTime) -> bool {
        self.returns > 0 && now < self.returned_at + UNSTABLE_FOR
    }
}

/// The failover state of the hosts that are lost, or were lost recently.
#[derive(Debug, Clone, Default)]
pub(super) struct Failovers {
    rows: Arc<BTreeMap<HostId, Failover>>,
}

impl Table for Failovers {
    save_fields!(rows);

    fn expire(state: &mut State) {
        state.failovers.sweep(&state.hosts, state.clock);
    }
}

impl Failovers {
    /// Cancels the return of the MX name to any host that it has left, so that failover does not
    /// move it back.
    pub(super) fn cancel_return(&mut self, name: &str) {
        for row in Arc::make_mut(&mut self.rows).values_mut() {
            row.names.remove(name);
        }
    }

    /// Caps all recorded times at `now`, after the fleet's time was set back.
    pub(super) fn set_back(&mut self, now: UnixTime) {
        for row in Arc::make_mut(&mut self.rows).values_mut() {
            (row.since, row.returned_at) = (row.since.min(now), row.returned_at.min(now));
        }
    }

    /// Deletes the rows of removed hosts, and of stable hosts that are neither lost nor waiting for
    /// MX names.
    pub(super) fn sweep(&mut self, hosts: &Hosts, now: UnixTime) {
        Arc::make_mut(&mut self.rows).retain(|id, row| {
            hosts.get(*id).is_some() && (row.is_in_progress() || row.is_unstable(now))
        });
    }
}
