//! The `mxfleet stats` command, which shows counts of mail over time.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::stats::{Counts, FleetStats, StatsCall};
use mxfleet_web::{interval_label, stats_gaps};

use super::Output;
use super::output::sanitize;

pub(super) fn run(call: StatsCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let stats: FleetStats = client.call(&Call::Stats(call))?;
    let header = ["FROM", "ACCEPTED", "DELIVERED", "FAILED", "REJECTED", "QUEUED AT MOST"];
    output.print(&stats, &header, |stats| {
        let cells = |label: String, counts: &Counts, queued: u64| {
            let Counts { accepted, delivered, failed, .. } = *counts;
            let numbers = [accepted, delivered, failed, counts.rejected_total(), queued];
            std::iter::once(label).chain(numbers.map(|count| count.to_string())).collect()
        };
        let rows = stats.rows.iter();
        let peak = rows.clone().map(|row| row.queued).max().unwrap_or(0);
        rows.map(|row| cells(interval_label(stats.period, row.start), &row.counts, row.queued))
            .chain([cells("total".to_owned(), &stats.total(), peak)])
            .collect()
    })?;
    if output == Output::Table {
        for (reason, count) in stats.total().rejected {
            eprintln!("rejected, {}: {count}", reason.label().to_lowercase());
        }
        for missing in stats.problems.iter().chain(&stats_gaps(&stats)) {
            eprintln!("warning: {}", sanitize(missing));
        }
    }
    Ok(())
}
