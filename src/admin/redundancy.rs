//! Finds the single points of failure that the fleet will have once all drains and moves are done.
//! This module does no I/O.

use mxfleet_service::health::Severity::Degraded;
use mxfleet_service::health::{Check, Problem};
use mxfleet_state::names::MxName;
use mxfleet_state::{State, abbreviated_list, settings};

/// Returns the fleet's single points of failure. A fleet of one host is not reported, because its
/// operator chose to have no redundancy.
pub(crate) fn single_points_of_failure(state: &State) -> impl Iterator<Item = Problem> + use<> {
    two_voters_problem(state).into_iter().chain(names_on_one_host(state))
}

fn two_voters_problem(state: &State) -> Option<Problem> {
    let hosts = state.hosts().iter().filter(|host| host.is_in_service()).count() as u64;
    let cause = "only two voters are in service: if one fails, there is no quorum, so nothing can be \
                 changed, and the other one takes over neither its queue nor its MX names";
    (hosts.min(state.settings().get(settings::cluster::VOTERS_MAX)) == 2)
        .then(|| Degraded.problem(Check::Cluster, cause, "Add a third host."))
}

/// Returns a problem if some customers have all their MX names on one host, so that their mail
/// waits at the senders if that host fails.
pub(crate) fn names_on_one_host(state: &State) -> Option<Problem> {
    let customers = state.names().customers_on_one_host();
    let (count, some) = (customers.len(), abbreviated_list(&customers));
    let is_moving =
        |row: &MxName| row.observed_host.is_some_and(|it| Some(it) != row.desired_host());
    let who = match (count, state.names().iter().any(is_moving)) {
        (1, false) => "customer has",
        (1, true) => "customer will have",
        (_, false) => "customers have",
        (_, true) => "customers will have",
    };
    let cause = format!("{count} {who} all MX names on one host, and no mail if it fails: {some}");
    let remedy = "Move a name to another host, on the page Hosts or with `mxfleet name point`.";
    (count > 0).then(|| Degraded.problem(Check::Name, cause, remedy))
}
