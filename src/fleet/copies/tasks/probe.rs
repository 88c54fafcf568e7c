//! Tests whether hosts can store copies, after they have been slow or have failed as holders.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mxfleet_cluster::{HostId, timers};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::copies::context::Context;
use crate::copies::messages::Call;
use crate::copies::placement::Fault;

/// A host that takes longer than this to store a small copy is avoided, so that it does not delay
/// all mail.
const SLOW_COPY_AFTER: Duration = Duration::from_millis(500);
/// The round trips that are added to `SLOW_COPY_AFTER`: one for the call, and two for lost packets.
const SLOW_TRIPS: u32 = 3;
/// The pause between two rounds of testing holders.
const TEST_EVERY: Duration = Duration::from_millis(250);
/// The text that is sent to test a holder. It fills several packets, since some networks lose only
/// large packets.
static TEST_TEXT: [u8; 16 * 1024] = [0; 16 * 1024];

/// Tests slow and avoided holders until the node stops. The tests of different hosts run
/// concurrently.
pub(crate) async fn run(cx: &Arc<Context>) {
    let (mut tests, mut changes) = (JoinSet::new(), cx.cluster.watch());
    loop {
        if tests.is_empty() && !cx.track(|tracker| tracker.placement.avoids_any(&cx.candidates())) {
            // A change of the replicated state also ends the wait, because an avoided host becomes
            // a candidate again when it returns.
            tokio::select! {
              () = cx.wake.probe.notified() => {}
              Ok(()) = changes.changed() => {}
            }
        }
        sleep(TEST_EVERY).await;
        while tests.try_join_next().is_some() {}
        for host in cx.track(|it| it.placement.begin_tests(&cx.candidates(), Instant::now())) {
            tests.spawn(test_holder(Arc::clone(cx), host));
        }
    }
}

/// Returns whether `took` is too long for storing a small copy on `holder`.
pub(crate) fn is_slow(cx: &Context, holder: HostId, took: Duration) -> bool {
    took > SLOW_COPY_AFTER
        && took > SLOW_COPY_AFTER + SLOW_TRIPS * cx.round_trip(holder).unwrap_or_default()
}

async fn test_holder(cx: Arc<Context>, holder: HostId) {
    let (text, tail) = mpsc::channel(1);
    let _ = text.try_send(Bytes::from_static(&TEST_TEXT)); // the channel is empty
    drop(text);
    let start = Instant::now();
    let (fault, why) =
        match Call::Test.send(&cx.cluster, holder, Some(tail), timers::ANSWER_TIMEOUT).await {
            Ok(()) => (
                is_slow(&cx, holder, start.elapsed()).then_some(Fault::Slow),
                "it is slow".to_owned(),
            ),
            Err(why) => (Some(Fault::Failed), why.to_string()),
        };
    let host = cx.name_of(holder);
    match (cx.track(|it| it.placement.finish_test(holder, fault, Instant::now())), fault) {
        (false, None) => {}
        (false, Some(_)) => tracing::warn!("host {host} is avoided until it passes a test: {why}"),
        (true, Some(_)) => tracing::debug!("host {host} is still avoided: {why}"),
        (true, None) => {
            tracing::info!("host {host} can store copies again");
            cx.wake.repair.notify_one();
        }
    }
}
