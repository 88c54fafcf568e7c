//! Announced maintenance of customers' servers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{IncidentsView, outages};
use crate::clocks::AgreedTime;
use crate::duration::render_duration;
use crate::state::{CommandError, Outcome, State};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const MAINTENANCE_MS_MAX: u64 = 7 * DAY_MS;
/// How far ahead maintenance can be announced.
const AHEAD_MS_MAX: u64 = 60 * DAY_MS;

/// Maintenance of a customer's server. Its mail is not delivered meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceWindow {
    /// Its start: milliseconds since 1970, UTC.
    pub starts_ms: u64,
    pub ends_ms: u64,
}

/// The change of domains' windows for the audit log.
pub(in crate::state) fn summary(domains: &[String], window: Option<MaintenanceWindow>) -> String {
    let change = window.map_or("end of maintenance".to_owned(), |window| {
        let ms = window.ends_ms.saturating_sub(window.starts_ms);
        format!("maintenance of {}", render_duration(ms / 1000 * 1000))
    });
    format!("domain set {}: {change}", domains.join(", "))
}

impl IncidentsView<'_> {
    /// The current or next maintenance of a domain's server.
    pub fn maintenance(self, domain: &str) -> Option<MaintenanceWindow> {
        self.state.incidents.maintenance.get(domain).copied()
    }

    /// When that maintenance ends, if it has begun.
    pub fn maintenance_until(self, domain: &str, now: AgreedTime) -> Option<u64> {
        let MaintenanceWindow { starts_ms, ends_ms } = self.maintenance(domain)?;
        (starts_ms..ends_ms).contains(&now.ms()).then_some(ends_ms)
    }
}

/// Announce maintenance, or end it. The outcome is the number of domains that changed.
pub(in crate::state) fn set(
    state: &mut State,
    domains: &[String],
    window: Option<MaintenanceWindow>,
) -> Outcome {
    domains.iter().try_for_each(|domain| state.domains.require(domain).map(drop))?;
    window.map_or(Ok(()), |window| check(window, state.clock_ms))?;
    let rows = Arc::make_mut(&mut state.incidents.maintenance);
    let replaced = domains.iter().map(|domain| match window {
        Some(window) => rows.insert(domain.clone(), window),
        None => rows.remove(domain),
    });
    let changed = replaced.filter(|old| *old != window).count();
    outages::follow(state); // maintenance ends an outage
    Ok(changed as u64)
}

fn check(window: MaintenanceWindow, now_ms: u64) -> Result<(), CommandError> {
    let MaintenanceWindow { starts_ms, ends_ms } = window;
    if ends_ms <= starts_ms || ends_ms <= now_ms {
        return Err(CommandError::invalid("the maintenance ends before it starts, or in the past"));
    }
    if ends_ms - starts_ms > MAINTENANCE_MS_MAX {
        return Err(CommandError::invalid("maintenance takes at most 7 days"));
    }
    if starts_ms > now_ms.saturating_add(AHEAD_MS_MAX) {
        return Err(CommandError::invalid("maintenance can be announced up to 60 days ahead"));
    }
    Ok(())
}
