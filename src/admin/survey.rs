//! The call that looks up the MX records of all domains.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use mxfleet_service::mx::advice::Adviser;
use mxfleet_service::mx::{SurveyError, SurveyResults};
use mxfleet_state::names::MxStatus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::names::{holds, retiring_names};
use super::protocol::ApiError;
use super::{Admin, Answer};

/// A survey of customers' MX records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Args)]
#[command(after_help = "The fleet does this by itself for new domains and MX names, and once in \
    each mx.survey_interval. Nobody is notified.")]
pub struct SurveyCall {
    /// List every domain that does not lead to the fleet or is unknown, not only the first ones
    #[arg(long)]
    #[serde(skip)]
    pub all: bool,
    /// Start no survey, but report how far the one has come that another call waits for
    #[arg(skip)]
    #[serde(default)]
    pub progress: bool,
}

/// The result of looking up the MX records of all customers' domains.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SurveyReport {
    /// The total number of domains.
    pub domains: usize,
    /// The number of domains that have been looked up.
    pub done: usize,
    /// The domains that have no MX record that leads to the fleet.
    pub elsewhere: Vec<String>,
    /// The domains in `elsewhere` whose MX records lead to no server at all, so that senders bounce
    /// their mail.
    pub dead: Vec<String>,
    /// Domains for which a lookup failed, and wildcards without a wildcard record.
    pub unknown: Vec<String>,
    /// For each host, the domains with an MX record that points to the host directly instead of
    /// through an MX name. Such a record does not follow a move.
    pub tied: BTreeMap<String, BTreeSet<String>>,
    /// The reasons, other than customers, why MX names that are due for removal must stay in DNS.
    pub holds: Vec<String>,
    /// The number of customers whose assigned MX names were replaced by the names that their
    /// records actually use.
    pub reassigned: u64,
}

pub(super) async fn answer(admin: &Admin, call: &SurveyCall) -> Answer<SurveyReport> {
    if call.progress {
        let (done, domains) = admin.surveyor.progress().unwrap_or_default();
        return Ok(SurveyReport { domains, done, ..SurveyReport::default() });
    }
    let findings = admin.survey().await?;
    let reassigned = admin.surveyor.record(&findings).await?;
    let (state, mut report) = (admin.view(), SurveyReport { reassigned, ..Default::default() });
    let adviser = Adviser::for_customers(&state);
    for (domain, lookup) in findings.into_values().flatten() {
        report.domains += 1;
        for host in lookup.iter().flatten().filter_map(|found| adviser.direct_host(found)) {
            report.tied.entry(host.name.clone()).or_default().insert(domain.clone());
        }
        match adviser.routing_status(&lookup) {
            MxStatus::Unknown => report.unknown.push(domain),
            MxStatus::Elsewhere => report.elsewhere.push(domain),
            MxStatus::Dead => {
                report.dead.push(domain.clone());
                report.elsewhere.push(domain);
            }
            MxStatus::Correct | MxStatus::Wrong => {}
        }
    }
    report.holds = holds(&state, &retiring_names(&state));
    Ok(SurveyReport { done: report.domains, ..report })
}

impl Admin {
    /// Looks up the MX records of all domains, including domains that were just added through
    /// another host.
    pub(super) async fn survey(&self) -> Answer<SurveyResults> {
        self.current_state().await?;
        Ok(self.surveyor.look_up_all().await)
    }
}

impl From<SurveyError> for ApiError {
    fn from(error: SurveyError) -> Self {
        Self::unavailable(format!("the survey of customers' MX records was not recorded: {error}"))
    }
}
