//! MX names, the customers that they are assigned to, and the traffic that they bring.
//!
//! **Invariant:** an MX name that is in DNS points to a host that accepts mail, unless an operator
//! has forced an exception.

mod assign;
mod assignments;
mod chooser;
mod commands;
mod domains;
mod holds;
mod queries;
mod row;
mod traffic;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) use assign::{assign, assign_new};
pub(super) use assignments::Assignments;
pub(super) use chooser::{Assignment, Chooser, FIRST_NAME_WEIGHT, weighted};
pub use commands::NameCommand;
pub use commands::check_new_name;
pub(super) use commands::{ADDRESSES_MAX, due, edit, new_name, remove_from_dns};
pub(super) use domains::SurveyedDomains;
pub use domains::{DomainMx, MxStatus};
pub use holds::NameHold;
use mxfleet_util::UnixTime;
pub use queries::NamesView;
pub use row::{CachedHost, MxName, NameStage, NameStatus, PendingMove, Ttl};
use serde::{Deserialize, Serialize};
pub(super) use traffic::{CustomerTraffic, Traffic};
pub use traffic::{TRAFFIC_COUNTS_MAX, TrafficCount};
pub use usage::{USED_NAMES_MAX, UsedNames};
pub(super) use usage::{Usage, Usages};

use crate::table::{Table, save_whole};
use crate::{CommandError, Fault};

/// The table of MX names. Removed names are retained, because MX records may still contain them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Names {
    rows: Arc<BTreeMap<String, MxName>>,
    /// The fault that prevents all DNS updates, if there is one.
    dns_fault: Option<Fault>,
}

impl Table for Names {
    save_whole!();
}

impl Names {
    pub(super) fn get(&self, name: &str) -> Option<&MxName> {
        self.rows.get(name)
    }

    pub(super) fn require(&self, name: &str) -> Result<&MxName, CommandError> {
        self.get(name).ok_or_else(|| {
            CommandError::not_found(format!("there is no MX name {}", name.escape_debug()))
        })
    }

    pub(super) fn get_mut(&mut self, name: &str) -> Option<&mut MxName> {
        Arc::make_mut(&mut self.rows).get_mut(name)
    }

    /// Returns all MX names in alphabetical order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &MxName> {
        self.rows.values()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut MxName> {
        Arc::make_mut(&mut self.rows).values_mut()
    }

    pub(super) fn put(&mut self, name: MxName) {
        Arc::make_mut(&mut self.rows).insert(name.name.clone(), name);
    }

    pub(super) fn delete(&mut self, name: &str) {
        Arc::make_mut(&mut self.rows).remove(name);
    }

    /// Records that the names in `before` but not in `after` were dropped from MX records at `now`.
    fn record_dropped(&mut self, before: &[String], after: &[String], now: UnixTime) {
        for name in before.iter().filter(|name| !after.contains(name)) {
            if let Some(row) = self.get_mut(name) {
                row.dropped_at = Some(now);
            }
        }
    }

    /// Deletes the rows of removed MX names, except for the `keep` most recently removed.
    fn delete_removed(&mut self, keep: usize) {
        let removed = self.rows.values().filter_map(|row| match row.stage {
            NameStage::Removed { at } => Some((at, row.name.clone())),
            NameStage::Planned | NameStage::Active | NameStage::Retiring { .. } => None,
        });
        let mut removed: Vec<(UnixTime, String)> = removed.collect();
        let Some(more) = removed.len().checked_sub(keep).filter(|more| *more > 0) else { return };
        removed.sort_unstable();
        for (_, name) in removed.iter().take(more) {
            self.delete(name);
        }
    }

    /// Records why DNS cannot be updated, for all MX names and for single ones. Returns the number
    /// of changes.
    fn record_faults(
        &mut self,
        all: Option<&str>,
        by_name: &BTreeMap<&str, &str>,
        now: UnixTime,
    ) -> u64 {
        let mut changed = u64::from(Fault::record(&mut self.dns_fault, all, now));
        for row in self.iter_mut() {
            let text = by_name.get(row.name.as_str()).copied();
            changed += u64::from(Fault::record(&mut row.dns_fault, text, now));
        }
        changed
    }
}
