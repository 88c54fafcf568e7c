//! Shows the progress of a drain: as a bar on a terminal, and otherwise as a line for each step.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use anyhow::bail;
use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::hosts::{DrainRow, DrainStep, HostCall, HostRow, ServiceState};
use mxfleet_admin::protocol::serialized_name;

use super::Output;
use super::output::{StatusLine, display_time, pluralize, sanitize, write_out};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the node may fail to answer, for example during a restart, before watching the drain
/// fails.
const NO_ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// The width of the progress bar, in characters.
const BAR_CELLS: usize = 20;

/// Shows the progress of a drain until the host is retired or back in service.
pub(super) fn watch(name: &str, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let line = StatusLine::new(output);
    let is_logged = output == Output::Table && !std::io::stderr().is_terminal();
    let (mut last, mut answered) = (None, Instant::now());
    loop {
        let show = Call::Host(HostCall::Show { name: name.to_owned() });
        match client.call::<HostRow>(&show) {
            Ok(row) => {
                answered = Instant::now();
                if output == Output::Json && last.as_ref() != Some(&row) {
                    write_out(&serde_json::to_string(&row)?)?;
                }
                let Some(drain) = &row.drain else {
                    line.clear();
                    return report_outcome(&row, output);
                };
                let before = last.as_ref().and_then(|row: &HostRow| row.drain.as_ref());
                if is_logged && before != Some(drain) {
                    eprintln!("{}", sanitize(&progress(name, drain)));
                }
                line.show(&progress(name, drain));
                last = Some(row);
            }
            Err(error) if answered.elapsed() > NO_ANSWER_TIMEOUT => return Err(error),
            Err(error) => line.show(&format!("no answer: {error}")),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Formats the progress line of a drain. Its bar shows the transfer of the queue, which begins
/// after the MX names have moved.
fn progress(name: &str, drain: &DrainRow) -> String {
    let counts = drain.mail_first.zip(drain.mail_left).filter(|_| drain.step != DrainStep::Names);
    let (cells, transferred) = match counts {
        None => (0, String::new()),
        Some((first, left)) => {
            let done = first.saturating_sub(left);
            let cells =
                if left == 0 { BAR_CELLS as u64 } else { BAR_CELLS as u64 * done / first.max(1) };
            (cells, format!("{done}/{}; ", pluralize(first, "message")))
        }
    };
    let bar = "#".repeat(usize::try_from(cells).unwrap_or(BAR_CELLS));
    let deadline = match drain.deadline.as_deref().map(display_time) {
        Some(deadline) if drain.late => format!(" (late: deadline {deadline})"),
        Some(deadline) => format!(" (deadline {deadline})"),
        None => String::new(),
    };
    // While MX names move, `waits_for` is a complete sentence and needs no verb before it.
    let verb = if drain.step == DrainStep::Names { "" } else { "waits for " };
    format!("{name} [{bar:-<BAR_CELLS$}] {transferred}{verb}{}{deadline}", drain.waits_for)
}

fn report_outcome(row: &HostRow, output: Output) -> anyhow::Result<()> {
    if row.state != ServiceState::Retired {
        bail!("{} is {} again: the drain was canceled", row.name, serialized_name(row.state));
    }
    if output == Output::Table {
        let message = match &row.vote_waits_for {
            None => format!("{} is empty and retired; it can be switched off", row.name),
            Some(waits_for) => format!(
                "{} was retired by force but is still a voter: keep it running; its vote waits for \
                 {waits_for}",
                row.name
            ),
        };
        eprintln!("{}", sanitize(&message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(step: DrainStep, counts: Option<(u64, u64)>) -> DrainRow {
        let (mail_first, mail_left) = counts.unzip();
        DrainRow {
            step,
            waits_for: "it".to_owned(),
            since: String::new(),
            deadline: None,
            late: false,
            mail_first,
            mail_left,
        }
    }

    #[test]
    fn the_bar_shows_the_transfer_of_the_queue() {
        for (step, counts, expected) in [
            (DrainStep::Names, None, "mx1 [--------------------] it"),
            (DrainStep::Names, Some((20, 0)), "mx1 [--------------------] it"),
            (DrainStep::Mail, None, "mx1 [--------------------] waits for it"),
            (
                DrainStep::Mail,
                Some((20, 20)),
                "mx1 [--------------------] 0/20 messages; waits for it",
            ),
            (
                DrainStep::Mail,
                Some((20, 15)),
                "mx1 [#####---------------] 5/20 messages; waits for it",
            ),
            (DrainStep::Mail, Some((1, 1)), "mx1 [--------------------] 0/1 message; waits for it"),
            (
                DrainStep::Votes,
                Some((20, 0)),
                "mx1 [####################] 20/20 messages; waits for it",
            ),
            (
                DrainStep::Votes,
                Some((0, 0)),
                "mx1 [####################] 0/0 messages; waits for it",
            ),
        ] {
            assert_eq!(progress("mx1", &drain(step, counts)), expected);
        }
    }

    #[test]
    fn the_deadline_is_shown_in_every_step() {
        for (step, counts) in [
            (DrainStep::Names, None),
            (DrainStep::Mail, Some((20, 5))),
            (DrainStep::Votes, Some((20, 0))),
        ] {
            let row = DrainRow { deadline: Some("noon".to_owned()), ..drain(step, counts) };
            assert!(progress("mx1", &row).ends_with("it (deadline noon)"), "{step:?}");
            let row = DrainRow { late: true, ..row };
            assert!(progress("mx1", &row).ends_with("it (late: deadline noon)"), "{step:?}");
        }
    }
}
