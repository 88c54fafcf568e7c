//! Builds the input for planning moves of MX names: the fleet as intended, as observed in DNS, or
//! after a migration.

use std::collections::BTreeSet;

use mxfleet_util::UnixTime;

use super::{Fleet, FleetHost, FleetName};
use crate::State;
use crate::hosts::Host;
use crate::names::{FIRST_NAME_WEIGHT, MxName, NameStage, weighted};

impl Fleet {
    /// Returns the fleet as it will be once all pending moves are done. Loads are in messages per
    /// day, estimated from the customers of each MX name.
    pub fn planned(state: &State, now: UnixTime) -> Self {
        Self::from_state(state, now, is_in_use, state.names().assignments())
    }

    /// Returns the fleet for planning the drain of `host`. Unlike `planned`, it includes the
    /// unpublished MX names that are planned for that host.
    pub fn for_drain(state: &State, host: &str, now: UnixTime) -> Self {
        let id = state.hosts.named(host).map(|host| host.id);
        let is_planned = |row: &MxName| {
            row.stage == NameStage::Planned && id.is_some() && row.desired_host() == id
        };
        let is_used = |row: &MxName| is_planned(row) || is_in_use(row);
        Self::from_state(state, now, is_used, state.names().assignments())
    }

    /// Returns the fleet for planning a failover: moves scheduled for later are ignored, and only
    /// healthy hosts are usable.
    pub fn to_fail_over(state: &State, is_healthy: impl Fn(&Host) -> bool, now: UnixTime) -> Self {
        let mut fleet = Self::planned(state, now);
        fleet.hosts = hosts(state, is_healthy, now);
        for name in &mut fleet.names {
            let id = state.names.get(&name.name).and_then(|row| row.desired_host_at(now));
            name.host = state.hosts.iter().position(|host| Some(host.id) == id);
        }
        fleet
    }

    /// Returns the fleet as it will be after the newest migration.
    pub fn after_migration(state: &State, now: UnixTime) -> Self {
        let newest = state.migrations().newest();
        let Some(migration) = newest else { return Self::planned(state, now) };
        let is_used = |row: &MxName| {
            let is_new = migration.introduce.contains(&row.name);
            is_new || (is_in_use(row) && !migration.retire.contains(&row.name))
        };
        let names = state.customers.iter().map(|customer| {
            let step = state.migrations().step(&customer.id).map(|step| step.after.as_slice());
            (customer.id.as_str(), step.unwrap_or_else(|| state.names().of_customer(&customer.id)))
        });
        Self::from_state(state, now, is_used, names)
    }

    /// Returns the fleet as mail arrives now: with the names in customers' MX records, and the
    /// hosts that DNS points them to.
    pub fn observed(state: &State, now: UnixTime) -> Self {
        let mut fleet =
            Self::from_state(state, now, is_in_use, state.migrations().observed_names());
        for name in &mut fleet.names {
            let Some(target) = state.names.get(&name.name).and_then(|row| row.observed_host) else {
                continue;
            };
            name.host = state.hosts.iter().position(|host| host.id == target);
        }
        fleet
    }

    fn from_state<'a>(
        state: &State,
        now: UnixTime,
        is_used: impl Fn(&MxName) -> bool,
        customers: impl Iterator<Item = (&'a str, &'a [String])>,
    ) -> Self {
        let name = |row: &MxName| {
            let id = row.desired_host().unwrap_or(row.home);
            let host = state.hosts.iter().position(|host| host.id == id);
            FleetName { name: row.name.clone(), host, load: 0 }
        };
        let mut names: Vec<FleetName> =
            state.names.iter().filter(|row| is_used(row)).map(name).collect();
        let mut shared = BTreeSet::new();
        for (customer, used) in customers {
            let load = 1 + state.names().load_of_customer(customer, now);
            let index = |name: &String| names.binary_search_by(|row| row.name.cmp(name)).ok();
            let used: Vec<usize> = used.iter().filter_map(index).collect();
            for (position, index) in used.iter().enumerate() {
                let name = &mut names[*index];
                name.load = name.load.saturating_add(weighted(FIRST_NAME_WEIGHT, position, load));
                let others = used.iter().take(position).filter(|other| *other != index);
                shared.extend(others.map(|other| (*other.min(index), *other.max(index))));
            }
        }
        let serves = |host: &Host| host.is_in_service() && !host.addresses.is_empty();
        Self { hosts: hosts(state, serves, now), names, shared: shared.into_iter().collect() }
    }
}

/// Returns all hosts for the planner. A host that passes `serves` is usable once customers have had
/// time to allow its addresses.
fn hosts(state: &State, serves: impl Fn(&Host) -> bool, now: UnixTime) -> Vec<FleetHost> {
    let is_allowed = |host: &Host| serves(host) && state.address_notice_ends_at(host) <= now;
    // A host that customers' servers may not know yet is better than none.
    let has_allowed = state.hosts.iter().any(is_allowed);
    let is_usable = |host: &Host| if has_allowed { is_allowed(host) } else { serves(host) };
    let host = |host: &Host| FleetHost { name: host.name.clone(), usable: is_usable(host) };
    state.hosts.iter().map(host).collect()
}

fn is_in_use(row: &MxName) -> bool {
    matches!(row.stage, NameStage::Active | NameStage::Retiring { .. })
        && row.desired_host().is_some()
}
