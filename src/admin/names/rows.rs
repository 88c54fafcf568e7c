//! Builds the admin API's rows for MX names.

use std::collections::BTreeMap;

use mxfleet_base::system::clock::{format_exact_time, wall_time};
use mxfleet_state::names::{MxName, NameStage};
use mxfleet_state::{Fault, State, settings};

use super::super::availability::{Availability, host_name};
use super::super::time::to_rfc3339;
use super::customer_counts::CustomerCounts;
use super::waits::waits_for;
use super::{NameRow, certificates};

pub(super) fn row(
    state: &State,
    row: &MxName,
    availability: &Availability,
    holders: &BTreeMap<&str, CustomerCounts>,
) -> NameRow {
    let now = wall_time();
    let users = holders.get(row.name.as_str()).copied().unwrap_or_default();
    let pending = row.pending.as_ref();
    let ends = match row.stage {
        NameStage::Retiring { at } | NameStage::Removed { at } => Some(to_rfc3339(at)),
        NameStage::Planned | NameStage::Active => None,
    };
    let starts_at = pending.map(|pointing| pointing.starts_at).filter(|starts_at| *starts_at > now);
    let is_removed = matches!(row.stage, NameStage::Removed { .. });
    let moves_to =
        pending.and_then(|pointing| pointing.to).filter(|to| Some(*to) != row.observed_host);
    let points_at = row.observed_host.map(|host| host_name(state, host));
    let fault =
        |fault: &Fault| format!("{} (since {})", fault.text, format_exact_time(fault.since));
    let certificates =
        state.certificates().iter().filter(|certificate| certificate.covers(&row.name));
    let certificate_ends_at = certificates.map(|certificate| certificate.ends_at).max();
    let next = state.certificates().waiting().find(|next| next.certificate.covers(&row.name));
    let has_acme = state.settings().get(settings::mx::ACME_DIRECTORY).is_some();
    let certificate_fault =
        state.certificates().fault(&row.name).filter(|_| has_acme && !is_removed);
    NameRow {
        name: row.name.clone(),
        state: row.status(),
        home: host_name(state, row.home),
        is_down: points_at.as_ref().is_some_and(|host| availability.is_down(host)),
        points_at,
        moves_to: moves_to.map(|host| host_name(state, host)),
        moves_from: starts_at.map(to_rfc3339),
        waits_for: waits_for(state, row, now),
        dns_fault: row
            .dns_fault
            .as_ref()
            .or(state.names().dns_fault())
            .filter(|_| !is_removed)
            .map(fault),
        certificate_ends: certificate_ends_at.map(to_rfc3339),
        certificate_fault: certificate_fault.map(fault),
        certificate_waits_for: next.map(|next| certificates::waits_for(state, next, now)),
        ends,
        customers: users.all,
        customers_on_one_host: users.on_one_host,
        ttl_seconds: row.ttl_s,
    }
}
