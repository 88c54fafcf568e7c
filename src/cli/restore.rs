//! The commands that bring back what a restore loses. Hosts that join a restored fleet are new
//! hosts, because they may be other machines. This module does no I/O.

use mxfleet_base::system::clock::timestamp;
use mxfleet_state::State;
use mxfleet_state::hosts::Host;
use mxfleet_state::names::MxName;
use mxfleet_util::UnixTime;

use mxfleet_state::shell_quote;

/// Returns the commands that give new hosts the addresses, zones and MX names that hosts of the same
/// names have in `former`.
pub(super) fn host_commands(former: &State, now: UnixTime) -> Vec<String> {
    let mut commands = Vec::new();
    for host in former.hosts().iter().filter(|host| !host.is_retired()) {
        let options = host_options(host);
        if !options.is_empty() {
            commands.push(format!("mxfleet host set {} {}", host.name, options.join(" ")));
        }
    }
    commands.extend(former.names().iter().flat_map(|row| name_commands(former, row, now)));
    commands
}

/// Returns the commands that point an MX name to its host, and schedule its next move again.
fn name_commands(former: &State, row: &MxName, now: UnixTime) -> Vec<String> {
    let (name, hosts) = (&row.name, former.hosts());
    let mut commands = Vec::new();
    if row.desired_host().is_none() {
        return commands;
    }
    let is_rehomed = row.pending.as_ref().is_some_and(|next| next.rehome && next.starts_at <= now);
    // A name that has moved only for a failover returns to its home, but that of a drained host
    // does not.
    let home = hosts.get(row.home).filter(|home| home.is_in_service() && !is_rehomed);
    if let Some(present) = row.desired_host_at(now)
        && let Some(host) = home.or(hosts.get(present))
    {
        commands.push(format!("mxfleet name point {name} {} --home", host.name));
    }
    if let Some(next) = row.pending.as_ref().filter(|next| next.starts_at > now)
        && let Some(host) = next.to.and_then(|id| hosts.get(id))
    {
        let (at, home) = (timestamp(next.starts_at), if next.rehome { " --home" } else { "" });
        commands.push(format!("mxfleet name point {name} {} --at {at}{home}", host.name));
    }
    commands
}

/// Returns the options of `host set` for everything that an operator has set for `host`.
fn host_options(host: &Host) -> Vec<String> {
    let addresses = host.addresses.iter().map(|ip| format!("--address {ip}"));
    let outbound = host.outbound.configured().iter().map(|ip| format!("--outbound {ip}"));
    let zone = host.zone.iter().map(|zone| format!("--zone={}", shell_quote(zone)));
    addresses.chain(outbound).chain(zone).collect()
}
