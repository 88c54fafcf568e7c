//! What the last survey found in the MX records of each domain, those of the service included.

use std::collections::BTreeSet;
use std::sync::Arc;

use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{NamesView, USED_NAMES_MAX};
use crate::collections::Sharded;
use crate::table::{Table, save_fields};
use crate::{CommandError, CommandResult, State};

/// What the MX records of a domain mean for its mail. The values are ordered from worst to best.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum MxStatus {
    /// No MX record leads to a server, so senders bounce all mail.
    Dead,
    /// The MX records lead to the fleet, but need a change.
    Wrong,
    /// The MX records lead only to servers outside the fleet.
    Elsewhere,
    /// The MX lookup failed, or has not been made yet.
    Unknown,
    /// The MX records lead to the fleet, and need no change.
    Correct,
}

/// The result of looking up the MX records of one domain in a survey.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainMx {
    pub status: MxStatus,
    /// The MX names in the domain's records, at most [`USED_NAMES_MAX`]. To save memory, a
    /// customer's domain has this list only if its status is `Dead` or `Wrong`; otherwise the names
    /// are recorded per customer.
    pub names: Vec<String>,
}

/// The latest survey result for each domain, with the time at which that result was first found.
#[derive(Debug, Clone, Default)]
pub(crate) struct SurveyedDomains(Sharded<Arc<str>, (DomainMx, UnixTime)>);

impl Table for SurveyedDomains {
    save_fields!(0);

    fn forget_domain(&mut self, domain: &str) {
        self.0.remove(domain);
    }
}

/// Records the results of an MX survey. Returns the number of domains whose result changed.
pub(super) fn record_domains(state: &mut State, rows: &[(String, DomainMx)]) -> CommandResult {
    let mut changed = 0;
    for (domain, found) in rows {
        if found.names.len() > USED_NAMES_MAX {
            return Err(CommandError::invalid("a domain uses at most 64 names"));
        }
        // The domain may have been removed during the survey.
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
    /// Returns whether the fleet has ever had an MX name. Without MX names, the operator manages
    /// all records that lead to the hosts, and there are no surveys.
    pub fn has_any(self) -> bool {
        self.iter().next().is_some()
    }

    /// Returns what the last MX survey found for a domain, and when that result was first found.
    pub fn survey_result(self, domain: &str) -> Option<&'a (DomainMx, UnixTime)> {
        self.state.surveyed.0.get(domain).map(|row| &row.value)
    }

    /// Returns the status of a domain's MX records at the last survey, or `None` if the fleet runs
    /// no surveys.
    pub fn mx_status(self, domain: &str) -> Option<MxStatus> {
        let status = || self.survey_result(domain).map_or(MxStatus::Unknown, |(row, _)| row.status);
        self.has_any().then(status)
    }

    /// Returns the customers' domains that have this status, sorted by name.
    pub fn domains_with(self, status: MxStatus) -> Vec<&'a str> {
        let rows = self.state.surveyed.0.first(usize::MAX, |row| row.value.0.status == status);
        let names = rows.into_iter().map(|row| &*row.key);
        names.filter(|name| self.has_any() && self.state.domains.get(name).is_some()).collect()
    }

    /// Returns whether the MX records of one of a customer's domains are dead, or need a change.
    pub fn has_wrong_records(self, customer: &str) -> bool {
        let mut domains = self.state.domains.of_customer(customer);
        domains
            .any(|row| matches!(self.mx_status(&row.name), Some(MxStatus::Dead | MxStatus::Wrong)))
    }

    /// Returns whether a domain may have no MX record but those with the names in `silent`.
    pub fn is_cut_off(self, silent: &BTreeSet<&str>) -> bool {
        let count = |names: &[String]| names.iter().filter(|it| silent.contains(&***it)).count();
        // A domain with correct records has enough of its customer's names.
        let has_too_few = |(customer, assigned): (&str, &[String])| {
            let names =
                Some(self.used_by(customer)).filter(|it| !it.is_empty()).unwrap_or(assigned);
            count(names) >= names.len().min(self.count_per_customer()).max(1)
        };
        let wrong = self.domains_with(MxStatus::Wrong).into_iter();
        let mut wrong = wrong.filter_map(|domain| Some(&self.survey_result(domain)?.0.names));
        wrong.any(|names| count(names) >= names.len().max(1)) || self.assignments().any(has_too_few)
    }

    /// Returns whether `found` is already recorded as the survey result of `domain`.
    pub fn has_result(self, domain: &str, found: &DomainMx) -> bool {
        self.survey_result(domain).is_some_and(|(row, _)| row == found)
    }
}
