//! `mxfleet trace --follow`: prints events of all hosts as they happen.

use std::io::{ErrorKind, Write as _};
use std::time::Duration;

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::protocol::OnHost;
use mxfleet_admin::trace::story::format_time_us;
use mxfleet_admin::trace::{FleetTrace, TraceCall};
use mxfleet_reports::trace::TraceRow;

use super::super::Output;
use super::super::output::sanitize;

/// The pause between two queries for new events.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of events that each host returns for one query.
const EVENTS_MAX: usize = 5000;

pub(super) fn run(call: TraceCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let mut call = TraceCall { limit: EVENTS_MAX, ..call };
    let mut problems = Vec::new();
    loop {
        let found: FleetTrace = client.call(&Call::Trace(call.clone()))?;
        for problem in found.problems.iter().filter(|problem| !problems.contains(*problem)) {
            eprintln!("mxfleet: incomplete: {}", sanitize(problem));
        }
        problems = found.problems;
        let mut out = std::io::stdout().lock();
        for event in &found.rows {
            let line = match output {
                Output::Table => sanitize(&line(event)).replace('\n', " "),
                Output::Json => serde_json::to_string(event)?,
            };
            match writeln!(out, "{line}") {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
        // A host that did not answer keeps its cursor, so the next query resumes there.
        call.after.extend(found.next);
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn line(event: &OnHost<TraceRow>) -> String {
    let OnHost { host, row } = event;
    let id = row.id.as_ref().map_or(String::new(), |id| format!(" {id}:"));
    let (to, status) = (row.to.as_deref().unwrap_or_default(), row.status.as_str());
    let server = row.server.as_ref().map_or(String::new(), |server| format!(" at {server}"));
    let reply = row.reply.as_ref().map_or(String::new(), |reply| format!(": {reply}"));
    format!(
        "{} {host}{id} <{}> to <{to}> {status}{server}{reply}",
        format_time_us(row.at_us),
        row.from
    )
}
