//! Moves the MX names away from a host that leaves service, and back when it resumes.

use super::{Drain, Host, HostState, MovedName};
use crate::names::{MxName, NameStage, PendingMove, edit};
use crate::{CommandError, CommandResult, HostId, State};

/// Moves all MX names away from a host. `moves` must have a new host for each name.
pub(super) fn move_names(
    state: &mut State,
    id: HostId,
    host: &str,
    moves: &[(String, String)],
) -> Result<Vec<MovedName>, CommandError> {
    let now = state.clock;
    let advanced = expedite_moves(state, id)?;
    let rows: Vec<MxName> = state.names().pointing_to(id).cloned().collect();
    let mut moved: Vec<MovedName> = Vec::new();
    for row in rows {
        let name = row.name.clone();
        let to = moves.iter().find(|(moved, _)| *moved == name).map(|(_, to)| to);
        let to = to.ok_or_else(|| {
            CommandError::conflict(format!(
                "{name} points to {host}, and no new host is given for it"
            ))
        })?;
        let target = state.hosts.require_mx_target(to)?.id;
        if target == id {
            return Err(CommandError::conflict(format!("{name} would stay at {host}")));
        }
        let is_planned = row.stage == NameStage::Planned;
        let was_here = row.desired_host_at(now) == Some(id);
        edit(state, &name, |row, now| match &mut row.pending {
            // The MX name was scheduled to move to the drained host: the move keeps its date, but
            // gets the new target.
            Some(pending) if !was_here => pending.to = Some(target),
            _ => row.point(Some(target), now, is_planned, now),
        })?;
        let (before, home) = (row.pending, row.home);
        moved.push(MovedName { name, was_here, before, home, to: target });
    }
    let is_moved = |name: &String| moved.iter().any(|moved| moved.name == *name);
    if let Some((other, _)) = moves.iter().find(|(name, _)| !is_moved(name)) {
        return Err(CommandError::conflict(format!("{other} does not point to {host}")));
    }
    moved.extend(advanced);
    Ok(moved)
}

/// Starts at once the moves of MX names that were scheduled to leave host `id` at a later date.
fn expedite_moves(state: &mut State, id: HostId) -> Result<Vec<MovedName>, CommandError> {
    let now = state.clock;
    let leaves_later = |row: &MxName| {
        let pending = row.pending.as_ref().filter(|pending| pending.starts_at > now)?;
        let to = pending.to.filter(|to| *to != id && row.desired_host_at(now) == Some(id))?;
        let (name, before) = (row.name.clone(), Some(pending.clone()));
        Some(MovedName { name, was_here: true, before, home: row.home, to })
    };
    let leaving: Vec<MovedName> = state.names.iter().filter_map(leaves_later).collect();
    for moved in &leaving {
        let rehome = moved.before.as_ref().is_some_and(|before| before.rehome);
        edit(state, &moved.name, |row, now| {
            row.point(Some(moved.to), now, rehome, now);
        })?;
    }
    Ok(leaving)
}

/// Puts a host back in service, with the MX names that it had, or cancels its scheduled drain.
/// Returns 0 if there is nothing to do.
pub(super) fn resume(state: &mut State, name: &str) -> CommandResult {
    let host = state.hosts.require(name)?;
    let id = host.id;
    let moved = match &host.state {
        HostState::InService => return Ok(state.cancel_scheduled_drain(id).into()),
        HostState::Draining(Drain { moved, .. }) | HostState::Retired { moved, .. } => {
            moved.clone()
        }
    };
    state.hosts.edit(id, |host| host.state = HostState::InService)?;
    for moved in moved {
        return_name(state, id, name, moved)?;
    }
    state.cancel_scheduled_drain(id);
    Ok(1)
}

/// Undoes a drain's move of one MX name when the host resumes, unless the name was moved again in
/// the meantime.
fn return_name(state: &mut State, id: HostId, host: &str, moved: MovedName) -> CommandResult {
    let MovedName { name, was_here, before, home, to } = moved;
    let now = state.clock;
    let Some(row) = state.names.get(&name) else { return Ok(0) };
    // An MX name that was moved again after the drain returns only if this host is its home.
    let belongs_here = row.home == id || row.desired_host() == Some(to);
    if !belongs_here || row.desired_host().is_none() {
        return Ok(0);
    }
    let was_leaving = before.as_ref().is_some_and(|before| before.to != Some(id));
    let is_ahead = before.as_ref().is_some_and(|before| before.starts_at > now);
    if was_leaving && !is_ahead {
        return Ok(0); // it would have left by now
    }
    let interim = if was_here { Some(id) } else { row.desired_host_at(now) };
    let is_there = row.desired_host() == Some(id);
    let is_usable = |host: &Host| host.is_in_service() && !host.addresses.is_empty();
    let is_still_planned = |before: &PendingMove| {
        is_ahead && before.to.and_then(|to| state.hosts.get(to)).is_some_and(is_usable)
    };
    let rehome = before.as_ref().is_some_and(|before| before.rehome) && !was_leaving;
    let later = before.filter(is_still_planned);
    state.hosts.require_mx_target(host)?;
    edit(state, &name, |row, now| match later {
        Some(later) => {
            if was_leaving && later.rehome && row.home == to {
                row.home = home; // the drain changed it before its date
            }
            row.point_until(interim, &later, now);
        }
        None if is_there => {}
        None => row.point(Some(id), now, rehome, now),
    })
}
