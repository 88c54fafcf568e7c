//! `mxfleet compare`: replays the deliveries in Postfix's log against the fleet's tables.
//!
//! **Invariant:** a comparison causes no callout, changes no counter, and adds nothing to the
//! blacklist. Only routes are looked up in DNS.

mod filters;
mod input;
mod judge;
mod line;
mod messages;
mod report;

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Args;
use ipnet::IpNet;
use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::explain::ExplainCall;
use mxfleet_admin::replay::{ENVELOPES_MAX, Replayed};
use serde::Deserialize;

use self::filters::{ClassifiedDelivery, Delivery};
use self::messages::MessageTracker;
use self::report::Tally;
use super::output::{StatusLine, sanitize, write_json, write_out};
use super::{EXIT_DIFFERS, Output};

/// The options of `compare`.
#[derive(Debug, Args)]
#[command(after_help = "Nothing is sent or counted, and only routes are looked up in DNS. So DNS \
    lists, filters, callouts and TLS are not compared. Exits with 0 only if deliveries were compared \
    and all would arrive alike, and with 3 if not.\n\n\
    Examples:\n  \
    mxfleet compare /var/log/mail.log*\n  \
    journalctl -u 'postfix*' | mxfleet compare -")]
pub(super) struct CompareArgs {
    /// Mail logs, also compressed with gzip, xz, bzip2 or zstd; `-` is standard input
    #[arg(required = true, value_name = "LOG")]
    logs: Vec<PathBuf>,
    /// Clients that send outgoing mail through Postfix. Without this, mail from a domain of the
    /// fleet to another domain counts as outgoing
    #[arg(long, value_name = "NETWORK,...", value_delimiter = ',', value_parser = parse_network)]
    mynetworks: Vec<IpNet>,
    /// Maximum number of domains and recipients to show for each cause
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    examples: usize,
}

fn parse_network(text: &str) -> Result<IpNet, &'static str> {
    let text = text.trim().replace(['[', ']'], "");
    let address = || text.parse::<IpAddr>().ok().map(IpNet::from);
    text.parse().ok().or_else(address).ok_or("expected an address or a network")
}

/// One line of the output of `journalctl -o json`.
#[derive(Deserialize)]
#[serde(rename_all = "UPPERCASE")]
struct JournalEntry {
    #[serde(rename = "_HOSTNAME", default)]
    host: String,
    syslog_identifier: String,
    message: String,
}

struct Comparison<'a> {
    args: &'a CompareArgs,
    client: &'a AdminClient,
    status: StatusLine,
    messages: MessageTracker,
    /// The distinct deliveries that have not been replayed on the node yet, each with the number of
    /// times it occurred.
    waiting: HashMap<Delivery, u64>,
    tally: Tally,
}

pub(super) fn compare(
    args: &CompareArgs,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<ExitCode> {
    let (status, messages, tally) =
        (StatusLine::new(output), MessageTracker::default(), Tally::default());
    let mut comparison =
        Comparison { args, client, status, messages, waiting: HashMap::new(), tally };
    let read = args.logs.iter().try_for_each(|path| comparison.read(path));
    let asked = read.and_then(|()| comparison.finish());
    comparison.status.clear();
    asked?;
    let report = comparison.tally.finish(args.examples);
    ensure!(report.lines > 0, "the log is empty, so nothing was compared");
    match output {
        Output::Json => write_json(&report)?,
        Output::Table => write_out(&sanitize(&report.text()))?,
    }
    if report.compared == 0 {
        eprintln!("warning: the log has no delivery of mail from strangers, so it proves nothing");
    }
    let is_proven = report.compared > 0 && report.rejected + report.different == 0;
    Ok(if is_proven { ExitCode::SUCCESS } else { EXIT_DIFFERS.into() })
}

impl Comparison<'_> {
    fn read(&mut self, path: &Path) -> anyhow::Result<()> {
        let (lines_before, mut is_usable) = (self.tally.report.lines, false);
        input::each_line(path, |text| {
            let entry = text.starts_with('{').then(|| serde_json::from_str(text).ok()).flatten();
            let entry = entry.map(|JournalEntry { host, syslog_identifier, message }| {
                format!("{host} {syslog_identifier}: {message}")
            });
            let text = entry.as_deref().unwrap_or(text);
            self.tally.report.lines += 1;
            let line = line::parse(text);
            is_usable = is_usable || line.is_some() || line::is_postfix_line(text);
            let seen = line.map(|line| self.messages.process_line(line)).unwrap_or_default();
            self.add(seen)
        })?;
        // An empty file is not an error, because the newest log is empty just after a rotation.
        let is_empty = self.tally.report.lines == lines_before;
        ensure!(is_usable || is_empty, "{} has no line of Postfix's log", path.display());
        Ok(())
    }

    fn add(&mut self, seen: Vec<ClassifiedDelivery>) -> anyhow::Result<()> {
        for seen in seen {
            match seen {
                ClassifiedDelivery::Skipped => self.tally.report.skipped += 1,
                ClassifiedDelivery::Inbound(delivery) => {
                    *self.waiting.entry(delivery).or_default() += 1
                }
            }
            if self.waiting.len() >= ENVELOPES_MAX {
                self.replay_batch()?;
            }
        }
        Ok(())
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        let rest = self.messages.filters.finish();
        self.add(rest)?;
        self.replay_batch()
    }

    fn replay_batch(&mut self) -> anyhow::Result<()> {
        let deliveries: Vec<(Delivery, u64)> = self.waiting.drain().collect();
        let envelopes = deliveries.iter().map(|(delivery, _)| delivery.envelope.clone()).collect();
        let answers: Vec<Replayed> =
            self.client.call(&Call::Explain(ExplainCall::Replay { envelopes }))?;
        let mut answers = answers.iter();
        for (delivery, count) in &deliveries {
            let answer = answers.next().context("the node did not answer for all recipients")?;
            let judgment = judge::judge(delivery, answer, &self.args.mynetworks);
            self.tally.add(&delivery.envelope.recipient, judgment, *count);
        }
        self.status.show(&format!("read {} lines", self.tally.report.lines));
        Ok(())
    }
}
