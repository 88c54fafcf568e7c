//! The representation of domains in the answers of the admin API.

use mxfleet_service::mx::mta_sts::MtaStsRow;
use mxfleet_state::State;
use mxfleet_state::domains::{Domain, second_route_name};
use mxfleet_state::incidents::MaintenanceWindow;
use mxfleet_state::sources::SourceRow;
use mxfleet_util::AgreedTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::super::Answer;
use super::recipients::{self, RecipientListRow};
use super::{DomainFilter, DomainValues, IncidentRow, OwnershipRow, UncountedRow};

/// A domain, in a form that `domain/set` also accepts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DomainRow {
    /// The domain name, or a wildcard such as `*.acme.test`.
    pub name: String,
    /// The values of the domain that operators can change.
    #[serde(flatten)]
    pub values: DomainValues,
    /// The read-only facts about the domain.
    #[serde(flatten)]
    pub observed: Observed,
}

/// The read-only facts that the fleet knows about a domain.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Observed {
    /// The source under which `apply` added the domain. Read-only.
    pub source: Option<String>,
    /// The size of the domain's recipient list, if it has one. Read-only.
    pub recipient_list: Option<RecipientListRow>,
    /// The size of the list of the second route, if it has one. Read-only.
    pub second_recipient_list: Option<RecipientListRow>,
    /// The workarounds that this host uses for the domain's servers. Read-only, and not in lists.
    pub workarounds: Vec<WorkaroundRow>,
    /// The most frequent rejection of the domain's recipients that does not count toward the
    /// blacklist. Read-only, and not in lists.
    pub uncounted_rejection: Option<UncountedRow>,
    /// Whether the domain is verified in DNS. Read-only, and not in lists.
    pub ownership: Option<OwnershipRow>,
    /// The state of the domain's MTA-STS policy, unless its mode is `off`. Read-only, and not in
    /// lists.
    pub mta_sts_check: Option<MtaStsRow>,
    /// The open incident of the servers of the first route, if any. Read-only.
    pub incident: Option<IncidentRow>,
    /// The open incident of the servers of the second route, if any. Read-only.
    pub second_incident: Option<IncidentRow>,
    /// The current or next maintenance of the domain's servers. Read-only.
    pub maintenance: Option<MaintenanceWindow>,
    /// The Raft log index of the last change to the domain. Read-only.
    pub version: u64,
}

/// A workaround for a server that fails with a feature that it advertises.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkaroundRow {
    /// The server that needs the workaround, as `name[ip]:port`.
    pub server: String,
    /// A description of the workaround, such as `without pipelining`.
    pub workaround: String,
    /// How much longer the workaround stays in use.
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
    let row = |domain: &Domain| domain_row(state, domain, now);
    Ok(domains.into_iter().map(row).collect())
}

pub(super) fn domain_row(state: &State, domain: &Domain, now: AgreedTime) -> DomainRow {
    let (name, second) = (&domain.name, &second_route_name(&domain.name));
    let observed = Observed {
        source: state.sources().source_of(&SourceRow::Domain(name.clone())).map(str::to_owned),
        recipient_list: state.recipients().list(name).map(recipients::row),
        second_recipient_list: state.recipients().list(second).map(recipients::row),
        second_incident: state.incidents().of_domain(second, now).as_ref().map(IncidentRow::new),
        workarounds: Vec::new(),
        uncounted_rejection: None,
        ownership: None,
        mta_sts_check: None,
        incident: state.incidents().of_domain(name, now).as_ref().map(IncidentRow::new),
        maintenance: state.incidents().maintenance(name),
        version: state.domains().version(name),
    };
    DomainRow { name: name.clone(), values: DomainValues::of(domain), observed }
}
