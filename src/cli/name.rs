//! The `mxfleet name` commands, which list, add, move and remove MX names.

use std::collections::{BTreeMap, BTreeSet};

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::names::{LoadRow, NameCall, NameRow, RebalanceRow};
use mxfleet_admin::protocol::{Changed, serialized_name};

use super::cell::cells;
use super::output::{display_time, pluralize, print_one, sanitize, write_json, write_out};
use super::survey::with_progress;
use super::{Output, certificate};

/// The maximum number of DNS errors that are printed below the list. `name show` prints the error
/// of any one name.
const FAULTS_SHOWN_MAX: usize = 5;

pub(super) fn run(call: NameCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let message = match &call {
        NameCall::List { .. } => return list(&client.call(&Call::Name(call))?, output),
        NameCall::Show { .. } => return print_one(client.call(&Call::Name(call))?, output, list),
        NameCall::Rebalance { .. } => {
            return rebalance(&with_progress(client, &Call::Name(call))?, output);
        }
        NameCall::Zone => {
            let zone: String = client.call(&Call::Name(call))?;
            return match output {
                Output::Table => write_out(zone.trim_end()),
                Output::Json => write_json(&zone),
            };
        }
        NameCall::Cert(call) => return certificate::run(call.clone(), client, output),
        NameCall::Add { name, host, .. } | NameCall::Point { name, host: Some(host), .. } => {
            let (name, host) = (name.clone(), host.clone());
            let changed = client.call(&Call::Name(call))?;
            return report_target_host(&name, &host, &changed, client, output);
        }
        NameCall::Point { name, host: None, .. } => format!("the move of {name} is canceled"),
        NameCall::Retire { name, at: Some(_), .. } => {
            format!("{name} will be removed on the given date, unless it is still in use")
        }
        NameCall::Retire { name, at: None, .. } => format!("{name} will not be removed"),
        NameCall::Remove { name, .. } => format!("{name} is being removed from DNS"),
    };
    let changed: Changed = with_progress(client, &Call::Name(call))?;
    output.print_change(&changed, &message)
}

/// Prints where an MX name points, or will point, after a change, with any warning from `changed`.
fn report_target_host(
    name: &str,
    host: &str,
    changed: &Changed,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<()> {
    let row: NameRow = client.call(&Call::Name(NameCall::Show { name: name.to_owned() }))?;
    let message = match (&row.moves_to, &row.moves_from) {
        (Some(_), Some(date)) => format!("{name} will move to {host} at {}", display_time(date)),
        (Some(_), None) => format!("{name} will point to {host} once DNS is updated"),
        (None, _) if changed.changed == 0 => format!("{name} already points to {host}"),
        (None, _) => format!("{name} points to {host}"),
    };
    output.print_change(changed, &message)
}

/// Returns a warning for each host that has two MX names of the same customer.
fn shared_host_warnings(names: &[NameRow]) -> Vec<String> {
    let mut by_host: BTreeMap<&String, Vec<u64>> = BTreeMap::new();
    for row in names.iter().filter(|row| row.customers_on_one_host > 0) {
        if let Some(host) = row.moves_to.as_ref().or(row.points_at.as_ref()) {
            by_host.entry(host).or_default().push(row.customers_on_one_host);
        }
    }
    let warning = |(host, counts): (&String, Vec<u64>)| {
        // With more than two names on the host, each pair may affect different customers, so the
        // highest count is only a lower bound.
        let at_least = if counts.len() > 2 { "at least " } else { "" };
        let customers = pluralize(counts.into_iter().max().unwrap_or_default(), "customer");
        format!(
            "warning: {at_least}{customers} will have two MX names on {host}, and mail to them \
             waits when it fails"
        )
    };
    by_host.into_iter().map(warning).collect()
}

fn list(names: &Vec<NameRow>, output: Output) -> anyhow::Result<()> {
    let header =
        ["NAME", "STATE", "HOME", "POINTS TO", "CUSTOMERS", "ENDS", "CERT ENDS", "WAITS FOR"];
    output.table(names, &header, names.iter().map(row_of))?;
    if output == Output::Json {
        return Ok(());
    }
    let faults: BTreeSet<&String> = names.iter().filter_map(|row| row.dns_fault.as_ref()).collect();
    for fault in faults.into_iter().take(FAULTS_SHOWN_MAX) {
        write_out(&sanitize(&format!("\nDNS is out of sync: {fault}")))?;
    }
    certificate::write_faults(names)?;
    for warning in shared_host_warnings(names) {
        write_out(&sanitize(&format!("\n{warning}")))?;
    }
    for row in names {
        if let Some(waits_for) = &row.certificate_waits_for {
            let note = format!("\na new certificate for {} waits for {waits_for}", row.name);
            write_out(&sanitize(&note))?;
        }
    }
    Ok(())
}

/// Returns the date part of an RFC 3339 time.
fn day(time: &str) -> String {
    time.split('T').next().unwrap_or(time).to_owned()
}

fn row_of(row: &NameRow) -> Vec<String> {
    let down = if row.is_down { " (down)" } else { "" };
    let points_to = match (&row.points_at, &row.moves_to) {
        (None, None) => "-".to_owned(),
        (None, Some(to)) => format!("-> {to}"),
        (Some(host), None) => format!("{host}{down}"),
        (Some(host), Some(to)) => format!("{host}{down} -> {to}"),
    };
    // Strip DNS and certificate errors from this cell, because they are printed once below the
    // table.
    let waits_for = row.waits_for.as_ref().map(|waits_for| {
        let faults = [&row.dns_fault, &row.certificate_fault].into_iter().flatten();
        let mut short = faults.filter_map(|fault| waits_for.strip_suffix(&format!(": {fault}")));
        short.next().unwrap_or(waits_for).to_owned()
    });
    let (ends, certificate_ends) =
        (row.ends.as_deref().map(day), row.certificate_ends.as_deref().map(day));
    let state = serialized_name(row.state);
    cells![row.name, state, row.home, points_to, row.customers, ends, certificate_ends, waits_for]
}

fn rebalance(row: &RebalanceRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(row);
    }
    print_loads(&row.loads, output)?;
    if row.customers > 0 {
        let customers = pluralize(row.customers, "customer");
        let get = if row.done { "have received" } else { "would receive" };
        write_out(&format!("\n{customers} with too few MX names {get} more"))?;
    }
    for why in &row.left_out {
        write_out(&sanitize(&format!("\n{why}")))?;
    }
    if row.moves.is_empty() {
        let among = if row.left_out.is_empty() { "" } else { " among the other hosts" };
        return write_out(&format!("\nthe load is balanced{among}: no MX name needs to move"));
    }
    write_out(if row.done { "\nmoves that have begun:" } else { "\nmoves that would be made:" })?;
    let rows = row.moves.iter().map(|step| cells![step.name, step.from, step.to]);
    output.table(row, &["NAME", "FROM", "TO"], rows)
}

pub(super) fn print_loads(loads: &Vec<LoadRow>, output: Output) -> anyhow::Result<()> {
    let before = loads.iter().map(|row| row.before).sum();
    let after = loads.iter().map(|row| row.after).sum();
    let rows = loads.iter();
    let rows =
        rows.map(|row| cells![row.host, percent(row.before, before), percent(row.after, after)]);
    output.table(loads, &["HOST", "LOAD", "AFTERWARDS"], rows)
}

/// Formats a host's part of the fleet's load. The load itself is only a weight for balancing.
pub(super) fn percent(load: u64, total: u64) -> String {
    format!("{:.0}%", 100.0 * load as f64 / total.max(1) as f64)
}
