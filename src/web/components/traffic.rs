//! Renders the mail statistics as graphs.

use maud::{Markup, html};
use mxfleet_admin::protocol::serialized_name;
use mxfleet_admin::stats::{FleetStats, Period, Reason, StatsRow};
use mxfleet_base::system::clock::timestamp;
use mxfleet_util::UnixTime;

use super::parts::{empty_state, incomplete_alert};
use super::prose::prose;
use super::time_format::{day, format_time, rfc3339};
use super::{Bar, Chart, Series};

/// Renders the graphs of accepted, rejected, delivered and queued mail, with notes about missing
/// counts.
pub(crate) fn traffic(stats: &FleetStats) -> Markup {
    let (total, gaps) = (stats.total(), stats_gaps(stats));
    let is_idle = total == Default::default() && stats.rows.iter().all(|row| row.queued == 0);
    html! {
        (incomplete_alert(&stats.problems))
        @if is_idle {
            (empty_state(&format!("No mail was counted in the last {}.", stats.period.label())))
        } @else {
            (charts(stats))
        }
        @if !gaps.is_empty() { p .aside { "Note: " (prose(&gaps.join("; "))) "." } }
    }
}

fn charts(stats: &FleetStats) -> Markup {
    let (each, tick) = match stats.period {
        Period::Hour => ("minute", "%H:%M"),
        Period::Day => ("hour", "%H:%M"),
        Period::Month => ("day", "%-d %b"),
    };
    let bar = |row: &StatsRow| Bar {
        tick: timestamp(row.start).strftime(tick).to_string(),
        at: (stats.period != Period::Month).then(|| rfc3339(row.start)),
        label: interval_label(stats.period, row.start),
    };
    let bars: Vec<Bar> = stats.rows.iter().map(bar).collect();
    let series = |label, color, value: &dyn Fn(&StatsRow) -> u64| Series {
        label,
        color,
        values: stats.rows.iter().map(value).collect(),
    };
    let total = stats.total();
    let rejected: Vec<Series<'_>> = (total.rejected.keys())
        .map(|reason| {
            let count = |row: &StatsRow| row.counts.rejected.get(reason).copied().unwrap_or(0);
            series(reason.label(), color(*reason), &count)
        })
        .collect();
    let mut ended = vec![
        series("Delivered", 2, &|row| row.counts.delivered),
        series("Bounced or failed", 4, &|row| row.counts.failed),
    ];
    ended.extend((total.removed > 0).then(|| series("Removed", 8, &|row| row.counts.removed)));
    let (unit, peak) =
        (format!("Recipients per {each}"), format!("Recipients, peak of each {each}"));
    let sums = |title, series| Chart { title, unit: &unit, bars: &bars, series, has_totals: true };
    let queued = sums("Queued", vec![series("Queued", 3, &|row| row.queued)]);
    let all = [
        sums("Accepted", vec![series("Accepted", 1, &|row| row.counts.accepted)]),
        sums("Rejected", rejected),
        sums("Delivered", ended),
        Chart { unit: &peak, has_totals: false, ..queued },
    ];
    let (empty, filled): (Vec<_>, Vec<_>) = all.iter().partition(|chart| chart.is_empty());
    let empty = Vec::from_iter(empty.iter().map(|chart| chart.title.to_lowercase()));
    html! {
        div .columns { @for chart in filled { (chart.render()) } }
        @let parts = total.encrypted_parts();
        @if !parts.is_empty() { p { "Encrypted with TLS: " (parts.join(", and ")) "." } }
        @if !empty.is_empty() { p .aside { "No mail was " (empty.join(" or ")) " in this period." } }
    }
}

fn color(reason: Reason) -> u8 {
    match reason {
        Reason::UnknownRecipient => 5,
        Reason::Blacklisted => 4,
        Reason::Filter => 7,
        Reason::RelayDenied => 6,
        Reason::Temporary => 3,
        Reason::Other => 8,
    }
}

/// Returns the label of the minute, hour or day that begins at `start`.
pub fn interval_label(period: Period, start: UnixTime) -> String {
    match period {
        Period::Hour | Period::Day => format_time(start),
        Period::Month => day(start),
    }
}

/// Returns descriptions of the counts that are permanently missing from `stats`.
pub fn stats_gaps(stats: &FleetStats) -> Vec<String> {
    let earlier = |at| format!("mail before {} is not counted, or only in part", format_time(at));
    stats.counted_since.map(earlier).into_iter().chain(stats.gaps.iter().cloned()).collect()
}

/// Renders a tab for each statistics period, linking to the page at `path`, with `period` marked as
/// current.
pub(crate) fn period_tabs(path: &str, period: Period) -> Markup {
    html! {
        nav .tabs aria-label="Period" {
            @for one in Period::ALL {
                a href={ (path) "?period=" (serialized_name(one)) }
                    aria-current=[(one == period).then_some("true")] { (one.label()) }
            }
        }
    }
}
