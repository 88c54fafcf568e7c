//! Incidents: faults of customers' servers that keep mail waiting.
//!
//! Each host reports the servers that it cannot deliver to. About a server that another host
//! reports, it also reports that it works. `queries.rs` derives the incidents and their causes from
//! the reports of all hosts; they are not stored. `outages.rs` keeps their history.
//!
//! A report is repeated before it expires, so those of a lost host disappear.

mod commands;
mod detours;
pub(super) mod maintenance;
mod notifications;
pub(super) mod outages;
mod queries;
#[cfg(test)]
mod tests;

use crate::clocks::UnixTime;
use crate::state::HostId;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use commands::IncidentCommand;
pub use detours::Detour;
pub use maintenance::MaintenanceWindow;
pub use notifications::IncidentNotifications;
pub use outages::{OUTAGE_DAYS, Outage, OutagesView, WaitedMail};
pub use queries::{Cause, Incident, IncidentsView, OwnReport};

use notifications::Notifications;

/// Domains with reports. If there are more, the cause is hardly the customers' servers.
const DOMAINS_MAX: usize = 5000;
/// A report expires after this time.
const REPORT_LIFETIME: Duration = Duration::from_mins(30);

/// What is wrong with a customer's server.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
    /// It does not answer, or closes every connection.
    Down,
    RejectsRelay,
    /// It accepts no recipient, although some are valid.
    RejectsRecipients,
    /// It takes very long to accept a message.
    Slow,
    /// The route or the MX records lead back to the fleet instead of to it.
    Loop,
    /// It answers, but lacks what its domain requires: TLS with a valid certificate, or XCLIENT.
    Incompatible,
    /// The host may not connect to its addresses, for example in a private network.
    Forbidden,
}

impl ProblemKind {
    /// The name in metrics and in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::RejectsRelay => "rejects_relay",
            Self::RejectsRecipients => "rejects_recipients",
            Self::Slow => "slow",
            Self::Loop => "loop",
            Self::Incompatible => "incompatible",
            Self::Forbidden => "forbidden",
        }
    }

    /// Whether the host gets no dialog with the server, so that a greeting disproves the problem.
    pub fn is_unreachable(self) -> bool {
        matches!(self, Self::Down | Self::Forbidden)
    }
}

/// A problem that one host has with a customer's server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerProblem {
    /// What is wrong.
    pub kind: ProblemKind,
    pub since: UnixTime,
    /// The server's last reply, or why it cannot be reached.
    pub reply: String,
}

/// What one host knows about the server of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Finding {
    /// It accepts mail.
    Works {
        /// When it last did so.
        at: UnixTime,
    },
    /// It does not.
    Fails(ServerProblem),
    /// It greets this host, which has no mail to show more.
    Greets {
        /// When it last did so.
        at: UnixTime,
    },
}

impl Finding {
    /// When the server last worked, as far as the host could see.
    pub fn worked_at(&self) -> Option<UnixTime> {
        match self {
            Self::Works { at } | Self::Greets { at } => Some(*at),
            Self::Fails(_) => None,
        }
    }
}

/// What a host reports about the server of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerReport {
    /// The domain, as lowercase A-label.
    pub domain: String,
    /// What it knows.
    pub finding: Finding,
}

/// The last report of a host about a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reported {
    at: UnixTime,
    finding: Finding,
}

impl Reported {
    fn is_current(&self, now: UnixTime) -> bool {
        now < self.at + REPORT_LIFETIME
    }

    /// Whether the server has worked since `since`.
    fn works_since(&self, since: UnixTime) -> bool {
        self.finding.worked_at() > Some(since)
    }

    fn problem(&self) -> Option<&ServerProblem> {
        match &self.finding {
            Finding::Fails(problem) => Some(problem),
            Finding::Works { .. } | Finding::Greets { .. } => None,
        }
    }
}

/// All reports about a domain. At least one is a problem.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct DomainReports {
    /// When the first problem began.
    since: UnixTime,
    /// By the host's ID.
    hosts: BTreeMap<HostId, Reported>,
}

/// The reports of all hosts, notifications to customers, and maintenance.
#[derive(Debug, Clone, Default)]
pub(super) struct Incidents {
    domains: Arc<BTreeMap<String, DomainReports>>,
    /// The number of customers' servers that each host delivers to.
    servers: Arc<BTreeMap<HostId, u64>>,
    notifications: Notifications,
    maintenance: Arc<BTreeMap<String, MaintenanceWindow>>,
}

/// A piece of the table in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum IncidentsPart {
    Domains(Vec<(String, DomainReports)>),
    Servers(Vec<(HostId, u64)>),
    Notifications(Vec<(String, IncidentNotifications)>),
    Maintenance(Vec<(String, MaintenanceWindow)>),
}

impl Incidents {
    /// After a restore, the reports of the old hosts count no more. That must not look like the end
    /// of the incidents that customers were notified of.
    pub(super) fn forget_notifications(&mut self) {
        self.notifications = Notifications::default();
    }

    /// Delete what has expired.
    pub(super) fn sweep(&mut self, now: UnixTime) {
        let is_old = |row: &DomainReports| row.hosts.values().any(|one| !one.is_current(now));
        if self.domains.values().any(is_old) {
            Arc::make_mut(&mut self.domains).retain(|_, row| {
                row.hosts.retain(|_, reported| reported.is_current(now));
                row.hosts.values().any(|reported| reported.problem().is_some())
            });
        }
        self.notifications.sweep(now);
        if self.maintenance.values().any(|window| window.ends_at <= now) {
            Arc::make_mut(&mut self.maintenance).retain(|_, window| window.ends_at > now);
        }
    }

    /// The fleet's time was set back to `now`. Hosts report again what still holds.
    pub(super) fn set_back(&mut self, now: UnixTime) {
        let is_past = |row: &DomainReports| row.hosts.values().all(|reported| reported.at <= now);
        Arc::make_mut(&mut self.domains).retain(|_, row| is_past(row));
    }

    /// A domain was removed.
    pub(super) fn forget_domain(&mut self, domain: &str) {
        if self.domains.contains_key(domain) {
            Arc::make_mut(&mut self.domains).remove(domain);
        }
        if self.maintenance.contains_key(domain) {
            Arc::make_mut(&mut self.maintenance).remove(domain);
        }
    }

    /// A customer was removed.
    pub(super) fn forget_customer(&mut self, customer: &str) {
        self.notifications.forget(customer);
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = IncidentsPart> {
        use super::collections::in_pieces;
        let domains = self.domains.iter().map(|(domain, row)| (domain.clone(), row.clone()));
        let servers = self.servers.iter().map(|(host, count)| (*host, *count));
        let windows = self.maintenance.iter().map(|(domain, window)| (domain.clone(), *window));
        in_pieces(domains)
            .map(IncidentsPart::Domains)
            .chain(in_pieces(servers).map(IncidentsPart::Servers))
            .chain(in_pieces(self.notifications.rows()).map(IncidentsPart::Notifications))
            .chain(in_pieces(windows).map(IncidentsPart::Maintenance))
    }

    pub(super) fn restore(&mut self, part: IncidentsPart) {
        match part {
            IncidentsPart::Domains(rows) => Arc::make_mut(&mut self.domains).extend(rows),
            IncidentsPart::Servers(rows) => Arc::make_mut(&mut self.servers).extend(rows),
            IncidentsPart::Notifications(rows) => self.notifications.restore(rows),
            IncidentsPart::Maintenance(rows) => Arc::make_mut(&mut self.maintenance).extend(rows),
        }
    }
}
