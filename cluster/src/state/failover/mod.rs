//! MX names leave a host that stays lost or failing, and return when it has been healthy for a while.
//!
//! The leader records since when a host is lost or healthy, so that these times survive a change of
//! the leader and any host can show them. `due.rs` decides what follows from them.
//!
//! **Invariant:** a name returns only if failover moved it, and no operator has pointed it since.

mod commands;
mod due;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use commands::FailoverCommand;
pub use due::{FailoverWait, FailoversView};

use super::{HostId, Hosts};
use crate::clocks::UnixTime;
use crate::duration::days;

/// A host that is lost again within this time after its names have returned counts as unstable.
const UNSTABLE_FOR: Duration = days(1);

/// The condition of a host that is or was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// No host can reach it, or it cannot accept mail.
    Lost,
    /// It is not lost, but does not answer the leader or is out of service.
    Unready,
    /// It is in service and answers the leader.
    Healthy,
}

/// What is known about a host that is or was lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failover {
    health: Health,
    /// Since when it has that health.
    since: UnixTime,
    /// The MX names that have left it, and return to it.
    names: BTreeSet<String>,
    /// How often names have returned to it since it was last stable.
    returns: u32,
    /// When they last did.
    returned_at: UnixTime,
}

impl Failover {
    /// Whether anything depends on the health of the host.
    fn is_watched(&self) -> bool {
        self.health == Health::Lost || !self.names.is_empty()
    }

    fn is_unstable(&self, now: UnixTime) -> bool {
        self.returns > 0 && now < self.returned_at + UNSTABLE_FOR
    }
}

/// The hosts that are lost, or were lately.
#[derive(Debug, Clone, Default)]
pub(super) struct Failovers {
    rows: Arc<BTreeMap<HostId, Failover>>,
}

impl Failovers {
    /// The name stays where it is, or is being pointed.
    pub(super) fn release(&mut self, name: &str) {
        for row in Arc::make_mut(&mut self.rows).values_mut() {
            row.names.remove(name);
        }
    }

    /// The fleet's time was set back to `now`.
    pub(super) fn set_back(&mut self, now: UnixTime) {
        for row in Arc::make_mut(&mut self.rows).values_mut() {
            (row.since, row.returned_at) = (row.since.min(now), row.returned_at.min(now));
        }
    }

    /// Delete the rows that no longer matter.
    pub(super) fn sweep(&mut self, hosts: &Hosts, now: UnixTime) {
        Arc::make_mut(&mut self.rows).retain(|id, row| {
            hosts.get(*id).is_some() && (row.is_watched() || row.is_unstable(now))
        });
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = (HostId, Failover)> {
        self.rows.iter().map(|(id, row)| (*id, row.clone()))
    }

    pub(super) fn restore(&mut self, rows: Vec<(HostId, Failover)>) {
        Arc::make_mut(&mut self.rows).extend(rows);
    }
}
