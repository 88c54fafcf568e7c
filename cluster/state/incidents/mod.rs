//! Incidents: faults of customers' servers that keep mail waiting.
//!
//! Each host reports the servers that it cannot deliver to. It reports a working server only if
//! another host has reported a problem with that server. `queries.rs` derives the incidents and
//! their causes from the reports of all hosts; incidents are not stored. `outages.rs` keeps their
//! history.
//!
//! Reports, notifications and outages belong to a route, so their `domain` is the name of a route.
//! Maintenance concerns both routes of a domain.
//!
//! Reports expire unless their host repeats them, so the reports of a lost host disappear.

mod commands;
mod detours;
pub(super) mod maintenance;
mod notifications;
pub(super) mod outages;
mod queries;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub use commands::IncidentCommand;
pub use detours::Detour;
pub use maintenance::MaintenanceWindow;
use mxfleet_util::{Added, UnixTime};
use notifications::Notifications;
pub use notifications::{IncidentNotice, IncidentNotifications};
pub use outages::{OUTAGE_RETENTION_DAYS, Outage, OutagesView, WaitedMail};
pub use queries::{Cause, Incident, IncidentsView, OwnReport};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::{EnumProperty, IntoStaticStr};

use crate::OwnerId;
use crate::domains::domain_of_route;
use crate::table::{Table, save_fields, save_whole};
use crate::{HostId, State};

/// The number of domains with problem reports that the customers share. The reporting hosts apply
/// the shares, and admit each customer's first domain beyond this number.
pub const DOMAINS_MAX: usize = 5000;
/// The cluster version from which one customer's reports cannot hide those of another, and
/// maintenance discards the reports about its domain.
const SHARED_SINCE: u16 = 19;
/// How long a host's report about a server stays valid unless the host repeats it.
const REPORT_LIFETIME: Duration = Duration::from_mins(30);

/// What is wrong with a customer's server.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
    IntoStaticStr,
    EnumProperty,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ProblemKind {
    /// The server does not answer, or closes every connection.
    Down,
    RejectsRelay,
    /// The server refuses good mail, without naming this relay as the reason.
    RejectsRecipients,
    /// The server takes very long to accept a message.
    Slow,
    /// The route or the MX records lead back to the fleet instead of to the server.
    Loop,
    /// The server answers, but lacks what its domain requires: TLS or XCLIENT.
    Incompatible,
    /// The host is not allowed to connect to the server's addresses, for example in a private
    /// network.
    Forbidden,
    /// The domain requires TLS with a valid certificate, and that of the server cannot be verified.
    #[strum(props(since = 19))]
    Certificate,
}

impl ProblemKind {
    /// Returns the name of the problem kind in metrics and in JSON.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns whether the problem prevents any SMTP dialog, so that a greeting from the server
    /// disproves it.
    pub fn is_unreachable(self) -> bool {
        matches!(self, Self::Down | Self::Forbidden)
    }
}

/// A problem that one host has with a customer's server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerProblem {
    pub kind: ProblemKind,
    pub since: UnixTime,
    /// Whether the server refuses only some mail from the host.
    pub is_partial: bool,
    /// The server's last reply, or why it cannot be reached.
    pub reply: String,
}

/// What one host knows about the server of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Finding {
    /// The server accepts mail from the host.
    Works {
        /// When the server last accepted mail.
        at: UnixTime,
    },
    /// The host has a problem with delivery to the server.
    Fails(ServerProblem),
    /// The server sends an SMTP greeting, but the host has no mail with which to test delivery.
    Greets {
        /// When the server last greeted the host.
        at: UnixTime,
    },
}

impl Finding {
    /// Returns the problem, or `None` if the server works.
    pub fn problem(&self) -> Option<&ServerProblem> {
        match self {
            Self::Fails(problem) => Some(problem),
            Self::Works { .. } | Self::Greets { .. } => None,
        }
    }

    /// Returns when the server last accepted mail or greeted the host, or `None` if it fails.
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
    /// The domain name, in lowercase A-labels.
    pub domain: String,
    /// Whether the domain's server works for the reporting host.
    pub finding: Finding,
    #[serde(skip_serializing_if = "Added::is_omitted")]
    pub owner: Added<19, OwnerId>,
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

    /// Returns whether the report shows that the server has worked after the time `since`.
    fn works_since(&self, since: UnixTime) -> bool {
        self.finding.worked_at() > Some(since)
    }

    fn problem(&self) -> Option<&ServerProblem> {
        self.finding.problem()
    }
}

/// The reports of all hosts about a domain's server. At least one of them reports a problem.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct DomainReports {
    /// When the first problem began.
    since: UnixTime,
    /// The latest report of each host.
    hosts: BTreeMap<HostId, Reported>,
}

/// The table of the hosts' reports about servers, the incident notifications sent to customers, and
/// maintenance windows.
#[derive(Debug, Clone, Default)]
pub(super) struct Incidents {
    domains: Arc<BTreeMap<String, DomainReports>>,
    /// The number of customers' servers that each host delivers to.
    servers: Arc<BTreeMap<HostId, u64>>,
    /// The hosts that had problems with many servers at the last report or tick.
    faulty: BTreeSet<HostId>,
    notifications: Notifications,
    maintenance: Arc<BTreeMap<String, MaintenanceWindow>>,
}

impl Table for BTreeSet<HostId> {
    save_whole!();
}

impl Table for Incidents {
    save_fields!(domains, servers, faulty, notifications, maintenance);

    fn expire(state: &mut State) {
        state.incidents.sweep(state.clock);
    }

    fn forget_domain(&mut self, domain: &str) {
        if self.domains.contains_key(domain) {
            Arc::make_mut(&mut self.domains).remove(domain);
        }
        if self.maintenance.contains_key(domain) {
            Arc::make_mut(&mut self.maintenance).remove(domain);
        }
    }

    fn forget_customer(&mut self, customer: &str) {
        self.notifications.forget(customer);
    }
}

impl Incidents {
    /// Forgets which incidents customers were notified of. After a restore, the reports of the old
    /// hosts no longer count, which must not look like the end of those incidents.
    pub(crate) fn forget_notifications(&mut self) {
        self.notifications = Notifications::default();
    }

    /// Deletes the reports about servers in maintenance, which would be stale at its end.
    fn discard_in_maintenance(&mut self, now: UnixTime) {
        let has_begun = |route: &String| {
            self.maintenance.get(domain_of_route(route)).is_some_and(|it| it.starts_at <= now)
        };
        if !self.maintenance.is_empty() && self.domains.keys().any(has_begun) {
            Arc::make_mut(&mut self.domains).retain(|route, _| !has_begun(route));
        }
    }

    /// Deletes expired reports, notification records and maintenance windows.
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

    /// Drops the domains with reports dated after `now`, because the fleet's time was set back.
    /// Hosts report ongoing problems again.
    pub(super) fn set_back(&mut self, now: UnixTime) {
        let is_past = |row: &DomainReports| row.hosts.values().all(|reported| reported.at <= now);
        Arc::make_mut(&mut self.domains).retain(|_, row| is_past(row));
    }
}
