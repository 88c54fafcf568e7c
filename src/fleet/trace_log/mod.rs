//! Keeps the trace of every host on two hosts in service, so that it outlives its host.
//!
//! One rule covers normal operation, drains, losses and new hosts: each host sends every trace log
//! that it has to the replicas of that trace log, which follow from the replicated state. A host
//! that is no replica of a trace log deletes it when all replicas have it.
//!
//! **Invariant:** a drained host is not retired before the replicas have all of its trace logs.

mod calls;
mod housekeeping;
mod push;
mod round;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_us;
use mxfleet_cluster::{Cluster, Topic};
use mxfleet_reports::stats::Stats;
use mxfleet_reports::trace::{Coverage, Trace};
use mxfleet_state::HostId;
use mxfleet_util::workers::{Supervisor, worker};
use parking_lot::Mutex;

use self::calls::{Call, CallAnswer};

/// The pause between two rounds of each task that replicates trace logs.
const ROUND_EVERY: Duration = Duration::from_secs(2);

/// Exchanges the trace logs with other hosts. Clones share the same state.
#[derive(Clone)]
pub struct TraceReplicator {
    inner: Arc<Inner>,
}

struct Inner {
    cluster: Cluster,
    trace: Trace,
    stats: Stats,
    /// The ID of this host.
    node: HostId,
    /// The start of this process: microseconds since 1970, UTC.
    started_us: u64,
    progress: Mutex<ReplicationProgress>,
}

#[derive(Default)]
struct ReplicationProgress {
    /// The time up to which a replica has this host's records, in microseconds since 1970, UTC.
    kept_us: u64,
    /// The latest time for which the replicas have confirmed all records that this host had then.
    handed_over: Option<Instant>,
    /// The time that `handed_over` must reach for a waiting drain or handover to finish.
    wanted: Option<Instant>,
    /// What kept the last round from sending all records to the replicas; `None` if it succeeded.
    obstacle: Option<String>,
}

/// The replica that has the most trace records of an absent host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BestReplica {
    /// The ID of the host that has the records.
    pub replica: HostId,
    /// The period for which the replica has all records; `None` if it has only some.
    pub coverage: Option<Coverage>,
}

impl TraceReplicator {
    /// Creates the replicator of trace logs for the host with the ID `node`.
    pub fn new(cluster: Cluster, trace: Trace, stats: Stats, node: HostId) -> Self {
        let progress = Mutex::default();
        Self {
            inner: Arc::new(Inner { cluster, trace, stats, node, started_us: wall_us(), progress }),
        }
    }

    /// Starts the workers that replicate trace logs, and answers other hosts while they run.
    pub fn start(self, workers: &Supervisor) {
        workers.start("trace-log", async move {
            let inner = &self.inner;
            let handler: Weak<Inner> = Arc::downgrade(inner);
            inner.cluster.answer_peers(Topic::TRACE_LOG, handler);
            tokio::join!(
                worker("trace-replication", round::run(inner)),
                worker("trace-witness", housekeeping::settle_witnessed_results(inner)),
                worker("trace-unpacking", housekeeping::tidy(inner))
            )
        });
    }

    /// Describes what must still happen before other hosts have all trace records and statistics
    /// that this host had at `since`; `None` if they have them.
    pub fn handover_obstacle(&self, since: Instant) -> Option<String> {
        self.inner.handover_obstacle(since)
    }

    /// Asks `host` to send its trace logs to their replicas now. Returns what the host still waits
    /// for after some seconds; `None` if it is done.
    pub async fn hand_over(&self, host: HostId) -> Option<String> {
        match self.inner.ask(host, Call::HandOver, Vec::new()).await {
            Ok(CallAnswer::Waiting { waits_for }) => waits_for,
            Ok(other) => Some(other.unexpected()),
            Err(why) => Some(format!("its own answer: {why}")),
        }
    }

    /// Returns the best replica of each trace log, by the ID of its origin. The `absent` hosts are
    /// not asked, and the result is empty if no host is absent.
    pub async fn best_replicas(&self, absent: &[HostId]) -> BTreeMap<HostId, BestReplica> {
        let (inner, state) = (&self.inner, self.inner.cluster.view());
        if absent.is_empty() {
            return BTreeMap::new();
        }
        let hosts = state.hosts().iter().map(|host| host.id).filter(|id| !absent.contains(id));
        let ask = |host| async move { (host, inner.ask(host, Call::Holdings, Vec::new()).await) };
        let mut all = Vec::new();
        // Hosts that do not answer are skipped here, because the search itself reports them.
        for (replica, answer) in join_all(hosts.map(ask)).await {
            if let Ok(CallAnswer::Holdings { trace_logs }) = answer {
                all.extend(trace_logs.into_iter().map(|trace_log| (replica, trace_log)));
            }
        }
        all.sort_by_key(|(_, (_, coverage, lines))| (coverage.map(Coverage::rank), *lines));
        let source = |(replica, (origin, coverage, _))| (origin, BestReplica { replica, coverage });
        all.into_iter().map(source).collect()
    }
}

impl Inner {
    fn handover_obstacle(&self, since: Instant) -> Option<String> {
        let (mut progress, state) = (self.progress.lock(), self.cluster.view());
        if progress.handed_over >= Some(since) {
            let lacks_stats =
                !state.trace_log().replicas(self.node).is_empty() && !self.stats.is_copied(since);
            return lacks_stats.then(|| "another host to store its statistics".to_owned());
        }
        progress.wanted = progress.wanted.max(Some(since));
        let usual = || "other hosts to store its trace".to_owned();
        Some(progress.obstacle.clone().unwrap_or_else(usual))
    }

    /// Runs `work`, which uses the files of the trace, on a thread that may block.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Trace) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let trace = self.trace.clone();
        let done = tokio::task::spawn_blocking(move || work(&trace)).await;
        done.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}
