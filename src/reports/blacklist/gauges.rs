//! Metrics of the fleet's blacklist.

use std::time::Duration;

use mxfleet_base::system::clock;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::Cluster;
use mxfleet_state::blacklist::BlacklistCounts;
use mxfleet_util::Ticks;

const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Updates the blacklist metrics until the future is dropped. Like all counters, these start at 0
/// with the process.
pub(super) async fn run(cluster: &Cluster) {
    let mut ticks = Ticks::new(UPDATE_INTERVAL);
    let mut before = cluster.view().blacklist().counts();
    while ticks.tick().await {
        before = update(cluster, before);
    }
}

fn update(cluster: &Cluster, before: BlacklistCounts) -> BlacklistCounts {
    let view = cluster.view();
    let gauge = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
    let now = view.blacklist().counts();
    for (kind, entries) in
        [("tracked", now.tracked), ("trusted", now.trusted), ("exempt", now.exempt)]
    {
        METRICS.blacklist_entries.with_label_values(&[kind]).set(gauge(entries));
    }
    let frozen = view.blacklist().frozen(clock::wall_time()).count();
    METRICS.blacklist_frozen_domains.set(gauge(frozen as u64));
    METRICS.blacklist_freezes_total.inc_by(now.freezes.saturating_sub(before.freezes));
    METRICS.blacklist_withheld_total.inc_by(now.withheld.saturating_sub(before.withheld));
    let corrected = now.corrected.saturating_sub(before.corrected);
    METRICS.blacklist_corrections_total.inc_by(corrected);
    now
}
