//! Commands that add, move and remove MX names, and record their state in DNS.

use std::collections::BTreeMap;
use std::net::IpAddr;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::domains::record_domains;
use super::{DomainMx, MxName, NameStage, assign};
use crate::settings::mx;
use crate::table::TableCommand;
use crate::text::{abbreviated_list, format_customer_count, is_host_name};
use crate::{CommandError, CommandResult, HostId, State};

const NAMES_MAX: usize = 1000;
/// The most IP addresses that a host may have.
pub(crate) const ADDRESSES_MAX: usize = 16;
/// How many of the most recently removed MX names are kept, so that they are recognized in MX
/// records.
const REMOVED_MAX: usize = 1000;

/// A command that changes MX names, or records their state in DNS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NameCommand {
    /// Adds an MX name, or restores a removed name. Customers may be assigned the name once it is
    /// in DNS.
    Add {
        /// The MX name in lowercase A-labels, below the service's zone.
        name: String,
        /// The host that the MX name will normally point to.
        host: String,
        /// The earliest time to publish the MX name; `None` means now.
        starts_at: Option<UnixTime>,
    },
    /// Points MX names to other hosts. Either all names move or none.
    Point {
        /// Pairs of an MX name and the name of its new host.
        moves: Vec<(String, String)>,
        /// The earliest time for the moves; `None` means now.
        starts_at: Option<UnixTime>,
        /// Whether the move is permanent: the new host becomes the MX name's home.
        rehome: bool,
    },
    /// Cancels a move of an MX name that is planned or under way.
    CancelMove { name: String },
    /// Schedules the removal of an MX name from DNS. The removal waits while customers still use
    /// the name.
    Retire { name: String, at: UnixTime },
    /// Cancels the scheduled removal of an MX name.
    CancelRetire { name: String },
    /// Removes an MX name from DNS.
    Remove {
        name: String,
        /// Whether to remove the MX name even before its retirement date, or while customers use
        /// it.
        force: bool,
    },
    /// Records the answer that all authoritative name servers give for an MX name.
    Observed {
        name: String,
        /// The host that DNS points to; `None` if the MX name is not in DNS.
        host: Option<HostId>,
        /// The TTL of the DNS answer, in seconds.
        ttl_s: u32,
        addresses: Vec<IpAddr>,
    },
    /// Records why DNS cannot be updated, and clears the faults of MX names that are not listed.
    DnsFaults {
        /// The reason why no MX name can be updated, if there is one.
        all: Option<String>,
        /// The MX names that cannot be updated, each with the reason.
        names: Vec<(String, String)>,
    },
    /// Assigns MX names to customers that have too few.
    AssignMissing,
    /// Records longer TTLs for MX names, before they are sent to the name servers.
    AnnounceTtls {
        /// Pairs of an MX name and its new TTL in seconds.
        ttls: Vec<(String, u32)>,
    },
    /// Records what a survey found in the MX records of these domains.
    Surveyed { domains: Vec<(String, DomainMx)> },
    /// Records that a name server has lost the addresses of a published MX name, or that all
    /// servers have them again.
    Missing { name: String, is_missing: bool },
}

