//! Finds the problems with MX records that an operator can repair, from the last survey. This
//! module does no I/O.

use std::collections::BTreeMap;

use mxfleet_service::health::Severity::Degraded;
use mxfleet_service::health::{Check, Problem};
use mxfleet_state::names::{MxStatus, NameHold};
use mxfleet_state::{State, abbreviated_list};

use super::super::names::{describe_hold, retiring_names};

pub(super) fn problems(state: &State) -> Vec<Problem> {
    let leaving = retiring_names(state);
    let names = state.names().iter().filter(|row| !leaving.contains(&row.name));
    let usable: Vec<&str> =
        names.map(|row| row.name.as_str()).filter(|name| state.names().serves_mail(name)).collect();
    let change = match abbreviated_list(&usable) {
        names if names.is_empty() => "Change that when another MX name is published.".to_owned(),
        names => format!("Point its MX records to {names}, and run `mxfleet survey`."),
    };
    let holds = state.names().holds(&leaving).into_iter().filter_map(|hold| {
        let remedy = match hold {
            NameHold::OwnDomain { .. } => change.as_str(),
            NameHold::Unknown { .. } => "Repair its name servers, and run `mxfleet survey`.",
            NameHold::Hostname { .. } => {
                "Give that host another node.hostname, with a PTR record, and restart it. Or keep \
                 the name."
            }
            NameHold::Address { .. } => "Change that value, or keep the name.",
            NameHold::Caches { .. } => return None,
        };
        Some(Degraded.problem(
            Check::Name,
            format!("an MX name cannot be removed: {}", describe_hold(hold)),
            remedy,
        ))
    });
    let own = state.settings().own_domains();
    let dead = own.filter(|domain| state.names().mx_status(domain) == Some(MxStatus::Dead));
    let dead = dead.map(|domain| {
        let cause = format!("the service's own domain {domain} has no working MX record");
        Degraded.problem(Check::Name, cause, change.as_str())
    });
    holds.chain(dead).chain(removed_too_early(state)).collect()
}

/// Returns a problem for each removed MX name that has left domains without a working MX record.
/// Other dead records are the customer's problem.
fn removed_too_early(state: &State) -> impl Iterator<Item = Problem> {
    let domains = state.domains().iter().map(|row| row.name.as_str());
    let mut by_name = BTreeMap::<&str, Vec<&str>>::new();
    for domain in state.settings().own_domains().chain(domains) {
        let found =
            state.names().survey_result(domain).filter(|(row, _)| row.status == MxStatus::Dead);
        let mut names = found.iter().flat_map(|(row, _)| &row.names);
        if let Some(name) =
            names.find(|name| state.names().get(name).is_some_and(|row| row.is_removed()))
        {
            by_name.entry(name).or_default().push(domain);
        }
    }
    by_name.into_iter().map(|(name, domains)| {
        let cause = format!(
            "{name} was removed, so senders return all mail to {}",
            abbreviated_list(&domains)
        );
        let remedy = format!("Restore it with `mxfleet name add {name} --host HOST`.");
        Degraded.problem(Check::Name, cause, remedy)
    })
}
