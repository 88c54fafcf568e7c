//! Announced maintenance of customers' servers.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_util::duration::{days, render_duration};
use mxfleet_util::{AgreedTime, UnixTime, to_the_second};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{IncidentsView, outages};
use crate::domains::{Domain, Period, domain_of_route};
use crate::{CommandError, CommandResult, State};

const MAINTENANCE_MAX: Duration = days(7);
/// How far ahead maintenance can be announced.
const ADVANCE_NOTICE_MAX: Duration = days(60);

/// A period of announced work on a customer's server, during which no mail is delivered to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceWindow {
    #[serde(rename = "starts", serialize_with = "to_the_second")]
    pub starts_at: UnixTime,
    #[serde(rename = "ends", serialize_with = "to_the_second")]
    pub ends_at: UnixTime,
}

/// Describes a change of the maintenance window of `domains` for the audit log.
pub(crate) fn summary(domains: &[String], window: Option<MaintenanceWindow>) -> String {
    let change = window.map_or("end of maintenance".to_owned(), |window| {
        let seconds = (window.ends_at - window.starts_at).as_secs();
        format!("maintenance of {}", render_duration(Duration::from_secs(seconds)))
    });
    format!("domain set {}: {change}", domains.join(", "))
}

impl IncidentsView<'_> {
    /// Returns the current or next maintenance window of a domain's server.
    pub fn maintenance(self, domain: &str) -> Option<MaintenanceWindow> {
        self.state.incidents.maintenance.get(domain_of_route(domain)).copied()
    }

    /// Returns the periods of the routes whose server is in maintenance.
    pub fn in_maintenance(self, now: AgreedTime) -> Vec<Period> {
        let names = self.state.incidents.maintenance.keys();
        let running = names.filter(|name| self.maintenance_until(name, now).is_some());
        let domains = &self.state.domains;
        let rows = running.filter_map(|name| domains.get(name));
        rows.flat_map(|row| domains.own_routes(row)).map(Domain::period).collect()
    }

    /// Returns when the maintenance of a domain's server ends, or `None` if none is in progress at
    /// `now`.
    pub fn maintenance_until(self, domain: &str, now: AgreedTime) -> Option<UnixTime> {
        let MaintenanceWindow { starts_at, ends_at } = self.maintenance(domain)?;
        (starts_at..ends_at).contains(&now.time()).then_some(ends_at)
    }
}

/// Sets the maintenance window of `domains`, or deletes it if `window` is `None`. Returns the
/// number of domains that changed.
pub(crate) fn set(
    state: &mut State,
    domains: &[String],
    window: Option<MaintenanceWindow>,
) -> CommandResult {
    domains.iter().try_for_each(|domain| state.domains.require(domain).map(drop))?;
    window.map_or(Ok(()), |window| check(window, state.clock))?;
    let rows = Arc::make_mut(&mut state.incidents.maintenance);
    let replaced = domains.iter().map(|domain| match window {
        Some(window) => rows.insert(domain.clone(), window),
        None => rows.remove(domain),
    });
    let changed = replaced.filter(|old| *old != window).count();
    outages::follow(state); // maintenance ends an outage
    Ok(changed as u64)
}

fn check(window: MaintenanceWindow, now: UnixTime) -> Result<(), CommandError> {
    let MaintenanceWindow { starts_at, ends_at } = window;
    if ends_at <= starts_at || ends_at <= now {
        return Err(CommandError::invalid("the maintenance ends before it starts, or in the past"));
    }
    if ends_at - starts_at > MAINTENANCE_MAX {
        return Err(CommandError::invalid("maintenance takes at most 7 days"));
    }
    if starts_at > now + ADVANCE_NOTICE_MAX {
        return Err(CommandError::invalid("maintenance can be announced up to 60 days ahead"));
    }
    Ok(())
}
