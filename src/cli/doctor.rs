//! The `mxfleet doctor` command, which checks every host and prints the problems with their
//! remedies.

use std::process::ExitCode;

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::doctor::{Diagnosis, DoctorFinding};
use mxfleet_service::health::{NetworkPath, Severity};

use super::output::{labeled, pluralize, sanitize, table, write_json, write_out};
use super::{EXIT_DIFFERS, Output};

pub(super) fn run(client: &AdminClient, output: Output) -> anyhow::Result<ExitCode> {
    let diagnosis: Diagnosis = client.call(&Call::Doctor)?;
    match output {
        Output::Json => write_json(&diagnosis)?,
        Output::Table => write_out(&text(&diagnosis))?,
    }
    Ok(if diagnosis.findings.is_empty() { ExitCode::SUCCESS } else { EXIT_DIFFERS.into() })
}

fn text(Diagnosis { hosts, findings, paths, omissions, shares }: &Diagnosis) -> String {
    let finding = |DoctorFinding { hosts, problem }: &DoctorFinding| {
        let level = match problem.severity {
            Severity::Failing => "FAILING",
            Severity::Paused => "PAUSED ",
            Severity::Degraded => "warning",
        };
        let place = if hosts.is_empty() { "fleet".to_owned() } else { hosts.join(", ") };
        labeled(level, level.len() + 2, &format!("{place}: {}\n{}", problem.cause, problem.remedy))
            + "\n"
    };
    let omitted = omissions.iter().map(|what| format!("Not checked: {}\n", sanitize(what)));
    let shares = shares.iter().map(|who| format!("At its share {}\n", sanitize(who)));
    let result = match findings.len() {
        0 => "no problem".to_owned(),
        count => pluralize(count as u64, "problem"),
    };
    let end = format!("Checked {}: {result} found.", pluralize(hosts.len() as u64, "host"));
    let row = |it: &NetworkPath| vec![it.from.clone(), it.to.clone(), it.round_trip(), it.loss()];
    let header = ["FROM", "TO", "ROUND TRIP", "PACKET LOSS"];
    let paths =
        (!paths.is_empty()).then(|| table(&header, paths.iter().map(row).collect(), None) + "\n");
    let parts: Vec<String> = paths
        .into_iter()
        .chain(findings.iter().map(finding))
        .chain(shares)
        .chain(omitted)
        .chain([end])
        .collect();
    parts.join("\n")
}
