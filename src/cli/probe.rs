//! The `mxfleet probe` command, which tests mail servers from the hosts of the fleet.

use std::collections::HashMap;

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::probe::{ProbeCall, ProbeRow};
use mxfleet_admin::protocol::serialized_name;
use mxfleet_delivery::client::Grade;
use mxfleet_service::probe::{Details, Finding, GradeTable, Tool};
use mxfleet_state::names::MxStatus;

use super::Output;
use super::output::write_out;

pub(super) fn run(call: ProbeCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let tool = call.tool;
    let rows: Vec<ProbeRow> = client.call(&Call::Probe(call))?;
    let (records, of_servers) = rows.split_at(rows.partition_point(is_about_records));
    for finding in records.iter().flat_map(|row| &row.finding).filter(|_| output == Output::Table) {
        write_out(&format!("{}\n", finding.text))?;
    }
    let mut nodes: Vec<String> = of_servers.iter().map(|row| row.node.clone()).collect();
    nodes.dedup();
    let columns = nodes.iter().map(String::as_str);
    let header: Vec<&str> =
        ["SERVER", "ADDRESS", heading(tool)].into_iter().chain(columns).collect();
    output.table(&rows, &header, cells(of_servers, &nodes))?;
    check_findings(tool, &rows, nodes)
}

fn is_about_records(row: &ProbeRow) -> bool {
    matches!(row.finding, Some(Finding { details: Details::Records { .. }, .. }))
}

fn heading(tool: Tool) -> &'static str {
    match tool {
        Tool::Mx => "STEP",
        Tool::Smtp => "FROM",
        Tool::Ping => "TEST",
        Tool::Traceroute => "HOP",
    }
}

/// Fails if the findings show that mail does not reach a server, or leave that unknown.
fn check_findings(tool: Tool, rows: &[ProbeRow], nodes: Vec<String>) -> anyhow::Result<()> {
    let mut seen = GradeTable::new(nodes);
    for row in rows {
        let grade = row.finding.as_ref().and_then(|finding| finding.grade);
        if let (Some(server), Some(grade)) = (&row.server, grade) {
            seen.add(&row.node, server, row.address.as_deref(), grade);
        }
    }
    let mut faults = seen.differences();
    if faults.is_empty() && seen.worst() == Some(Grade::Bad) {
        faults.push(match tool {
            Tool::Mx | Tool::Smtp => "at least one server does not accept mail".to_owned(),
            Tool::Ping | Tool::Traceroute => "at least one server cannot be reached".to_owned(),
        });
    }
    for row in rows {
        if let Some(Finding { details: Details::Records { status: Some(status) }, .. }) =
            row.finding
        {
            match status {
                MxStatus::Dead => faults.push("no MX record leads to a server".to_owned()),
                MxStatus::Unknown => faults.push("the MX records are not known".to_owned()),
                MxStatus::Wrong | MxStatus::Elsewhere | MxStatus::Correct => {}
            }
        }
        faults.extend(row.error.as_ref().map(|error| format!("{} {error}", row.node)));
    }
    match faults.is_empty() {
        true => Ok(()),
        false => anyhow::bail!(faults.join("; ")),
    }
}

/// Returns the cells of a table with one row for each finding and one column for each node.
fn cells(rows: &[ProbeRow], nodes: &[String]) -> Vec<Vec<String>> {
    let mut table: Vec<Vec<String>> = Vec::new();
    let mut places = HashMap::new();
    // A node may have several findings of a kind; the nth ones of all nodes share a row.
    let mut times: HashMap<_, usize> = HashMap::new();
    for row in rows {
        let Some(finding) = &row.finding else { continue };
        let what = (row.server.clone(), row.address.clone(), label(&finding.details));
        let nth = times.entry((row.node.clone(), what.clone())).or_default();
        *nth += 1;
        let place = *places.entry((what.clone(), *nth)).or_insert_with(|| {
            let cell = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
            let mut line = vec![cell(what.0), cell(what.1), what.2];
            line.resize(3 + nodes.len(), "-".to_owned());
            table.push(line);
            table.len() - 1
        });
        let column = nodes.iter().position(|node| *node == row.node).unwrap_or_default();
        table[place][3 + column] = text(finding);
    }
    table
}

/// Returns the label of a finding in the table, which is the same as in the JSON output.
fn label(details: &Details) -> String {
    match details {
        Details::Step { step } => serialized_name(step),
        Details::Line { by } => serialized_name(by),
        Details::Records { .. } => "records".to_owned(),
        Details::Echo { .. } => "echo".to_owned(),
        Details::Port { .. } => "port".to_owned(),
        Details::Hop { hop, .. } => hop.to_string(),
    }
}

fn text(finding: &Finding) -> String {
    match finding.grade {
        Some(Grade::Bad) => format!("bad: {}", finding.text),
        Some(Grade::Fair) => format!("fair: {}", finding.text),
        Some(Grade::Good) | None => finding.text.clone(),
    }
}