impl TableCommand for NameCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        state.all_or_nothing(|state| match self {
            Self::Add { name, host, starts_at } => add(state, name, host, *starts_at),
            Self::Point { moves, starts_at, rehome } => {
                let starts_at = resolve_start_time(state, *starts_at)?;
                let mut changed = 0;
                for (name, host) in moves {
                    changed += point(state, name, host, starts_at, *rehome)?;
                    state.failovers.cancel_return(name);
                }
                Ok(changed)
            }
            Self::CancelMove { name } => cancel_move(state, name),
            Self::Retire { name, at } => retire(state, name, *at),
            Self::CancelRetire { name } => cancel_retire(state, name),
            Self::Remove { name, force } => remove(state, name, *force),
            Self::Observed { name, host, ttl_s, addresses } => {
                observe(state, name, *host, *ttl_s, addresses)
            }
            Self::DnsFaults { all, names } => {
                check_count(names.len())?;
                let names = names.iter().map(|(name, text)| (name.as_str(), text.as_str()));
                let by_name: BTreeMap<&str, &str> = names.collect();
                Ok(state.names.record_faults(all.as_deref(), &by_name, state.clock))
            }
            Self::AssignMissing => assign::assign_missing(state),
            Self::AnnounceTtls { ttls } => announce_ttls(state, ttls),
            Self::Missing { name, is_missing } => {
                edit(state, name, |row, _| row.is_missing = *is_missing)
            }
            Self::Surveyed { domains } => record_domains(state, domains),
        })
    }

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Add { name, host, .. } => format!("name add {name} --host {host}"),
            Self::Point { moves, rehome, .. } => {
                let moves: Vec<String> =
                    moves.iter().map(|(name, host)| format!("{name} {host}")).collect();
                format!("name point {}{}", moves.join(", "), if *rehome { " --home" } else { "" })
            }
            Self::CancelMove { name } => format!("name point {name} --cancel"),
            Self::Retire { name, .. } => format!("name retire {name}"),
            Self::CancelRetire { name } => format!("name retire {name} --cancel"),
            Self::Remove { name, force: true } => format!("name remove {name} --force"),
            Self::Remove { name, force: false } => format!("name remove {name}"),
            Self::Observed { name, host: Some(host), ttl_s, .. } => {
                format!("DNS points {name} to host {host}, TTL {ttl_s} s")
            }
            Self::Observed { name, host: None, .. } => format!("DNS no longer has {name}"),
            Self::Missing { name, is_missing: true } => format!("DNS has lost {name}"),
            Self::Missing { name, is_missing: false } => format!("DNS has {name} again"),
            Self::AssignMissing => "name rebalance: assign names to customers".to_owned(),
            Self::DnsFaults { .. } | Self::AnnounceTtls { .. } | Self::Surveyed { .. } => {
                return None;
            }
        })
    }
}

fn add(state: &mut State, name: &str, host: &str, starts_at: Option<UnixTime>) -> CommandResult {
    let starts_at = resolve_start_time(state, starts_at)?;
    let mut row = new_name(state, name, host)?;
    if state.names.iter().next().is_none() {
        state.hosts.exempt_all_from_notice()?;
    }
    if row.is_being_removed() && starts_at > state.clock {
        return Err(CommandError::conflict(format!(
            "{name} is being removed; add it without --at"
        )));
    }
    state.check_notice(host, starts_at)?;
    row.point(Some(row.home), starts_at, true, state.clock);
    state.names.put(row);
    Ok(1)
}

/// Checks that the fleet can get the MX name `name`.
///
/// # Errors
///
/// Names the rule that it breaks.
pub fn check_new_name(state: &State, name: &str) -> Result<(), CommandError> {
    let Some(zone) = state.settings.get(mx::ZONE) else {
        return Err(CommandError::conflict(
            "there is no zone for MX names; run `mxfleet settings set mx.zone ZONE` first",
        ));
    };
    if !is_host_name(name) || name.bytes().any(|b| b.is_ascii_uppercase() || b == b'_') {
        return Err(CommandError::invalid(format!(
            "{} is not a host name in lowercase A-label form",
            name.escape_debug()
        )));
    }
    if name.strip_suffix(zone).is_none_or(|label| !label.ends_with('.')) {
        return Err(CommandError::invalid(format!(
            "{name} is not below the zone of MX names, {zone}"
        )));
    }
    let former = state.names.get(name);
    if former.is_some_and(|row| !row.is_removed() && !row.is_being_removed()) {
        return Err(CommandError::conflict(format!("{name} exists already")));
    }
    if state.names.iter().filter(|row| !row.is_removed()).count() >= NAMES_MAX {
        return Err(CommandError::conflict(
            "the fleet has 1000 names; `mxfleet name remove` one that is not used",
        ));
    }
    Ok(())
}

/// Validates a new MX name and returns its row. A name that was removed, or is being removed, keeps
/// what is known about DNS and its caches.
pub(crate) fn new_name(state: &State, name: &str, host: &str) -> Result<MxName, CommandError> {
    check_new_name(state, name)?;
    let home = state.hosts.require_mx_target(host)?.id;
    let row = state.names.get(name).cloned().unwrap_or_else(|| MxName::new(name, home));
    let stage = if row.observed_host.is_some() { NameStage::Active } else { NameStage::Planned };
    Ok(MxName { home, stage, ..row })
}

