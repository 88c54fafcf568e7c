//! Whether hosts answer the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use mxfleet_cluster::{Fleet, HostId, Member, MemberState, State};
use tokio::time::{Instant, sleep};

use super::Admin;
use super::protocol::ApiError;

/// A new leader has contact with every running host after this time.
pub(super) const DETECTION: Duration = Duration::from_secs(3);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The state of each host by name.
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

    /// The fleet for the planner, which must not move MX names to a host that is down.
    pub(super) fn without_down(&self, mut fleet: Fleet) -> Fleet {
        for host in fleet.hosts.iter_mut().filter(|host| self.is_down(&host.name)) {
            host.usable = false;
        }
        fleet
    }
}

/// The members of the fleet, with their state as seen by the leader.
pub(super) async fn members(admin: &Admin) -> Result<Vec<Member>, ApiError> {
    let members = admin.cluster.members().await;
    members.map_err(|error| ApiError::unavailable(format!("cannot list the members: {error}")))
}

/// Which hosts answer, at first sight.
pub(super) async fn availability(admin: &Admin) -> Result<Availability, ApiError> {
    Ok(Availability::of(&members(admin).await?))
}

/// Which hosts answer, for a decision. If a host that `matters` seems to be down, this waits a
/// moment, because a new leader may not be in contact with it yet. It is an error if there is no
/// leader.
pub(super) async fn current_availability(
    admin: &Admin,
    matters: impl Fn(&str) -> bool,
) -> Result<Availability, ApiError> {
    let deadline = Instant::now() + DETECTION;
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

/// Refuse a host that does not answer as the target of an MX name.
pub(super) async fn require_up(admin: &Admin, host: &str) -> Result<(), ApiError> {
    if !current_availability(admin, |name| name == host).await?.is_down(host) {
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

/// The name of a host, also if it was removed.
pub(super) fn host_name(state: &State, id: HostId) -> String {
    state.hosts().get(id).map_or("a removed host", |host| &host.name).to_owned()
}
