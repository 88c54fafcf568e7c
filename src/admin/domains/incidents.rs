//! The incidents and the maintenance windows of a domain's servers, in the admin API.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use mxfleet_base::system::clock::format_time;
use mxfleet_state::State;
use mxfleet_state::domains::Domain;
use mxfleet_state::incidents::{Cause, Incident, IncidentCommand, MaintenanceWindow, ProblemKind};
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::super::protocol::{ApiError, CallOptions, Changed};
use super::super::queue::retry_customer;
use super::super::time::to_rfc3339;
use super::super::{Admin, Answer};

/// An open incident: a problem that delays delivery to a domain's servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IncidentRow {
    pub problem: ProblemKind,
    pub cause: Cause,
    /// When the incident began.
    pub since: String,
    /// The server's last reply, or why it cannot be reached.
    pub reply: String,
    /// The hosts of the fleet that have the problem.
    pub failing_hosts: Vec<String>,
    /// The hosts of the fleet that can deliver to the domain.
    pub working_hosts: Vec<String>,
}

impl IncidentRow {
    pub(super) fn new(incident: &Incident<'_>) -> Self {
        let names = |hosts: &[&str]| hosts.iter().map(ToString::to_string).collect();
        Self {
            problem: incident.kind,
            cause: incident.cause,
            since: to_rfc3339(incident.since),
            reply: incident.reply.to_owned(),
            failing_hosts: names(&incident.failing),
            working_hosts: names(&incident.working),
        }
    }
}

/// Schedules maintenance of `domains` or, if `is_over`, ends it and delivers the waiting mail.
pub(super) async fn set_maintenance(
    admin: &Admin,
    domains: Vec<String>,
    starts_at: Option<UnixTime>,
    ends_at: Option<UnixTime>,
    is_over: bool,
    options: &CallOptions,
) -> Answer<Changed> {
    if !is_over && ends_at.is_none() {
        return Err(ApiError::invalid("set either `over`, or `ends` and optionally `starts`"));
    }
    let starts_at = starts_at.unwrap_or_else(|| admin.now().time());
    let window =
        ends_at.filter(|_| !is_over).map(|ends_at| MaintenanceWindow { starts_at, ends_at });
    if window.is_some() {
        check_aliases(&admin.view(), &domains)?;
    }
    let now = admin.now().time();
    let old = domains.iter().filter_map(|domain| admin.view().incidents().maintenance(domain));
    // A window that keeps its start is only prolonged or shortened.
    let replaced =
        old.filter(|old| window.is_some() && old.ends_at > now && old.starts_at != starts_at);
    let replaced = BTreeSet::from_iter(replaced.map(|old| (old.starts_at, old.ends_at)));
    let command = IncidentCommand::SetMaintenance { domains: domains.clone(), window };
    let changed = admin.change(command, options).await?;
    let was_running = replaced.iter().any(|(starts_at, _)| *starts_at <= now);
    if window.is_none() || was_running && starts_at > now {
        let state = admin.view();
        let rows = domains.iter().filter_map(|domain| state.domains().get(domain));
        let customers: BTreeSet<&str> = rows.map(|row| row.customer.as_str()).collect();
        for done in join_all(customers.into_iter().map(|id| retry_customer(admin, id))).await {
            for problem in done.problems {
                tracing::warn!("cannot start a customer's delivery: {problem}");
            }
        }
    }
    Ok(changed.warn(replaced.into_iter().map(|(starts_at, ends_at)| {
        let (from, to) = (format_time(starts_at), format_time(ends_at));
        let effect = if starts_at <= now { "ends now" } else { "is canceled" };
        format!("this replaces the maintenance from {from} to {to}, which {effect}")
    })))
}

/// Refuses an alias without its target, because only the maintenance of the target holds its mail.
fn check_aliases(state: &State, domains: &[String]) -> Answer<()> {
    for name in domains {
        if let Some(target) = state.domains().get(name).and_then(Domain::alias_of)
            && !domains.iter().any(|other| other == target)
        {
            return Err(ApiError::invalid(format!(
                "{name} is an alias of {target}: announce the maintenance of that domain"
            )));
        }
    }
    Ok(())
}
