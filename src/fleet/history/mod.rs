//! Keeps the trace of every host on two hosts in service, so that it outlives its host.
//!
//! One rule covers normal operation, drains, losses and new hosts: each host sends every journal
//! that it has to the keepers of that journal, which follow from the replicated state. It deletes
//! one that it is no keeper of when they all have it.
//!
//! **Invariant:** a drained host is not retired before the keepers have all of its journals.

mod calls;
mod push;
mod round;
mod upkeep;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_cluster::{Cluster, HostId, Topic};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use self::calls::{Call, CallAnswer};
use crate::base::system::clock::wall_us;
use crate::fleet::stats::STATS_SINCE;
use crate::reports::stats::Stats;
use crate::reports::trace::{Coverage, Trace};

/// The pause between two rounds of each task.
const EVERY: Duration = Duration::from_secs(1);

/// Exchanges the journals of the trace with other hosts. Clones share it.
#[derive(Clone)]
pub struct History {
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
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// Another host has this host's records until this time: microseconds since 1970, UTC.
    kept_us: u64,
    /// The keepers have all that this host had at this time.
    handed_over: Option<Instant>,
    /// Somebody waits until `handed_over` has reached this time.
    wanted: Option<Instant>,
    /// Why the last round did not achieve that.
    obstacle: Option<String>,
}

/// The host that has the most of another one's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Source {
    /// Its ID.
    pub keeper: HostId,
    /// The period of which it has all records; `None` if it has only some.
    pub coverage: Option<Coverage>,
}

impl History {
    /// For the host with the ID `node`.
    pub fn new(cluster: Cluster, trace: Trace, stats: Stats, node: HostId) -> Self {
        let progress = Mutex::default();
        Self {
            inner: Arc::new(Inner { cluster, trace, stats, node, started_us: wall_us(), progress }),
        }
    }

    /// Run until `stop`.
    pub async fn run(self, stop: CancellationToken) {
        let inner = &self.inner;
        let handler: Weak<Inner> = Arc::downgrade(inner);
        inner.cluster.answer_peers(Topic::HISTORY, handler);
        let work = async {
            tokio::join!(round::run(inner), upkeep::watch_owners(inner), upkeep::tidy(inner))
        };
        stop.run_until_cancelled(work).await;
    }

    /// What this host waits for until others have all records that it had at `since`; `None` if
    /// they do, or if the fleet has programs that exchange none.
    pub fn waits_for(&self, since: Instant) -> Option<String> {
        self.inner.waits_for(since)
    }

    /// Let a host hand over its records now. Returns what it still waits for after some seconds.
    pub async fn hand_over(&self, host: HostId) -> Option<String> {
        if !self.inner.cluster.view().history().is_shared() {
            return None;
        }
        match self.inner.ask(host, Call::HandOver, Vec::new()).await {
            Ok(CallAnswer::Waiting { waits_for }) => waits_for,
            Ok(other) => Some(other.unexpected()),
            Err(why) => Some(format!("its own answer: {why}")),
        }
    }

    /// Who has the records of the hosts that are `absent`, by their IDs.
    pub async fn sources(&self, absent: &[HostId]) -> BTreeMap<HostId, Source> {
        let (inner, state) = (&self.inner, self.inner.cluster.view());
        if absent.is_empty() || !state.history().is_shared() {
            return BTreeMap::new();
        }
        let hosts = state.hosts().iter().map(|host| host.id).filter(|id| !absent.contains(id));
        let ask = |host| async move { (host, inner.ask(host, Call::Holdings, Vec::new()).await) };
        let mut all = Vec::new();
        // A search names the hosts that do not answer.
        for (keeper, answer) in join_all(hosts.map(ask)).await {
            if let Ok(CallAnswer::Holdings { journals }) = answer {
                all.extend(journals.into_iter().map(|journal| (keeper, journal)));
            }
        }
        all.sort_by_key(|(_, (_, coverage, lines))| (coverage.map(Coverage::rank), *lines));
        let source = |(keeper, (origin, coverage, _))| (origin, Source { keeper, coverage });
        all.into_iter().map(source).collect()
    }
}

impl Inner {
    fn waits_for(&self, since: Instant) -> Option<String> {
        let (mut progress, state) = (self.progress.lock(), self.cluster.view());
        if !state.history().is_shared() {
            return None;
        }
        if progress.handed_over >= Some(since) {
            let lacks_stats = state.hosts().cluster_version() >= Some(STATS_SINCE)
                && !state.history().keepers(self.node).is_empty()
                && !self.stats.is_copied(since);
            return lacks_stats.then(|| "another host to store its statistics".to_owned());
        }
        progress.wanted = progress.wanted.max(Some(since));
        let usual = || "other hosts to store its trace".to_owned();
        Some(progress.obstacle.clone().unwrap_or_else(usual))
    }

    /// Do work with files.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Trace) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let trace = self.trace.clone();
        let done = tokio::task::spawn_blocking(move || work(&trace)).await;
        done.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}