fn point(
    state: &mut State,
    name: &str,
    host: &str,
    starts_at: UnixTime,
    rehome: bool,
) -> CommandResult {
    let target = state.hosts.require_mx_target(host)?.id;
    state.check_notice(host, starts_at)?;
    let row = state.names.require(name)?;
    match row.stage {
        NameStage::Removed { .. } => {
            return Err(CommandError::conflict(format!(
                "{name} was removed; `mxfleet name add {name} --host {host}` restores it"
            )));
        }
        NameStage::Planned if row.pending.is_none() => {
            return Err(CommandError::conflict(format!(
                "{name} is published when its migration is announced"
            )));
        }
        _ if row.desired_host().is_none() => {
            return Err(CommandError::conflict(format!("{name} is being removed")));
        }
        NameStage::Planned | NameStage::Active | NameStage::Retiring { .. } => {}
    }
    let rehome = rehome || row.stage == NameStage::Planned;
    if row.desired_host() == Some(target) && row.pending.is_none() {
        let changes_home = rehome && row.home != target;
        edit(state, name, |row, _| {
            if rehome {
                row.home = target;
            }
        })?;
        return Ok(u64::from(changes_home));
    }
    edit(state, name, |row, now| row.point(Some(target), starts_at, rehome, now))
}

fn cancel_move(state: &mut State, name: &str) -> CommandResult {
    let row = state.names.require(name)?;
    if row.pending.is_none() || row.observed_host.is_none() || row.desired_host().is_none() {
        return Err(CommandError::conflict(format!("no move of {name} is pending")));
    }
    check_can_stay(state, row).map_err(|why| {
        CommandError::conflict(format!(
            "{why}; `mxfleet name point {name} HOST` chooses another host"
        ))
    })?;
    edit(state, name, MxName::cancel_move)
}

/// Checks that canceling the pending move would not leave the MX name at a host that accepts no
/// mail or is being drained.
fn check_can_stay(state: &State, row: &MxName) -> Result<(), CommandError> {
    let Some(id) = row.host_after_cancel(state.clock) else { return Ok(()) };
    let name = &row.name;
    let Some(host) = state.hosts.get(id) else {
        return Err(CommandError::conflict(format!(
            "{name} points to host {id}, which was removed"
        )));
    };
    let Err(why) = state.hosts.require_mx_target(&host.name) else { return Ok(()) };
    let resume = match host.is_in_service() {
        true => String::new(),
        false => format!("; `mxfleet host resume {}` first", host.name),
    };
    Err(CommandError::conflict(format!("{name} cannot stay: {why}{resume}")))
}

fn retire(state: &mut State, name: &str, at: UnixTime) -> CommandResult {
    state.migrations.check_not_migrating(name)?;
    if at <= state.clock {
        return Err(CommandError::invalid("the date is in the past"));
    }
    match state.names.require(name)?.stage {
        NameStage::Active | NameStage::Retiring { .. } => {}
        NameStage::Planned => {
            return Err(CommandError::conflict(format!(
                "{name} is not in DNS yet; `mxfleet name remove {name}` deletes it"
            )));
        }
        NameStage::Removed { .. } => {
            return Err(CommandError::conflict(format!("{name} was removed")));
        }
    }
    let is_permanent = |other: &String| {
        let row = state.names.get(other);
        other != name && row.is_some_and(|row| row.stage == NameStage::Active)
    };
    let customers = state.assignments.iter();
    let left = customers.filter(|(_, names)| {
        names.iter().any(|assigned| assigned == name) && !names.iter().any(is_permanent)
    });
    let left: Vec<&str> = left.map(|(customer, _)| customer).collect();
    if !left.is_empty() {
        return Err(CommandError::conflict(format!(
            "{} would have no name left: {}; `mxfleet migration plan --retire {name}` gives \
             them others",
            format_customer_count(left.len()),
            abbreviated_list(&left)
        )));
    }
    edit(state, name, |row, _| row.stage = NameStage::Retiring { at })
}

fn cancel_retire(state: &mut State, name: &str) -> CommandResult {
    state.migrations.check_not_migrating(name)?;
    let row = state.names.require(name)?;
    if !matches!(row.stage, NameStage::Retiring { .. }) {
        return Err(CommandError::conflict(format!("{name} is not being retired")));
    }
    if row.desired_host().is_none() {
        check_can_stay(state, row)?;
    }
    edit(state, name, |row, now| {
        row.stage = NameStage::Active;
        if row.desired_host().is_none() {
            row.cancel_move(now);
        }
    })
}

