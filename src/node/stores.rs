//! Opens the spool, the trace and the other stores in a node's data folder.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use mxfleet_base::config::{Config, Limits};
use mxfleet_base::store::Store;
use mxfleet_base::system::queue_clock::QueueClock;
use mxfleet_cluster::Cluster;
use mxfleet_reports::blacklist::EventRecorder;
use mxfleet_reports::bounce::verp::VerpRecords;
use mxfleet_reports::stats::Stats;
use mxfleet_reports::trace::{Trace, TraceLimits};
use mxfleet_spool::{OsFs, Recovered, Spool, SpoolConfig};
use mxfleet_state::HostId;
use mxfleet_util::{AgreedTime, Clock};

/// Opens the spool, and returns it with the messages that it has recovered.
pub(super) fn open_spool(config: &Config, node_id: HostId) -> anyhow::Result<(Spool, Recovered)> {
    let (dir, limits) = (config.node.data_dir.join("spool"), Arc::new(config.limits.clone()));
    Ok(Spool::open(SpoolConfig { dir, node_id, limits }, Arc::new(OsFs))?)
}

/// The other open stores in a node's data folder.
pub(super) struct Stores {
    pub(super) queue_clock: Arc<QueueClock>,
    pub(super) blacklist: EventRecorder,
    pub(super) trace: Trace,
    pub(super) verp_records: VerpRecords,
    pub(super) store: Store,
}

impl Stores {
    pub(super) fn open(
        config: &Config,
        node_id: HostId,
        spool: &Spool,
        limits: &Arc<Limits>,
        cluster: &Cluster,
        clock: Clock,
    ) -> anyhow::Result<Self> {
        let data_dir = &config.node.data_dir;
        let queue_clock =
            QueueClock::open(&data_dir.join("queue-time"), spool.newest_id_time(), cluster.clone());
        queue_clock.catch_up(AgreedTime::new(clock()));
        spool.use_clock(Arc::clone(&queue_clock));
        let blacklist = EventRecorder::new(node_id, limits);
        let trace = open_trace(data_dir, limits).context("cannot write the trace")?;
        let store = Store::new(data_dir.join("store"), Arc::clone(&clock), limits);
        let verp_records = VerpRecords::open(&data_dir.join("returns"), clock);
        Ok(Self { queue_clock, blacklist, trace, verp_records, store })
    }
}

/// The trace may use the disk's size divided by this number, so that it does not displace mail.
const TRACE_DISK_DIVISOR: u64 = 10;

fn open_trace(data_dir: &Path, limits: &Limits) -> std::io::Result<Trace> {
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
