//! Finds out which hosts are up, as seen by the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use mxfleet_cluster::{Member, MemberState};
use mxfleet_state::plan::Fleet;
use mxfleet_state::{HostId, State};
use tokio::time::{Instant, sleep};

use super::Admin;
use super::protocol::ApiError;

/// The time that a new leader needs to make contact with every running host.
pub(super) const DETECTION_TIME: Duration = Duration::from_secs(3);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Whether each host is up as seen by the leader, by host name.
pub(super) struct Availability(pub(super) BTreeMap<String, MemberState>);

impl Availability {
    pub(super) fn of(members: &[Member]) -> Self {
        Self(members.iter().map(|member| (member.name.clone(), member.state)).collect())
    }

    pub(super) fn state(&self, host: &str) -> MemberState {
        self.0.get(host).copied().unwrap_or(MemberState::Unknown)
    }

    pub(super) fn is_down(&self, host: &str) -> bool {
        self.state(host) == MemberState::Down
    }

    /// Marks the hosts that are down as unusable in `fleet`, so that the planner moves no MX names
    /// to them.
    pub(super) fn without_down(&self, mut fleet: Fleet) -> Fleet {
        for host in fleet.hosts.iter_mut().filter(|host| self.is_down(&host.name)) {
            host.usable = false;
        }
        fleet
    }
}

/// Returns the members of the fleet, with their state as seen by the leader.
pub(super) async fn members(admin: &Admin) -> Result<Vec<Member>, ApiError> {
    let members = admin.cluster.members().await;
    members.map_err(|error| ApiError::unavailable(format!("cannot list the members: {error}")))
}

/// Returns which hosts are up, without waiting to confirm that the others are down.
pub(super) async fn availability(admin: &Admin) -> Result<Availability, ApiError> {
    Ok(Availability::of(&members(admin).await?))
}

/// Returns which hosts are up, reliably enough for a decision. If a host that `matters` seems to be
/// down, waits briefly, because a new leader may not have reached it yet. Fails if there is no
/// leader.
pub(super) async fn confirmed_availability(
    admin: &Admin,
    matters: impl Fn(&str) -> bool,
) -> Result<Availability, ApiError> {
    let deadline = Instant::now() + DETECTION_TIME;
    loop {
        let availability = availability(admin).await?;
        let any =
            |wanted| availability.0.iter().any(|(host, state)| matters(host) && *state == wanted);
        let is_unknown = any(MemberState::Unknown);
        if !is_unknown && !any(MemberState::Down) {
            return Ok(availability);
        }
        if Instant::now() >= deadline {
            return if is_unknown { Err(no_leader()) } else { Ok(availability) };
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Fails if `host` is down, so that no MX name is pointed to it.
pub(super) async fn require_up(admin: &Admin, host: &str) -> Result<(), ApiError> {
    if !confirmed_availability(admin, |name| name == host).await?.is_down(host) {
        return Ok(());
    }
    Err(ApiError::conflict(format!(
        "host {host} does not answer, so mail to its MX names would be delayed or lost; start it, \
         or choose another host"
    )))
}

pub(super) fn no_leader() -> ApiError {
    ApiError::unavailable(
        "the fleet has no leader, so it is unknown which hosts answer; try again when `mxfleet \
         cluster status` shows one",
    )
}

/// Returns the name of a host, or "a removed host" if the ID is unknown.
pub(super) fn host_name(state: &State, id: HostId) -> String {
    state.hosts().get(id).map_or("a removed host", |host| &host.name).to_owned()
}