fn remove(state: &mut State, name: &str, force: bool) -> CommandResult {
    state.migrations.check_not_migrating(name)?;
    let row = state.names.require(name)?;
    let is_due = match row.stage {
        NameStage::Removed { .. } => {
            return Err(CommandError::conflict(format!("{name} was removed already")));
        }
        NameStage::Planned => true,
        NameStage::Retiring { at } => at <= state.clock,
        NameStage::Active => false,
    };
    if row.is_being_removed() {
        return Ok(0);
    }
    if !is_due && !force {
        return Err(CommandError::conflict(format!(
            "{name} has no retirement date, or it has not come; `mxfleet name retire {name} --at \
             DATE` sets one, --force removes the name now"
        )));
    }
    let users = state.names().customers_using(name);
    if !users.is_empty() && !force {
        return Err(CommandError::conflict(format!(
            "{} would lose mail: {}; they have the name, or their MX records are not known (`mxfleet \
             survey`); assign other names first, or use --force",
            format_customer_count(users.len()),
            abbreviated_list(&users)
        )));
    }
    if !force {
        state.names().check_no_holds(&[name.to_owned()])?;
    }
    remove_from_dns(state, name)
}

/// Starts to remove an MX name from DNS, and unassigns it from its customers.
pub(crate) fn remove_from_dns(state: &mut State, name: &str) -> CommandResult {
    let has_name = |names: &[String]| names.iter().any(|assigned| assigned == name);
    let customers = state.assignments.iter().filter(|(_, names)| has_name(names));
    let customers: Vec<(String, Vec<String>)> = customers
        .map(|(customer, names)| {
            let rest = names.iter().filter(|assigned| *assigned != name).cloned().collect();
            (customer.to_owned(), rest)
        })
        .collect();
    for (customer, rest) in customers {
        state.assignments.put(&customer, rest);
    }
    let row = state.names.require(name)?;
    let now = state.clock;
    let was_published = row.observed_host.is_some()
        || row.pending.as_ref().is_some_and(|pending| pending.starts_at <= now);
    if !was_published {
        state.names.delete(name);
        return Ok(1);
    }
    edit(state, name, |row, now| row.point(None, now, false, now))
}

fn observe(
    state: &mut State,
    name: &str,
    host: Option<HostId>,
    ttl_s: u32,
    addresses: &[IpAddr],
) -> CommandResult {
    if addresses.len() > ADDRESSES_MAX {
        return Err(CommandError::invalid("a host has at most 16 addresses"));
    }
    let row = state.names.require(name)?;
    if row.desired_host_at(state.clock) != host && row.observed_host != host {
        return Err(CommandError::conflict(format!("{name} should point to another host by now")));
    }
    if row.pending.is_none()
        && !row.is_missing
        && row.has_ttl(ttl_s)
        && row.has_addresses(addresses)
    {
        return Ok(0);
    }
    let was_planned = row.stage == NameStage::Planned;
    edit(state, name, |row, now| {
        row.observe(host, ttl_s, now);
        (row.addresses, row.is_missing) = (addresses.to_vec(), false);
    })?;
    state.names.delete_removed(REMOVED_MAX);
    if was_planned && host.is_none() && state.names.require(name)?.pending.is_none() {
        state.names.delete(name); // its introduction was cancelled
    }
    Ok(1)
}

fn announce_ttls(state: &mut State, ttls: &[(String, u32)]) -> CommandResult {
    check_count(ttls.len())?;
    let mut changed = 0;
    for (name, ttl_s) in ttls {
        // The MX name may have been deleted since the command was proposed.
        let Some(row) = state.names.get_mut(name) else { continue };
        row.announce_ttl(*ttl_s);
        changed += 1;
    }
    Ok(changed)
}

/// Returns the commands that remove the MX names whose retirement date has come.
pub(crate) fn due(state: &State, now: UnixTime) -> impl Iterator<Item = NameCommand> {
    let is_due = move |name: &&MxName| {
        matches!(name.stage, NameStage::Retiring { at } if at <= now)
            && name.desired_host().is_some()
    };
    let due = state.names.iter().filter(is_due);
    due.map(|name| NameCommand::Remove { name: name.name.clone(), force: false })
}

/// Modifies an existing MX name by calling `change` with its row and the current time.
pub(crate) fn edit(
    state: &mut State,
    name: &str,
    change: impl FnOnce(&mut MxName, UnixTime),
) -> CommandResult {
    state.names.require(name)?;
    if let Some(row) = state.names.get_mut(name) {
        change(row, state.clock);
    }
    Ok(1)
}

fn check_count(names: usize) -> Result<(), CommandError> {
    if names > NAMES_MAX {
        return Err(CommandError::invalid("there are at most 1000 names"));
    }
    Ok(())
}

fn resolve_start_time(
    state: &State,
    starts_at: Option<UnixTime>,
) -> Result<UnixTime, CommandError> {
    match starts_at {
        Some(starts_at) if starts_at < state.clock => {
            Err(CommandError::invalid("the date is in the past"))
        }
        starts_at => Ok(starts_at.unwrap_or(state.clock)),
    }
}
