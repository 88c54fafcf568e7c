//! Stores or drops the delivery results that this host keeps as a witness for other hosts, and
//! unpacks trace logs for searches.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_state::HostId;
use mxfleet_util::tick;

use super::calls::{Call, CallAnswer};
use super::{Inner, ROUND_EVERY};

/// How long a witness waits for an owner that answers to get its delivery results to a replica.
/// Rejections are written every ten seconds, and the owner confirms nothing before they are.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(20);
/// The time for unpacking one trace log in a round. Searches in trace logs wait meanwhile.
const UNPACK_TIME_MAX: Duration = Duration::from_secs(1);
/// The pause between two rounds while nothing is being unpacked.
const TIDY_EVERY: Duration = Duration::from_secs(4);
/// The number of rounds between two deletions of unpacked databases that are no longer needed.
const TIDY_ROUNDS: u64 = 15;

/// Writes the delivery results that this host has witnessed into its own trace, unless their owner
/// confirms that a replica has them.
pub(super) async fn settle_witnessed_results(inner: &Inner) {
    let settle = |owner: HostId| async move {
        match inner.ask(owner, Call::Kept, Vec::new()).await {
            Ok(CallAnswer::Kept { period_us }) => {
                inner.trace.settle_witnessed(
                    owner,
                    |at_us| period_us.contains(&at_us),
                    WITNESS_TIMEOUT,
                );
            }
            Ok(_) | Err(_) => inner.trace.settle_witnessed(owner, |_| false, Duration::ZERO),
        }
    };
    loop {
        tick(ROUND_EVERY).await;
        let owners =
            inner.trace.witnessed_hosts().into_iter().filter(|(_, age)| *age >= ROUND_EVERY);
        join_all(owners.map(|(owner, _)| settle(owner))).await;
    }
}

/// Periodically unpacks the trace logs of hosts that have left, and the trace logs that are being
/// searched.
pub(super) async fn tidy(inner: &Inner) {
    let mut has_more = false;
    for round in 0_u64.. {
        tick(if has_more { ROUND_EVERY } else { TIDY_EVERY }).await;
        let (state, is_due) = (inner.cluster.view(), round.is_multiple_of(TIDY_ROUNDS));
        let mut origins = Vec::new();
        for host in state.trace_log().tenures().filter(|host| host.id != inner.node) {
            let (origin, has_left) = (host.id, host.left_at.is_some());
            let is_back =
                is_due && !has_left && inner.ask(origin, Call::Kept, Vec::new()).await.is_ok();
            origins.push((origin, has_left, is_back));
        }
        let work = inner.blocking(move |trace| {
            let logs = trace.logs();
            let mut results = Vec::from_iter(origins.into_iter().map(
                |(origin, has_left, is_back)| match is_back {
                    true => logs.remove_unpacked(origin).map(|()| false),
                    false => logs.unpack_ahead(origin, has_left, Instant::now() + UNPACK_TIME_MAX),
                },
            ));
            results.push(logs.make_room().map(|()| false));
            Ok(results)
        });
        let Ok(results) = work.await else { return }; // the node stops
        has_more = results.iter().any(|result| matches!(result, Ok(true)));
        if is_due {
            // Every round retries a failure, so logging it once a minute is enough.
            for why in results.into_iter().filter_map(Result::err) {
                tracing::warn!("cannot maintain the trace of other hosts: {why}");
            }
        }
    }
}
