//! Commands that record problems of customers' servers, notifications about them, and maintenance.

use std::sync::Arc;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::{
    Finding, IncidentNotice, Incidents, MaintenanceWindow, Reported, ServerReport, WaitedMail,
    maintenance, outages,
};
use crate::hosts::version_of;
use crate::table::TableCommand;
use crate::text::shorten_reply;
use crate::{CommandError, CommandResult, HostId, State};

/// The most server reports, or counts of waiting mail, in one command.
const REPORTS_MAX: usize = 500;
const REPLY_BYTES_MAX: usize = 400;

/// A command that records server reports, incident notifications, maintenance or delayed mail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IncidentCommand {
    /// A host reports new findings about customers' servers, or repeats a report before it expires.
    Report {
        /// The reporting host.
        host: HostId,
        /// The number of customers' servers that the host delivers to.
        servers: u64,
        /// The host's reports about servers, at most 500.
        reports: Vec<ServerReport>,
    },
    /// A notification to a customer was queued.
    Notified {
        /// The customer's ID.
        customer: String,
        /// The domains for which the notification reported an incident, and what it stated.
        started: Vec<(String, IncidentNotice)>,
        /// The domains for which the notification reported the end of an incident.
        ended: Vec<String>,
    },
    /// Announces maintenance of the servers of `domains`, or ends it if `window` is `None`.
    SetMaintenance { domains: Vec<String>, window: Option<MaintenanceWindow> },
    /// A host reports the mail that has waited during outages.
    Waited {
        /// The counts of messages that waited during outages, at most 500.
        counts: Vec<WaitedMail>,
    },
}

impl TableCommand for IncidentCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        let now = state.clock;
        match self {
            Self::Report { host, servers, reports } => {
                if reports.len() > REPORTS_MAX {
                    return Err(CommandError::invalid("a command has at most 500 reports"));
                }
                Arc::make_mut(&mut state.incidents.servers).insert(*host, *servers);
                for report in reports {
                    let ServerReport { domain, owner, .. } = report;
                    if state.domains.route(domain).is_none()
                        || !state.domains.is_current(domain, owner)
                    {
                        continue;
                    }
                    let is_full = state.incidents().is_full();
                    state.incidents.report(*host, report, is_full, now);
                }
                outages::follow(state);
                Ok(reports.len() as u64)
            }
            Self::Waited { counts } => {
                if counts.len() > REPORTS_MAX {
                    return Err(CommandError::invalid("a command has at most 500 counts"));
                }
                counts.iter().for_each(|mail| state.outages.record_waited_mail(mail));
                Ok(counts.len() as u64)
            }
            Self::Notified { customer, started, ended } => {
                state.customers.require(customer)?;
                // Only existing domains are recorded, so that the customer's storage budget also
                // bounds its notification record.
                let mut started = started.clone();
                started.retain(|(domain, _)| state.domains.route(domain).is_some());
                state.incidents.notifications.record(customer, &started, ended, now);
                Ok(1)
            }
            Self::SetMaintenance { domains, window } => maintenance::set(state, domains, *window),
        }
    }

    fn since(&self) -> u16 {
        let Self::Report { reports, .. } = self else { return 0 };
        let problems = reports.iter().filter_map(|report| report.finding.problem());
        problems.map(|problem| version_of(&problem.kind)).max().unwrap_or(0)
    }

    fn summary(&self) -> Option<String> {
        match self {
            Self::Report { .. } | Self::Waited { .. } => None,
            Self::Notified { customer, started, .. } if started.is_empty() => {
                Some(format!("mail to {customer}: its incident has ended"))
            }
            Self::Notified { customer, .. } => {
                Some(format!("mail to {customer}: its server is failing"))
            }
            Self::SetMaintenance { domains, window } => {
                Some(maintenance::summary(domains, *window))
            }
        }
    }
}

impl Incidents {
    fn report(&mut self, host: HostId, report: &ServerReport, is_full: bool, now: UnixTime) {
        let ServerReport { domain, finding, .. } = report;
        let is_known = self.domains.contains_key(domain);
        let is_problem = matches!(finding, Finding::Fails(_));
        if !is_known && (!is_problem || is_full) {
            return; // only reports about a problem are kept
        }
        let domains = Arc::make_mut(&mut self.domains);
        let row = domains.entry(domain.clone()).or_default();
        let mut finding = finding.clone();
        if let Finding::Fails(problem) = &mut finding {
            problem.reply = shorten_reply(&problem.reply, REPLY_BYTES_MAX);
            problem.since = problem.since.min(now);
            if !is_known {
                row.since = problem.since;
            }
        }
        row.hosts.insert(host, Reported { at: now, finding });
        if row.hosts.values().all(|reported| reported.problem().is_none()) {
            domains.remove(domain);
        }
    }
}
