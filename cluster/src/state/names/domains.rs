//! What the last survey found in the MX records of each domain, those of the service included.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{NamesView, USED_NAMES_MAX};
use crate::clocks::UnixTime;
use crate::state::collections::Sharded;
use crate::state::{CommandError, Outcome, State};

/// What the MX records of a domain mean for its mail, the worst first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum MxStatus {
    /// No record leads to a server, so senders return all mail.
    Dead,
    /// They lead to the fleet, but need a change.
    Wrong,
    /// They lead only to other servers.
    Elsewhere,
    /// A lookup failed, or there has been none.
    Unknown,
    /// They lead to the fleet, and can stay.
    Correct,
}

/// The result of a survey for one domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainMx {
    pub status: MxStatus,
    /// The MX names in its records, at most [`USED_NAMES_MAX`]. To save memory, a customer's domain
    /// has them only if it is dead: the others are recorded by customer.
    pub names: Vec<String>,
}

/// The result for each domain, and since when it holds.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct SurveyedDomains(Sharded<Arc<str>, (DomainMx, UnixTime)>);

impl SurveyedDomains {
    pub(in crate::state) fn forget(&mut self, domain: &str) {
        self.0.remove(domain);
    }

    pub(in crate::state) fn rows(&self) -> impl Iterator<Item = (String, (DomainMx, UnixTime))> {
        self.0.sorted().into_iter().map(|row| (row.key.to_string(), row.value.clone()))
    }

    pub(in crate::state) fn restore(&mut self, rows: Vec<(String, (DomainMx, UnixTime))>) {
        for (domain, row) in rows {
            self.0.put(domain.into(), 0, row);
        }
    }
}

/// Record the results of a survey. The outcome is the number of changed domains.
pub(super) fn record_domains(state: &mut State, rows: &[(String, DomainMx)]) -> Outcome {
    let mut changed = 0;
    for (domain, found) in rows {
        if found.names.len() > USED_NAMES_MAX {
            return Err(CommandError::invalid("a domain uses at most 64 names"));
        }
        // It may have been removed during the survey.
        if !exists(state, domain) || state.names().has_result(domain, found) {
            continue;
        }
        let row = (found.clone(), state.clock);
        if let Some(before) = state.surveyed.0.put(domain.as_str().into(), 0, row) {
            state.names.record_dropped(&before.value.0.names, &found.names, state.clock);
        }
        changed += 1;
    }
    Ok(changed)
}

fn exists(state: &State, domain: &str) -> bool {
    state.domains.get(domain).is_some() || state.settings.own_domains().any(|own| own == domain)
}

impl<'a> NamesView<'a> {
    /// Whether the fleet has had an MX name. Without one, the operator manages all records that lead
    /// to the hosts, and there are no surveys.
    pub fn are_used(self) -> bool {
        self.iter().next().is_some()
    }

    /// What the last survey found for a domain, and since when surveys have found that.
    pub fn surveyed(self, domain: &str) -> Option<&'a (DomainMx, UnixTime)> {
        self.state.surveyed.0.get(domain).map(|row| &row.value)
    }

    /// The status of a domain by the last survey; `None` if there are no surveys.
    pub fn mx_status(self, domain: &str) -> Option<MxStatus> {
        let status = || self.surveyed(domain).map_or(MxStatus::Unknown, |(row, _)| row.status);
        self.are_used().then(status)
    }

    /// The domains whose status is [`MxStatus::Dead`], those of the service included, by name.
    pub fn dead_domains(self) -> Vec<&'a str> {
        let rows =
            self.state.surveyed.0.first(usize::MAX, |row| row.value.0.status == MxStatus::Dead);
        let names = rows.into_iter().map(|row| &*row.key);
        names.filter(|name| self.are_used() && exists(self.state, name)).collect()
    }

    /// Whether this result of a survey is the recorded one.
    pub fn has_result(self, domain: &str, found: &DomainMx) -> bool {
        self.surveyed(domain).is_some_and(|(row, _)| row == found)
    }
}
