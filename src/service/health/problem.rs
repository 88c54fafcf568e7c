//! What can be wrong with a host, and what that means for mail.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The subject of a problem.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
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
    // Only `mxfleet doctor` checks the following.
    Tls,
    Clock,
    Address,
    Route,
    Notification,
    Name,
    Token,
}

impl Check {
    /// The name in metrics and in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Port => "port",
            Self::Disk => "disk",
            Self::Filter => "filter",
            Self::Resolver => "resolver",
            Self::Copies => "copies",
            Self::Delivery => "delivery",
            Self::Cluster => "cluster",
            Self::Configuration => "configuration",
            Self::Network => "network",
            Self::Tls => "tls",
            Self::Clock => "clock",
            Self::Address => "address",
            Self::Route => "route",
            Self::Notification => "notification",
            Self::Name => "name",
            Self::Token => "token",
        }
    }
}

/// What a problem means for mail, the worst first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The host does not accept mail.
    Failing,
    /// It accepts mail, but delivers none.
    Paused,
    /// Mail flows, but not everything works as it should.
    Degraded,
}

impl Severity {
    /// The name in metrics and in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::Paused => "paused",
            Self::Degraded => "degraded",
        }
    }
}

/// Something that an operator should correct.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    pub severity: Severity,
    pub check: Check,
    /// What is wrong. It may name files and addresses, so it is not for the public.
    pub cause: String,
    /// What to do about it.
    pub remedy: String,
}

impl Severity {
    /// A problem of this severity.
    pub fn of(self, check: Check, cause: impl Into<String>, remedy: impl Into<String>) -> Problem {
        Problem { severity: self, check, cause: cause.into(), remedy: remedy.into() }
    }
}

/// The health of a host. Every page, probe and alert shows this one value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostHealth {
    /// The worst first; none if the host is healthy.
    pub problems: Vec<Problem>,
    /// It has lately turned clients away, for lack of processor time or of sessions. Senders can
    /// cause that, so it is no problem of its health.
    pub is_shedding_load: bool,
    /// The domains whose unknown recipients it has lately deferred, because of a dictionary attack.
    /// At most 50 are listed.
    pub attacked_domains: Vec<String>,
}

impl HostHealth {
    /// The severity of the worst problem.
    pub fn severity(&self) -> Option<Severity> {
        self.problems.first().map(|problem| problem.severity)
    }

    /// Whether the host does not accept mail.
    pub fn is_failing(&self) -> bool {
        self.severity() == Some(Severity::Failing)
    }

    /// Whether mail that is sent to the host reaches its recipients.
    pub fn relays(&self) -> bool {
        self.severity().is_none_or(|severity| severity == Severity::Degraded)
    }

    /// The value in one word.
    pub fn word(&self) -> &'static str {
        self.severity().map_or("healthy", Severity::as_str)
    }
}
