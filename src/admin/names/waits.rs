//! Why a change of an MX name is not complete, and what an operator can do about it.

use std::time::Duration;

use mxfleet_base::system::clock::format_exact_time;
use mxfleet_state::failover::FailoverWait;
use mxfleet_state::hosts::Host;
use mxfleet_state::names::{MxName, NameHold, NameStage, PendingMove};
use mxfleet_state::{State, abbreviated_list, settings};
use mxfleet_util::UnixTime;

use super::super::availability::host_name;

/// A failover that is overdue by this time is reported as blocked, because even a newly elected
/// leader acts sooner.
const FAILOVER_GRACE: Duration = Duration::from_secs(10);

/// Extends `what`, the description of a wait, with the current DNS error, or with the instruction
/// `by_hand` if DNS is managed manually.
pub(super) fn with_dns_fault(
    state: &State,
    row: Option<&MxName>,
    what: String,
    by_hand: &str,
) -> String {
    let settings = state.settings();
    let is_manual = settings.get(settings::mx::DNS_SERVERS).is_empty()
        && settings.get(settings::mx::DNS_PRIMARY).is_none();
    match row.and_then(|row| row.dns_fault.as_ref()).or(state.names().dns_fault()) {
        Some(fault) => format!("{what}: {} (since {})", fault.text, format_exact_time(fault.since)),
        None if is_manual => format!(
            "{what}: mx.dns_servers is not set; publish the records of `mxfleet name zone` \
             yourself, then {by_hand}"
        ),
        None => what,
    }
}

/// Describes what the next change of an MX name is waiting for, if anything.
pub(crate) fn waits_for(state: &State, row: &MxName, now: UnixTime) -> Option<String> {
    if state.names().lacks_host(row, now) {
        return Some(format!(
            "a host: the last one is not in the fleet or has no address; run `mxfleet name point \
             {} HOST`, or `mxfleet name rebalance` for all such names",
            row.name
        ));
    }
    let failover = state.failovers().next_step(row, now);
    if let Some(wait @ FailoverWait::Leaves { .. }) = failover.filter(|_| !row.is_moving(now)) {
        return Some(failover_waits_for(state, wait, now));
    }
    if let Some(pending) = &row.pending {
        return Some(pending_waits_for(state, row, pending, now));
    }
    if let Some(host) = state.hosts().host_with_stale_dns(row) {
        let by_hand = format!("run `mxfleet name point {} {} --published`", row.name, host.name);
        return Some(with_dns_fault(state, Some(row), new_addresses(host), &by_hand));
    }
    if let Some(until) = row.cached_hosts(now).map(|former| former.until).max() {
        let hosts = row.cached_hosts(now).map(|former| host_name(state, former.host));
        let hosts = hosts.collect::<Vec<_>>().join(", ");
        return Some(format!("DNS caches of {hosts} to expire at {}", format_exact_time(until)));
    }
    match row.stage {
        NameStage::Planned => Some("its migration to be announced".to_owned()),
        NameStage::Retiring { at } if at <= now => {
            let users = state.names().overdue_users(row, now);
            let mut what = holds(state, std::slice::from_ref(&row.name));
            if !users.is_empty() {
                what.insert(0, abbreviated_list(&users));
            }
            let who = if users.is_empty() && !what.is_empty() { "everybody" } else { "customers" };
            let colon = if what.is_empty() { "" } else { ": " };
            Some(format!("{who} to stop using it{colon}{}", what.join("; ")))
        }
        _ => failover.map(|wait| failover_waits_for(state, wait, now)),
    }
}

/// Returns the MX names that are retiring, or that a planned or announced migration will retire.
pub(crate) fn retiring_names(state: &State) -> Vec<String> {
    let open = state.migrations().newest().filter(|migration| migration.is_open());
    let rows = state.names().iter().filter(|row| {
        matches!(row.stage, NameStage::Retiring { .. })
            || open.is_some_and(|open| open.retire.contains(&row.name))
    });
    rows.map(|row| row.name.clone()).collect()
}

/// Describes what keeps the MX names `names` in DNS, apart from customers.
pub(crate) fn holds(state: &State, names: &[String]) -> Vec<String> {
    state.names().holds(names).into_iter().map(describe_hold).collect()
}

