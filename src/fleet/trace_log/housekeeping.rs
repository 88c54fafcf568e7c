//! Decides about witnessed results, and prepares trace logs for searches.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_cluster::{HostId, tick};
use tokio::time::sleep;

use super::calls::{Call, CallAnswer};
use super::{EVERY, Inner};

/// How long an owner that answers has to get its results to a replica. Rejections are written every
/// ten seconds, and it confirms nothing before them.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The time for unpacking one trace log in a round. Searches in trace logs wait meanwhile.
const UNPACK_MAX: Duration = Duration::from_secs(1);
/// Rounds after which unused databases are deleted.
const TIDY_ROUNDS: u64 = 60;

/// Write witnessed results into this host's trace, unless their owner confirms that they are safe.
pub(super) async fn watch_owners(inner: &Inner) {
    let settle = |owner: HostId| async move {
        match inner.ask(owner, Call::Kept, Vec::new()).await {
            Ok(CallAnswer::Kept { period_us }) => {
                inner.trace.settle(owner, |at_us| period_us.contains(&at_us), TIMEOUT);
            }
            Ok(_) | Err(_) => inner.trace.settle(owner, |_| false, Duration::ZERO),
        }
    };
    loop {
        tick(EVERY).await;
        let owners = inner.trace.witnessed().into_iter().filter(|(_, age)| *age >= EVERY);
        join_all(owners.map(|(owner, _)| settle(owner))).await;
    }
}

/// Unpack the trace logs of hosts that have left, and those that somebody searches.
pub(super) async fn tidy(inner: &Inner) {
    for round in 0_u64.. {
        tick(EVERY).await;
        let (state, is_due) = (inner.cluster.view(), round.is_multiple_of(TIDY_ROUNDS));
        let mut results = Vec::new();
        for host in state.trace_log().tenures().filter(|host| host.id != inner.node) {
            let (origin, has_left) = (host.id, host.left_at.is_some());
            let is_back =
                is_due && !has_left && inner.ask(origin, Call::Kept, Vec::new()).await.is_ok();
            let work = inner.blocking(move |trace| {
                let logs = trace.logs();
                if is_back {
                    return logs.pack(origin);
                }
                logs.prepare(origin, has_left, Instant::now() + UNPACK_MAX)
            });
            results.push(work.await);
        }
        results.push(inner.blocking(|trace| trace.logs().make_room()).await);
        if is_due {
            // Each round tries again, so once a minute is enough.
            for why in results.into_iter().filter_map(Result::err) {
                tracing::warn!("cannot maintain the trace of other hosts: {why}");
            }
        }
    }
}
