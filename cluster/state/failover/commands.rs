//! The steps of a failover, which the leader proposes.

use std::collections::BTreeSet;
use std::sync::Arc;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::{Failover, Health};
use crate::names::{MxName, edit};
use crate::table::TableCommand;
use crate::{CommandError, CommandResult, HostId, State};

/// A command that records a host's health for failover, or moves its MX names away or back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailoverCommand {
    /// Records that `host` has this health from now on.
    Observe { host: String, health: Health },
    /// Points MX names of a lost host to other hosts, until it is healthy again.
    Leave {
        host: String,
        /// Pairs of an MX name and the name of its new host.
        moves: Vec<(String, String)>,
    },
    /// Points the MX names that failover moved away from `host` back to it.
    Return { host: String },
}

impl TableCommand for FailoverCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        state.all_or_nothing(|state| match self {
            Self::Observe { host, health } => observe(state, host, *health),
            Self::Leave { host, moves } => move_names_away(state, host, moves),
            Self::Return { host } => return_names(state, host),
        })
    }

    fn summary(&self) -> Option<String> {
        match self {
            Self::Observe { .. } => None,
            Self::Leave { host, moves } => {
                let moves: Vec<_> =
                    moves.iter().map(|(name, to)| format!("{name} to {to}")).collect();
                Some(format!(
                    "move the MX names of {host}, which accepts no mail: {}",
                    moves.join(", ")
                ))
            }
            Self::Return { host } => Some(format!("return the MX names of {host} to it")),
        }
    }
}

fn observe(state: &mut State, host: &str, health: Health) -> CommandResult {
    let (id, since) = (state.hosts.require(host)?.id, state.clock);
    let new = Failover {
        health,
        since,
        names: BTreeSet::new(),
        returns: 0,
        returned_at: UnixTime::EPOCH,
    };
    let row = Arc::make_mut(&mut state.failovers.rows).entry(id).or_insert(new);
    if row.health != health {
        (row.health, row.since) = (health, since);
    }
    Ok(1)
}

fn move_names_away(state: &mut State, host: &str, moves: &[(String, String)]) -> CommandResult {
    let (id, now) = (state.hosts.require(host)?.id, state.clock);
    if !state.is_lost_or_failing(id) {
        return Err(CommandError::conflict(format!("host {host} is not lost or failing")));
    }
    for (name, to) in moves {
        let target = require_available(state, to)?;
        if state.names.require(name)?.desired_host_at(now) != Some(id) {
            return Err(CommandError::conflict(format!("{name} does not point to {host}")));
        }
        edit(state, name, |row, now| redirect(row, target, now))?;
    }
    let row = row_of(state, id, host)?;
    if row.names.is_empty() && !row.is_unstable(now) {
        row.returns = 0;
    }
    row.names.extend(moves.iter().map(|(name, _)| name.clone()));
    Ok(moves.len() as u64)
}

fn return_names(state: &mut State, host: &str) -> CommandResult {
    let (id, now) = (require_available(state, host)?, state.clock);
    let row = row_of(state, id, host)?;
    let names = std::mem::take(&mut row.names);
    if !names.is_empty() {
        (row.returns, row.returned_at) = (row.returns.saturating_add(1), now);
    }
    let mut changed = 0;
    for name in names {
        let Some(row) = state.names.get(&name) else { continue };
        let (home, here) = (row.home, row.desired_host_at(now));
        // A move that was scheduled before the host was lost may have given the MX name another
        // home host.
        let has_moved_on = home != id && here == Some(home);
        if home == id {
            state.failovers.cancel_return(&name); // it may have left a second lost host meanwhile
        }
        if here.is_some_and(|here| here != id) && !has_moved_on {
            changed += edit(state, &name, |row, now| redirect(row, id, now))?;
        }
    }
    Ok(changed)
}

/// Points an MX name to `host` now, but keeps its home host and any move that is scheduled for
/// later.
fn redirect(row: &mut MxName, host: HostId, now: UnixTime) {
    match row.pending.clone().filter(|pending| pending.starts_at > now) {
        Some(later) => row.point_until(Some(host), &later, now),
        None => row.point(Some(host), now, false, now),
    }
}

/// Returns the ID of `host`, or an error if it cannot receive MX names.
fn require_available(state: &State, host: &str) -> Result<HostId, CommandError> {
    let id = state.hosts.require_mx_target(host)?.id;
    match state.is_lost_or_failing(id) {
        false => Ok(id),
        true => Err(CommandError::conflict(format!("host {host} is lost or failing"))),
    }
}

fn row_of<'a>(
    state: &'a mut State,
    id: HostId,
    host: &str,
) -> Result<&'a mut Failover, CommandError> {
    let row = Arc::make_mut(&mut state.failovers.rows).get_mut(&id);
    row.ok_or_else(|| CommandError::conflict(format!("no loss of host {host} is recorded")))
}
