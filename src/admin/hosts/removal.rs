//! Checks whether a host can be removed permanently.

use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{Member, MemberRole, MemberState};
use mxfleet_state::hosts::{HostCommand, HostState};
use tokio::time::{Instant, sleep};

use super::super::Admin;
use super::super::availability::{DETECTION_TIME, POLL_INTERVAL, members, no_leader};
use super::super::protocol::{ApiError, CallOptions};

/// Refuses to remove a host that could still transfer its mail or its trace, or whose vote may be
/// needed. Waits briefly, so that a host that has just been lost is detected as down.
pub(crate) async fn check_removal(admin: &Admin, name: &str, force: bool) -> Result<(), ApiError> {
    let state = admin.view();
    let host = state.hosts().named(name);
    let is_retired = host.is_some_and(|host| matches!(host.state, HostState::Retired { .. }));
    if host.is_none() || !force && !is_retired {
        return Ok(()); // the state refuses it, with the reason
    }
    let deadline = Instant::now() + 2 * DETECTION_TIME;
    loop {
        let members = members(admin).await?;
        let member = members.iter().find(|member| member.name == name);
        let mut found = member.and_then(|member| removal_error(member, is_retired));
        if let Some(member) = member.filter(|member| member.state == MemberState::Up)
            && found.is_none()
            && !force
        {
            found = trace_objection(admin, member).await;
        }
        match found {
            None => return Ok(()),
            Some(objection) if Instant::now() >= deadline => return Err(objection),
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Moves away the MX names that still lead to a lost host, before its forced removal.
pub(crate) async fn move_names_of_lost(
    admin: &Admin,
    name: &str,
    options: &CallOptions,
) -> Result<(), ApiError> {
    let state = admin.view();
    let has_names = state.hosts().named(name).is_some_and(|host| {
        !matches!(host.state, HostState::Retired { .. })
            && state.names().leading_to(host.id, wall_time()).next().is_some()
    });
    if has_names {
        let moves = super::new_hosts(&super::plan_name_moves(admin, name).await?);
        let retire = HostCommand::Retire { name: name.to_owned(), force: true, moves };
        admin.propose(retire, options).await?;
    }
    Ok(())
}

/// Returns an error if `member` has yet to hand over its trace, as after a forced retirement.
async fn trace_objection(admin: &Admin, member: &Member) -> Option<ApiError> {
    let (trace_log, id) = (&admin.trace.local().trace_log, member.id);
    let is_drained =
        admin.view().trace_log().tenures().any(|host| host.id == id && host.is_drained);
    if is_drained
        && trace_log.best_replicas(&[id]).await.get(&id).is_some_and(|s| s.coverage.is_some())
    {
        return None;
    }
    let what = trace_log.hand_over(id).await?;
    Some(ApiError::conflict(format!(
        "host {} has not handed over its trace, and waits for {what}; try again later, or use \
         --force: then records may be lost",
        member.name
    )))
}

fn removal_error(member: &Member, is_retired: bool) -> Option<ApiError> {
    let name = &member.name;
    let objection = match (member.state, is_retired) {
        (MemberState::Down, _) => return None,
        (MemberState::Unknown, _) => return Some(no_leader()),
        (_, true) if member.role != MemberRole::Voter => return None,
        (_, true) => format!(
            "host {name} is still a voter; `mxfleet host show {name}` shows what its vote waits for"
        ),
        (_, false) => format!(
            "host {name} answers, so it is not lost; run `mxfleet host drain {name}`, which \
             retires it when it is empty; if it was stolen, use --compromised"
        ),
    };
    Some(ApiError::conflict(objection))
}
