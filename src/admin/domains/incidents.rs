//! The incidents and the maintenance windows of a domain's servers, in the admin API.

use mxfleet_cluster::{Cause, Incident, IncidentCommand, MaintenanceWindow, ProblemKind, UnixTime};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::super::protocol::{ApiError, CallOptions, Changed};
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

/// An announced maintenance window of a customer's servers, during which mail stays queued.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceRow {
    /// When the maintenance starts.
    pub starts: String,
    /// When the maintenance ends.
    pub ends: String,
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

impl MaintenanceRow {
    pub(super) fn new(window: MaintenanceWindow) -> Self {
        Self { starts: to_rfc3339(window.starts_at), ends: to_rfc3339(window.ends_at) }
    }
}

/// Schedules maintenance of a domain or, if `is_over`, ends it and delivers the waiting mail.
pub(super) async fn set_maintenance(
    admin: &Admin,
    domain: &str,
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
    let command = IncidentCommand::SetMaintenance { domains: vec![domain.to_owned()], window };
    let changed = admin.change(command, options).await?;
    if window.is_none()
        && let Some(row) = admin.view().domains().get(domain)
    {
        admin.portal.deliver_now(&row.customer).await;
    }
    Ok(changed)
}
