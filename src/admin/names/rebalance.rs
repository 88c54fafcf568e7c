//! Spreads the load over the hosts by moving MX names.

use mxfleet_base::system::clock::{format_exact_time, wall_time};
use mxfleet_state::State;
use mxfleet_state::hosts::{Host, HostState};
use mxfleet_state::names::NameCommand;
use mxfleet_state::plan::{Fleet, Move, Plan};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::super::availability::{Availability, confirmed_availability};
use super::super::protocol::{ApiError, CallOptions};
use super::super::{Admin, Answer};

/// The plan or the result of `name rebalance`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RebalanceRow {
    /// Whether the moves have begun; `false` for a dry run.
    pub done: bool,
    /// The moves of MX names that balance the load.
    pub moves: Vec<Move>,
    /// The load of each host before and after the moves.
    pub loads: Vec<LoadRow>,
    /// The number of customers that get more MX names, because they have too few.
    pub customers: u64,
    /// Hosts in service that can get no names now, each with the reason.
    pub left_out: Vec<String>,
}

/// The load of a host before and after a change, as a weight for balancing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoadRow {
    /// The name of the host.
    pub host: String,
    /// The host's current load.
    pub before: u64,
    /// The host's load after the change.
    pub after: u64,
}

pub(super) async fn rebalance(
    admin: &Admin,
    dry_run: bool,
    options: &CallOptions,
) -> Answer<RebalanceRow> {
    // A survey comes first, because the load of a name depends on the customers that really use it.
    // A dry run skips the survey, so that it needs no quorum.
    if !dry_run {
        admin.surveyor.record(&admin.survey().await?).await?;
    }
    let (state, now) = (admin.view(), wall_time());
    let serves = |name: &str| {
        state.hosts().named(name).is_some_and(|host| host.state == HostState::InService)
    };
    let availability = confirmed_availability(admin, serves).await?;
    let fleet = availability.without_down(Fleet::planned(&state, now));
    let plan = fleet.rebalance().ok_or_else(|| {
        ApiError::conflict(
            "no host can take MX names: one must be in service, answer, and have an address \
             (`mxfleet host set NAME --address ADDRESS`)",
        )
    })?;
    let mut customers = state.names().customers_with_too_few().count() as u64;
    if !dry_run {
        if customers > 0 {
            customers = admin.propose(NameCommand::AssignMissing, options).await?;
        }
        let moves = plan.moves.iter().map(|step| (step.name.clone(), step.to.clone()));
        let moves: Vec<_> = moves.collect();
        if !moves.is_empty() {
            let point = NameCommand::Point { moves, starts_at: None, rehome: true };
            admin.propose(point, &options.for_next_change()).await?;
        }
    }
    let unusable = state.hosts().iter().zip(&fleet.hosts).filter(|(_, host)| !host.usable);
    let left_out = unusable.filter_map(|(host, _)| why_left_out(&state, host, &availability));
    let (moves, loads, left_out) = (plan.moves.clone(), load_rows(&plan), left_out.collect());
    Ok(RebalanceRow { done: !dry_run, moves, loads, customers, left_out })
}

/// Explains why `host` can get no MX names now. Returns `None` if it is out of service.
fn why_left_out(state: &State, host: &Host, availability: &Availability) -> Option<String> {
    let name = &host.name;
    let why = if availability.is_down(name) {
        "it does not answer".to_owned()
    } else if host.addresses.is_empty() {
        format!("it has no address; run `mxfleet host set {name} --address ADDRESS`")
    } else {
        format!(
            "customers have until {} to allow its addresses (delivery.address_notice); run this \
             command again then",
            format_exact_time(state.address_notice_ends_at(host))
        )
    };
    (host.state == HostState::InService).then(|| format!("{name} gets no MX name now: {why}"))
}

pub(crate) fn load_rows(plan: &Plan) -> Vec<LoadRow> {
    let row = |(host, before, after): &(String, u64, u64)| LoadRow {
        host: host.clone(),
        before: *before,
        after: *after,
    };
    plan.loads.iter().map(row).collect()
}
