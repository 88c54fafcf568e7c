//! Removes a host that was stolen or broken into, whether it still runs or not.

use std::time::Duration;

use mxfleet_cluster::{Member, MemberRole, MemberState, ProposeError, timers};
use mxfleet_state::Command;
use mxfleet_state::hosts::{ClusterCommand, HostCommand, HostState};
use tokio::time::{Instant, sleep};

use super::super::availability::{POLL_INTERVAL, members};
use super::super::protocol::{ApiError, CallOptions, Changed};
use super::super::{Admin, Answer, changed, request};
use super::{new_hosts, plan_name_moves};

/// The time limit for the removal, which allows for a leader to step down, an election, and a
/// change of voters.
const TIMEOUT: Duration = timers::round_trips(100);

/// Moves the MX names of a host away, removes the host, and revokes all tokens, links and sessions.
pub(crate) async fn remove_compromised(
    admin: &Admin,
    name: String,
    options: &CallOptions,
) -> Answer<Changed> {
    if name == admin.node {
        return Err(ApiError::invalid(format!("this is {name}; run the command on another host")));
    }
    let deadline = Instant::now() + TIMEOUT;
    let state = admin.current_state().await.map_err(with_recovery_hint)?;
    let host = state.hosts().named(&name);
    let host = host.ok_or_else(|| ApiError::no_such("host", &name, "host list"))?;
    if !matches!(host.state, HostState::Retired { .. }) {
        let moves = new_hosts(&plan_name_moves(admin, &name).await.map_err(with_recovery_hint)?);
        let retire = HostCommand::Retire { name: name.clone(), force: true, moves };
        propose_until(admin, retire.into(), &options.for_next_change(), deadline).await?;
    }
    // The removal needs a quorum without the stolen host. In a fleet of two, the other host cannot
    // even revoke its vote alone.
    while !has_quorum_without(&members(admin).await?, &name) {
        if Instant::now() >= deadline {
            return Err(with_recovery_hint(ApiError::conflict(format!(
                "{name} is retired but not removed, because the fleet has no quorum without it"
            ))));
        }
        sleep(POLL_INTERVAL).await;
    }
    let command = Command::from(ClusterCommand::RemoveCompromised { name });
    propose_until(admin, command, options, deadline).await?;
    Ok(changed(1))
}

/// Retries `command` until it is applied or refused, or `deadline` passes. If the stolen host is
/// the leader, it steps down partway through.
async fn propose_until(
    admin: &Admin,
    command: Command,
    options: &CallOptions,
    deadline: Instant,
) -> Answer<u64> {
    let request = request(command, options);
    loop {
        match admin.cluster.propose(request.clone()).await {
            Err(ProposeError::NoQuorum | ProposeError::Unknown { .. })
                if Instant::now() < deadline => {}
            decided => return Ok(decided??),
        }
    }
}

/// Returns whether the running voters other than `name` are a majority of all voters.
fn has_quorum_without(members: &[Member], name: &str) -> bool {
    let voters = || members.iter().filter(|member| member.role == MemberRole::Voter);
    let others = voters().filter(|member| member.name != name && member.state == MemberState::Up);
    2 * others.count() > voters().count()
}

fn with_recovery_hint(mut error: ApiError) -> ApiError {
    error.error += ". If too few other hosts can be started, block the stolen host in the \
        firewall, and continue with `mxfleet cluster recover`";
    error
}
