//! Domains as rows.

use mxfleet_cluster::{AgreedTime, Domain, Incident, SourceRow, State};
use mxfleet_service::mx::mta_sts::MtaStsRow;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::super::Answer;
use super::recipients::{self, RecipientListRow};
use super::{DomainFilter, DomainValues, IncidentRow, MaintenanceRow, OwnershipRow, UncountedRow};

/// A domain. It can be sent back to `domain/set`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DomainRow {
    /// Its name.
    pub name: String,
    /// What operators can change.
    #[serde(flatten)]
    pub values: DomainValues,
    /// What they cannot.
    #[serde(flatten)]
    pub observed: Observed,
}

/// What the fleet knows about a domain.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Observed {
    /// The source with which `apply` has added it. Read-only.
    pub source: Option<String>,
    /// The size of its recipient list. Read-only.
    pub recipient_list: Option<RecipientListRow>,
    /// What this host has learned about the domain's servers. Read-only, and not in lists.
    pub workarounds: Vec<WorkaroundRow>,
    /// The most frequent rejection of its recipients that does not count for the blacklist.
    /// Read-only, and not in lists.
    pub uncounted_rejection: Option<UncountedRow>,
    /// Whether it is verified. Read-only, and not in lists.
    pub ownership: Option<OwnershipRow>,
    /// The state of its MTA-STS policy, unless that is `off`. Read-only, and not in lists.
    pub mta_sts_check: Option<MtaStsRow>,
    /// The incident of its servers. Read-only.
    pub incident: Option<IncidentRow>,
    /// The current or next maintenance of its servers. Read-only.
    pub maintenance: Option<MaintenanceRow>,
    /// The log index of the last change. Read-only.
    pub version: u64,
}

/// What a server needs to accept mail, because it does not work as it announces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkaroundRow {
    /// `name[ip]:port`.
    pub server: String,
    /// Such as `without pipelining`.
    pub workaround: String,
    /// How long it will be used.
    pub expires_in_seconds: u64,
}

pub(super) fn list(
    state: &State,
    filter: &DomainFilter,
    now: AgreedTime,
) -> Answer<Vec<DomainRow>> {
    let part = filter.contains.as_deref().unwrap_or_default().to_lowercase();
    let is_wanted = |domain: &Domain| {
        filter.customer.as_ref().is_none_or(|customer| *customer == domain.customer)
            && domain.name.contains(&part)
    };
    let find = |after: &str, count| state.domains().page(after, count, is_wanted).collect();
    let domains: Vec<&Domain> = filter.page.rows(find)?;
    let open = state.incidents().open(now);
    let row = |domain: &Domain| domain_row(state, domain, Incident::find(&open, &domain.name));
    Ok(domains.into_iter().map(row).collect())
}

pub(super) fn domain_row(
    state: &State,
    domain: &Domain,
    incident: Option<&Incident<'_>>,
) -> DomainRow {
    let name = &domain.name;
    let observed = Observed {
        source: state.sources().of(&SourceRow::Domain(name.clone())).map(str::to_owned),
        recipient_list: state.recipients().list(name).map(recipients::row),
        workarounds: Vec::new(),
        uncounted_rejection: None,
        ownership: None,
        mta_sts_check: None,
        incident: incident.map(IncidentRow::new),
        maintenance: state.incidents().maintenance(name).map(MaintenanceRow::new),
        version: state.domains().version(name),
    };
    DomainRow { name: name.clone(), values: DomainValues::of(domain), observed }
}
