//! The one word that sums up a host, for the command line, the console and the status page.

use mxfleet_cluster::MemberState;
use mxfleet_service::health::Severity;
use mxfleet_state::State;
use mxfleet_state::hosts::{Host, HostState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whether a host is in service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ServiceState {
    #[serde(rename = "in service")]
    InService,
    /// The host is in service but unreachable, so other hosts deliver their copies of its mail.
    Lost,
    Draining,
    Retired,
}

impl ServiceState {
    /// Returns what the replicated state has about `host`.
    pub fn of(state: &State, host: &Host) -> Self {
        match host.state {
            HostState::InService if state.losses().epoch(host.id).is_some() => Self::Lost,
            HostState::InService => Self::InService,
            HostState::Draining(_) => Self::Draining,
            HostState::Retired { .. } => Self::Retired,
        }
    }
}

/// The most important fact about a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostStatus {
    Retired,
    Lost,
    /// The host answers, and reports a problem.
    Unhealthy(Severity),
    Down,
    Draining,
    /// Nobody can report whether the host answers, for example during an election.
    Unknown,
    InService,
}

impl HostStatus {
    /// Sums up the state of a host, whether it answers, and the worst of the `problem`s to show.
    pub fn of(state: ServiceState, answers: MemberState, problem: Option<Severity>) -> Self {
        match (state, answers, problem) {
            (ServiceState::Retired, ..) => Self::Retired,
            (ServiceState::Lost, ..) => Self::Lost,
            (.., Some(severity)) => Self::Unhealthy(severity),
            (_, MemberState::Down, None) => Self::Down,
            (ServiceState::Draining, ..) => Self::Draining,
            (ServiceState::InService, MemberState::Unknown, None) => Self::Unknown,
            (ServiceState::InService, MemberState::Up, None) => Self::InService,
        }
    }

    /// Returns the word that operators see.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Retired => "retired",
            Self::Lost => "lost",
            Self::Unhealthy(severity) => severity.as_str(),
            Self::Down => "down",
            Self::Draining => "draining",
            Self::Unknown => "unknown",
            Self::InService => "in service",
        }
    }
}
