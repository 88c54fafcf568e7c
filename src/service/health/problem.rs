//! What can be wrong with a host, and what that means for mail.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

/// The check that found a problem, named after what it examines.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Check {
    Port,
    Disk,
    Filter,
    Resolver,
    Copies,
    Delivery,
    Cluster,
    Configuration,
    Network,
    // Only `mxfleet doctor` runs the checks from `Tls` on.
    Tls,
    Clock,
    Address,
    Route,
    Notification,
    Name,
    Token,
}

impl Check {
    /// Returns the name of the check in metrics and JSON.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// How a problem affects mail. The values are ordered from worst to mildest.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Severity {
    /// The host does not accept mail.
    Failing,
    /// The host accepts mail, but delivers none.
    Paused,
    /// Mail flows, but not everything works as it should.
    Degraded,
}

impl Severity {
    /// Returns the name of the severity in metrics and JSON.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Something that an operator should correct.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    pub severity: Severity,
    pub check: Check,
    /// A description of the problem. It may name files and addresses, so it must not be made
    /// public.
    pub cause: String,
    /// What an operator should do to correct the problem.
    pub remedy: String,
}

impl Severity {
    /// Creates a problem of this severity.
    pub fn problem(
        self,
        check: Check,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Problem {
        Problem { severity: self, check, cause: cause.into(), remedy: remedy.into() }
    }
}

/// The health of a host. Every page, probe and alert shows this one value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostHealth {
    /// The host's problems, worst first; empty if the host is healthy.
    pub problems: Vec<Problem>,
    /// Whether the host has recently turned clients away for lack of processor time or sessions.
    /// Senders can cause that, so it does not count as a health problem.
    pub is_shedding_load: bool,
    /// The domains whose unknown recipients the host has recently deferred because of a dictionary
    /// attack. At most 50 are listed.
    pub attacked_domains: Vec<String>,
}

impl HostHealth {
    /// Returns the severity of the worst problem, or `None` if the host is healthy.
    pub fn severity(&self) -> Option<Severity> {
        self.problems.first().map(|problem| problem.severity)
    }

    /// Returns whether a problem keeps the host from accepting mail.
    pub fn is_failing(&self) -> bool {
        self.severity() == Some(Severity::Failing)
    }

    /// Returns whether the host both accepts and delivers mail.
    pub fn is_relaying(&self) -> bool {
        self.severity().is_none_or(|severity| severity == Severity::Degraded)
    }

    /// Returns `healthy`, `degraded`, `paused` or `failing`.
    pub fn status_label(&self) -> &'static str {
        self.severity().map_or("healthy", Severity::as_str)
    }
}
