//! Plans, schedules and begins the drain of a host.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_base::system::clock::wall_time;
use mxfleet_state::State;
use mxfleet_state::hosts::HostCommand;
use mxfleet_state::plan::{Fleet, Move, Plan};
use mxfleet_state::schedule::ScheduleCommand;
use mxfleet_util::{Ticks, UnixTime};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::votes::quorum_objection;
use crate::availability::{Availability, confirmed_availability, members};
use crate::names::{LoadRow, load_rows};
use crate::protocol::{ApiError, CallOptions, Changed};
use crate::redundancy::single_points_of_failure;
use crate::{Admin, Answer};

/// How often the leader looks for a drain whose date has come.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The actor of a scheduled drain in the audit log.
const ACTOR: &str = "schedule";

/// What a drain would do if it began now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainPlan {
    /// The new hosts of the MX names.
    pub moves: Vec<Move>,
    /// The load of each host before and after the moves.
    pub loads: Vec<LoadRow>,
    /// The single points of failure that the fleet has afterward.
    pub warnings: Vec<String>,
}

/// The drain of the host `name`, now or at `starts_at`.
pub(super) struct Drain {
    pub(super) name: String,
    pub(super) starts_at: Option<UnixTime>,
    pub(super) deadline: Option<UnixTime>,
}

impl Drain {
    /// Tries the drain on a copy of the state, so that it fails as the real one would.
    pub(super) async fn plan(&self, admin: &Admin) -> Answer<DrainPlan> {
        let plan = plan_name_moves(admin, &self.name).await?;
        let mut after = State::clone(&*admin.current_state().await?);
        if let Some(schedule) = self.schedule() {
            after.try_out(&schedule.into())?;
        }
        after.try_out(&self.begin(&plan).into())?;
        let warnings =
            single_points_of_failure(&after).map(|it| format!("afterward, {}", it.cause));
        let warnings = warnings.collect();
        Ok(DrainPlan { loads: load_rows(&plan), moves: plan.moves, warnings })
    }

    pub(super) async fn run(&self, admin: &Admin, options: &CallOptions) -> Answer<Changed> {
        if let Some(schedule) = self.schedule() {
            let warnings = self.plan(admin).await?.warnings;
            return Ok(admin.change(schedule, options).await?.warn(warnings));
        }
        let plan = plan_name_moves(admin, &self.name).await?;
        take_out_of_service(admin, self.begin(&plan), options).await
    }

    fn schedule(&self) -> Option<ScheduleCommand> {
        let (name, deadline) = (self.name.clone(), self.deadline);
        Some(ScheduleCommand::Drain { name, starts_at: self.starts_at?, deadline })
    }

    fn begin(&self, plan: &Plan) -> HostCommand {
        let (name, deadline) = (self.name.clone(), self.deadline);
        HostCommand::Drain { name, deadline, moves: new_hosts(plan) }
    }
}

/// Takes a host out of service, and warns if the fleet is left with too little redundancy.
pub(super) async fn take_out_of_service(
    admin: &Admin,
    command: HostCommand,
    options: &CallOptions,
) -> Answer<Changed> {
    let changed = admin.change(command, options).await?;
    Ok(changed.warn(single_points_of_failure(&admin.view()).map(|problem| problem.cause)))
}

/// Plans a new host for each MX name of the leaving `host`. Fails if the fleet would have no quorum
/// without the host.
pub(super) async fn plan_name_moves(admin: &Admin, host: &str) -> Answer<Plan> {
    let availability = confirmed_availability(admin, |other| other != host).await?;
    let (state, members) = (admin.view(), members(admin).await?);
    if let Some(objection) = quorum_objection(&state, &members, host) {
        return Err(ApiError::conflict(objection));
    }
    // The state refuses a plan without moves, and names the reason.
    let none = || Plan { moves: Vec::new(), loads: Vec::new() };
    Ok(plan_with(&state, &availability, host).unwrap_or_else(none))
}

/// Plans the moves to the hosts that are up. Returns `None` if no host can take an MX name.
pub(super) fn plan_with(state: &State, availability: &Availability, host: &str) -> Option<Plan> {
    availability.without_down(Fleet::for_drain(state, host, wall_time())).drain(host)
}

pub(super) fn new_hosts(plan: &Plan) -> Vec<(String, String)> {
    plan.moves.iter().map(|step| (step.name.clone(), step.to.clone())).collect()
}

/// Begins each scheduled drain at its date, while this node is the leader. The moves are planned
/// only then, because hosts may have come and gone.
pub fn begin_scheduled_drains(admin: Arc<Admin>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let options = CallOptions { actor: ACTOR.to_owned(), ..CallOptions::default() };
        let mut ticks = Ticks::new(CHECK_EVERY);
        while ticks.tick().await {
            // A time server that is wrong for a while must not take a host out of service.
            for drain in due(&admin.view(), admin.cluster.settled_time(wall_time())) {
                // `host show` and the console say what a drain that is overdue waits for.
                if admin.cluster.acts_for_fleet()
                    && let Err(error) = drain.run(&admin, &options).await
                {
                    tracing::debug!(%error, host = drain.name, "cannot begin the drain yet");
                }
            }
        }
    })
}

fn due(state: &State, now: UnixTime) -> Vec<Drain> {
    let due = state.hosts().iter().filter_map(|host| {
        let row = state.scheduled_drain(host).filter(|row| row.starts_at <= now)?;
        // A deadline that has passed must not prevent the drain.
        let deadline = row.deadline.filter(|deadline| *deadline > now);
        Some(Drain { name: host.name.clone(), starts_at: None, deadline })
    });
    due.collect()
}
