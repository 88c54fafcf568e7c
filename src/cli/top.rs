//! The `mxfleet top` command, which shows the load of all hosts and refreshes it continuously.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::protocol::OnHost;
use mxfleet_admin::top::{FleetLoad, HostLoad};
use mxfleet_cluster::duration::abbreviate_seconds;
use mxfleet_delivery::queue::DestinationState;

use super::Output;
use super::output::{ellipsize, or_dash, sanitize, terminal_size, write_json, write_out};

/// The interval between two queries of the load, over which rates are computed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of rows in each list below the table of hosts.
const ROWS_MAX: usize = 10;
/// The maximum number of characters shown of a server's error.
const ERROR_CHARS_MAX: usize = 60;
/// The escape sequence that clears a terminal and moves the cursor to the upper left corner.
const CLEAR: &str = "\x1b[H\x1b[J";

pub(super) fn run(client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let mut before: FleetLoad = client.call(&Call::Top)?;
    if output == Output::Json {
        return write_json(&before);
    }
    loop {
        let start = Instant::now();
        std::thread::sleep(REFRESH_INTERVAL);
        let now: FleetLoad = client.call(&Call::Top)?;
        let text = render(&before, &now, start.elapsed());
        // A file or pipe gets a single report, without refreshes.
        if !std::io::stdout().is_terminal() {
            return write_out(text.trim_end());
        }
        let (columns, rows) = terminal_size();
        let lines = ["Press Ctrl-C to stop.", ""].into_iter().chain(text.lines());
        let lines = lines.take(rows.saturating_sub(1));
        let lines = lines.map(|line| line.chars().take(columns).collect::<String>());
        write_out(&format!("{CLEAR}{}", lines.collect::<Vec<_>>().join("\n")))?;
        before = now;
    }
}

/// Formats the events per second between two readings of a counter. A lower second reading means
/// that the host has restarted and counts from 0.
fn rate(before: u64, now: u64, elapsed: Duration) -> String {
    #[expect(clippy::cast_precision_loss, reason = "a rate for people")]
    let events = now.checked_sub(before).unwrap_or(now) as f64;
    format!("{:.1}", events / elapsed.as_secs_f64().max(0.001))
}

/// Formats a line of the table of hosts, so that it fits into 80 columns.
fn line(cells: [&str; 9]) -> String {
    let [host, sessions, accept, reject, deliver, defer, fail, queued, oldest] = cells;
    format!(
        "{host:10} {sessions:>8} {accept:>8} {reject:>8} {deliver:>9} {defer:>7} {fail:>6} \
         {queued:>7} {oldest:>6}\n"
    )
}

fn render(before: &FleetLoad, now: &FleetLoad, elapsed: Duration) -> String {
    let mut text = line([
        "HOST",
        "SESSIONS",
        "ACCEPT/s",
        "REJECT/s",
        "DELIVER/s",
        "DEFER/s",
        "FAIL/s",
        "QUEUED",
        "OLDEST",
    ]);
    let earlier = |host: &str| before.hosts.iter().find(|found| found.host == host);
    let mut rejected: BTreeMap<&str, u64> = BTreeMap::new();
    for OnHost { host, row } in &now.hosts {
        // A host that is missing from the previous answer has no baseline, so its rates are zero.
        let last = earlier(host).map_or(row, |found| &found.row);
        let attempts = |outcome: &str| {
            let count = |load: &HostLoad| load.attempts.get(outcome).copied().unwrap_or(0);
            rate(count(last), count(row), elapsed)
        };
        for (check, count) in &row.rejected {
            let known = last.rejected.get(check).copied().unwrap_or(0);
            *rejected.entry(check).or_default() += count.saturating_sub(known);
        }
        let all = |load: &HostLoad| load.rejected.values().sum::<u64>();
        text += &line([
            host,
            &row.sessions.to_string(),
            &rate(last.accepted, row.accepted, elapsed),
            &rate(all(last), all(row), elapsed),
            &attempts("delivered"),
            &attempts("deferred"),
            &attempts("failed"),
            &row.queued.to_string(),
            &row.oldest_seconds.map_or("-".to_owned(), abbreviate_seconds),
        ]);
    }
    for problem in &now.problems {
        text += &format!("{}\n", sanitize(problem));
    }
    write_lists(&mut text, now, &rejected, elapsed);
    text
}

fn write_lists(
    text: &mut String,
    now: &FleetLoad,
    rejected: &BTreeMap<&str, u64>,
    elapsed: Duration,
) {
    // Writing to a String cannot fail.
    let _ = writeln!(text, "\nQUEUED BY CUSTOMER");
    for row in now.customers.iter().take(ROWS_MAX) {
        let _ = writeln!(text, "{:>9}  {}", row.messages, sanitize(&row.customer));
    }
    let _ = writeln!(text, "\nSLOW AND FAILING SERVERS");
    let rows = now.hosts.iter().flat_map(|OnHost { host, row }| {
        let failing = row.destinations.iter().filter(|found| found.state != DestinationState::Ok);
        failing.map(move |destination| (host, destination))
    });
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by_key(|(_, destination)| std::cmp::Reverse(destination.messages));
    for (host, found) in rows.into_iter().take(ROWS_MAX) {
        let error = ellipsize(&or_dash(found.error.as_ref()), ERROR_CHARS_MAX);
        let _ = writeln!(
            text,
            "{:>9}  {} on {host}, {}: {}",
            found.messages,
            sanitize(&found.domain),
            found.state.as_str(),
            sanitize(&error)
        );
    }
    let _ = writeln!(text, "\nREJECTED BY REASON");
    let mut rejected: Vec<_> = rejected.iter().filter(|(_, count)| **count > 0).collect();
    rejected.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    for (check, count) in rejected.into_iter().take(ROWS_MAX) {
        let _ = writeln!(text, "{:>9}/s  {check}", rate(0, *count, elapsed));
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_admin::top::CustomerLoad;

    use super::*;

    #[test]
    fn rates_are_counted_between_two_answers() {
        let load = |accepted: u64, blacklist: u64| FleetLoad {
            hosts: vec![OnHost {
                host: "mx1".to_owned(),
                row: HostLoad {
                    accepted,
                    rejected: [("blacklist".to_owned(), blacklist)].into(),
                    queued: 7,
                    ..HostLoad::default()
                },
            }],
            customers: vec![CustomerLoad { customer: "acme".to_owned(), messages: 7 }],
            problems: vec!["mx2 did not answer".to_owned()],
        };
        let text = render(&load(100, 10), &load(120, 50), Duration::from_secs(2));
        let mx1: Vec<&str> = text.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(mx1[..4], ["mx1", "0", "10.0", "20.0"]);
        assert!(text.contains("mx2 did not answer") && text.contains("7  acme"), "{text}");
        assert!(text.contains("20.0/s  blacklist"), "{text}");
        let restarted = render(&load(100, 10), &load(4, 0), Duration::from_secs(2));
        assert!(restarted.lines().nth(1).unwrap().contains(" 2.0 "), "{restarted}");
    }
}
