//! Opens the spool, the trace and the other stores in a node's data folder.

use std::path::Path;
use std::sync::Arc;

use mxfleet_base::config::{Config, Limits};
use mxfleet_cluster::Cluster;
use mxfleet_reports::stats::Stats;
use mxfleet_reports::trace::{Trace, TraceLimits};
use mxfleet_spool::{OsFs, Recovered, Spool, SpoolConfig};

/// Opens the spool, and returns it with the messages that it has recovered.
pub(super) fn open_spool(config: &Config, cluster: &Cluster) -> anyhow::Result<(Spool, Recovered)> {
    let node_id = cluster.node_id().unwrap_or_default();
    let (dir, limits) = (config.node.data_dir.join("spool"), Arc::new(config.limits.clone()));
    Ok(Spool::open(SpoolConfig { dir, node_id, limits }, Arc::new(OsFs))?)
}

/// The trace may use the disk's size divided by this number, so that it does not displace mail.
const TRACE_DISK_DIVISOR: u64 = 10;

/// Starts the trace, and the log from which other hosts get its records.
pub(super) fn open_trace(data_dir: &Path, limits: &Limits) -> std::io::Result<Trace> {
    let disk = rustix::fs::statvfs(data_dir)?;
    let disk_bytes = disk.f_blocks.saturating_mul(disk.f_frsize);
    let limits = TraceLimits {
        events_max: limits.trace_events_max,
        bytes_max: limits.trace_bytes_max.min(disk_bytes / TRACE_DISK_DIVISOR),
        // The spool stops accepting mail at the disk reserve, so the trace must stop writing
        // earlier.
        reserve_bytes: limits.disk_reserve_bytes.saturating_mul(2),
    };
    Trace::start(&data_dir.join("trace"), &data_dir.join("trace-log"), limits)
}

/// Creates the statistics. Like the trace, they stop writing before the disk is too full for mail.
pub(super) fn open_stats(data_dir: &Path, cluster: &Cluster, limits: &Limits) -> Stats {
    let (path, trace) = (data_dir.join("stats.sqlite"), std::fs::read_dir(data_dir.join("trace")));
    let had_mail = !path.exists() && trace.is_ok_and(|mut days| days.next().is_some());
    let stats = Stats::new(cluster.clone(), path, limits.disk_reserve_bytes.saturating_mul(2));
    if had_mail {
        stats.mark_counting_start();
    }
    stats
}
