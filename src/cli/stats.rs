//! The `mxfleet stats` command, which shows counts of mail over time.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::stats::{Counts, FleetStats, StatsCall};
use mxfleet_web::{interval_label, stats_gaps};

use super::Output;
use super::cell::cells;
use super::output::sanitize;

pub(super) fn run(call: StatsCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let stats: FleetStats = client.call(&Call::Stats(call))?;
    let header = ["FROM", "ACCEPTED", "DELIVERED", "FAILED", "REJECTED", "QUEUED AT MOST"];
    let row = |label: &str, counts: &Counts, queued: u64| {
        cells![
            label,
            counts.accepted,
            counts.delivered,
            counts.failed,
            counts.rejected_total(),
            queued
        ]
    };
    let peak = stats.rows.iter().map(|row| row.queued).max().unwrap_or(0);
    let rows = stats
        .rows
        .iter()
        .map(|one| row(&interval_label(stats.period, one.start), &one.counts, one.queued));
    output.table(&stats, &header, rows.chain([row("total", &stats.total(), peak)]))?;
    if output == Output::Table {
        for (reason, count) in stats.total().rejected {
            eprintln!("rejected, {}: {count}", reason.label().to_lowercase());
        }
        for part in stats.total().encrypted_parts() {
            eprintln!("encrypted: {part}");
        }
        for missing in stats.problems.iter().chain(&stats_gaps(&stats)) {
            eprintln!("warning: {}", sanitize(missing));
        }
    }
    Ok(())
}
