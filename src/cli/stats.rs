//! The `mxfleet stats` command, which shows counts of mail over time, or by customer.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::stats::{Billing, BillingRow, Counts, FleetStats, Grouping, StatsCall};
use mxfleet_web::{interval_label, stats_gaps};

use super::Output;
use super::cell::cells;
use super::output::sanitize;

pub(super) fn run(call: StatsCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    if let Some(by) = call.by {
        return print_billing(&client.call(&Call::Stats(call))?, by, output);
    }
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
        if let removed @ 1.. = stats.total().removed {
            eprintln!("removed: {removed}");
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

fn print_billing(billing: &Billing, by: Grouping, output: Output) -> anyhow::Result<()> {
    let names = (by == Grouping::Domain).then_some("Domain").into_iter().chain(["Customer"]);
    let header = Vec::from_iter(names.chain(BillingRow::FIGURES).map(str::to_uppercase));
    let rows = billing.rows.iter().map(|row| {
        let customer = format!("{}{}", row.customer, if row.is_former { " (former)" } else { "" });
        let figures = row.figures().map(|figure| figure.to_string());
        row.domain.clone().into_iter().chain([customer]).chain(figures).collect()
    });
    output.table(billing, &Vec::from_iter(header.iter().map(String::as_str)), rows)?;
    if output == Output::Table {
        eprintln!("{}", billing.period());
        for why in billing.warnings() {
            eprintln!("warning: incomplete: {}", sanitize(&why));
        }
    }
    Ok(())
}