/// Returns warnings about everything that may lose mail if `names` are removed, including the
/// `customers` that still use them.
pub(crate) fn removal_warnings(state: &State, names: &[String], customers: &[&str]) -> Vec<String> {
    let wildcards = state.domains().iter().filter(|row| row.is_wildcard() && !names.is_empty());
    let wildcards: Vec<&str> = wildcards.map(|row| row.name.as_str()).collect();
    let users = (!customers.is_empty()).then(|| {
        format!(
            "these customers may lose mail until `mxfleet name add` restores the name: {}",
            abbreviated_list(customers)
        )
    });
    let unseen = (!wildcards.is_empty()).then(|| {
        format!(
            "subdomains of {} with MX records of their own cannot be checked",
            abbreviated_list(&wildcards)
        )
    });
    users.into_iter().chain(holds(state, names)).chain(unseen).collect()
}

/// Describes a hold that keeps an MX name in DNS, with its start or end time.
pub(crate) fn describe_hold(hold: NameHold<'_>) -> String {
    match hold {
        NameHold::Unknown { since: Some(since), .. } => {
            format!("{hold} since {}", format_exact_time(since))
        }
        NameHold::Caches { until } => format!("{hold} until {}", format_exact_time(until)),
        NameHold::Unknown { since: None, .. }
        | NameHold::OwnDomain { .. }
        | NameHold::Hostname { .. }
        | NameHold::Address { .. } => hold.to_string(),
    }
}

fn failover_waits_for(state: &State, wait: FailoverWait, now: UnixTime) -> String {
    let name = |host| host_name(state, host);
    match wait {
        FailoverWait::Leaves { host, at } if now < at + FAILOVER_GRACE => {
            format!("its failover from lost host {} at {}", name(host), format_exact_time(at))
        }
        FailoverWait::Leaves { host, .. } => format!(
            "a quorum, and a healthy host that can take it from lost host {} without getting all \
             MX names; `mxfleet name point` moves it anyway",
            name(host)
        ),
        FailoverWait::Recovery { host } => format!("{} to recover", name(host)),
        FailoverWait::Returns { host, at } => {
            format!("its return to {} at {}", name(host), format_exact_time(at))
        }
    }
}

/// Describes what the pending move of an MX name is waiting for.
fn pending_waits_for(state: &State, row: &MxName, pending: &PendingMove, now: UnixTime) -> String {
    let is_scheduled = pending.starts_at > now;
    if is_scheduled && pending.meanwhile.is_none() {
        let date = format_exact_time(pending.starts_at);
        return match state.hosts().host_with_stale_dns(row) {
            Some(host) => {
                let by_hand = format!("wait until {date}");
                with_dns_fault(state, Some(row), new_addresses(host), &by_hand)
            }
            None => format!("its date, {date}"),
        };
    }
    if state.certificates().awaits_first_certificate(row, now) {
        let what = "its certificate, from the ACME server or `mxfleet name cert add`";
        return match state.certificates().fault(&row.name) {
            Some(fault) => {
                format!("{what}: {} (since {})", fault.text, format_exact_time(fault.since))
            }
            None => what.to_owned(),
        };
    }
    let target = if is_scheduled { pending.meanwhile } else { pending.to };
    let what = match target {
        Some(host) => format!("the DNS update to {}", host_name(state, host)),
        None => "its deletion from DNS".to_owned(),
    };
    let by_hand = format!("run `mxfleet name {}`", published_command(state, row, pending));
    with_dns_fault(state, Some(row), what, &by_hand)
}

fn new_addresses(host: &Host) -> String {
    let addresses: Vec<String> = host.addresses.iter().map(ToString::to_string).collect();
    format!("the DNS update to the new addresses of {}: {}", host.name, addresses.join(" "))
}

/// Returns the `mxfleet name` subcommand with which an operator confirms a manual DNS change.
fn published_command(state: &State, row: &MxName, pending: &PendingMove) -> String {
    let name = &row.name;
    let Some(host) = pending.to.map(|host| host_name(state, host)) else {
        return format!("remove {name} --published");
    };
    let home = if pending.rehome && row.stage != NameStage::Planned { " --home" } else { "" };
    format!("point {name} {host}{home} --published")
}
