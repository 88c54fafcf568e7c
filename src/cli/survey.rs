//! The `mxfleet survey` command, and the progress display of other commands that wait for a survey
//! of customers' MX records.

use std::io::IsTerminal as _;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::survey::{SurveyCall, SurveyReport};
use mxfleet_state::abbreviated_list;
use serde::de::DeserializeOwned;

use super::Output;
use super::confirm::confirm_if_interactive;
use super::output::{StatusLine, pluralize, sanitize, write_json, write_out};

/// The interval between progress updates on a terminal.
const REFRESH: Duration = Duration::from_millis(250);
/// The interval between progress reports to a file or pipe, where each report is a new line.
const REPORT_EVERY: Duration = Duration::from_secs(2);

pub(super) fn run(call: SurveyCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let all = call.all;
    let report: SurveyReport = with_progress(client, &Call::Survey(call))?;
    if output == Output::Json {
        return write_json(&report);
    }
    let SurveyReport { domains, elsewhere, unknown, tied, reassigned, .. } = &report;
    let ours = domains - elsewhere.len() - unknown.len();
    let mut lines = vec![format!("{ours} of {domains} domains lead to the fleet")];
    let tied = tied.iter().map(|(host, domains)| {
        (format!("to {host} without an MX name"), domains.iter().map(String::as_str).collect())
    });
    let lists = [
        ("not to the fleet", elsewhere),
        ("to no server at all", &report.dead),
        ("could not be checked", unknown),
    ];
    let lists = lists
        .map(|(what, list)| (what.to_owned(), Vec::from_iter(list.iter().map(String::as_str))));
    for (what, list) in lists.into_iter().chain(tied) {
        let shown = if all {
            format!("\n  {}", list.join("\n  "))
        } else {
            format!(" {}", abbreviated_list(&list))
        };
        lines.extend((!list.is_empty()).then(|| format!("{what} ({}):{shown}", list.len())));
    }
    lines.extend(report.holds.iter().map(|hold| format!("a removal waits: {hold}")));
    lines.push(format!("{} got other MX names", pluralize(*reassigned, "customer")));
    write_out(&sanitize(&lines.join("\n")))
}

/// Warns of domains whose MX records would still lead to `host` after its drain. On a terminal, the
/// operator must then confirm the drain.
pub(super) fn warn_of_tied_domains(
    host: &str,
    yes: bool,
    client: &AdminClient,
) -> anyhow::Result<()> {
    let call = Call::Survey(SurveyCall { all: false, progress: false });
    let tied = match with_progress::<SurveyReport>(client, &call) {
        Ok(mut report) => report.tied.remove(host).unwrap_or_default(),
        Err(error) => {
            eprintln!(
                "{}",
                sanitize(&format!("warning: cannot check customers' MX records: {error}"))
            );
            return Ok(());
        }
    };
    if tied.is_empty() {
        return Ok(());
    }
    let domains = abbreviated_list(&Vec::from_iter(tied.iter().map(String::as_str)));
    let warning = format!(
        "warning: MX records of {domains} lead to {host} without an MX name, so they do not move; \
         `mxfleet survey --all` lists them"
    );
    eprintln!("{}", sanitize(&warning));
    confirm_if_interactive(
        yes,
        &format!("after the drain, {host} rejects the mail that follows them"),
    )
}

/// Makes an admin call, and shows the progress of the survey while it waits for the answer.
pub(super) fn with_progress<T: DeserializeOwned + 'static>(
    client: &AdminClient,
    call: &Call,
) -> anyhow::Result<T> {
    let (running, ended) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (status, is_terminal) =
                (StatusLine::new(Output::Table), std::io::stderr().is_terminal());
            let pause = if is_terminal { REFRESH } else { REPORT_EVERY };
            while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                match progress(client) {
                    Some(text) if is_terminal => status.show(&text),
                    Some(text) => eprintln!("{text}"),
                    None => {}
                }
            }
            status.clear();
        });
        let answer = client.call(call);
        drop(running);
        answer
    })
}

/// Returns a line with the progress of the running survey, or `None` if there is none. Errors also
/// yield `None`, because the main call reports them.
fn progress(client: &AdminClient) -> Option<String> {
    let call = Call::Survey(SurveyCall { all: false, progress: true });
    let SurveyReport { domains, done, .. } = client.call(&call).ok()?;
    (domains > 0).then(|| format!("looking up MX records: {done} of {domains} domains"))
}
