//! Tests the hosts that are avoided as holders.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mxfleet_cluster::HostId;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::copies::batch::timeout_of;
use crate::copies::context::Context;
use crate::copies::messages::Call;
use crate::copies::owner::placement::Fault;

/// A host that takes longer for a small message is avoided, so that it does not delay all mail.
pub(crate) const SLOW: Duration = Duration::from_millis(500);
/// The pause between tests.
const TEST_EVERY: Duration = Duration::from_millis(250);
/// The text of a test. It fills several packets, since some networks lose only large ones.
static TEST_TEXT: [u8; 16 * 1024] = [0; 16 * 1024];

/// Test until the node stops. No test waits for that of another host.
pub(crate) async fn run(cx: &Arc<Context>) {
    let mut tests = JoinSet::new();
    loop {
        sleep(TEST_EVERY).await;
        while tests.try_join_next().is_some() {}
        for host in cx.owner(|owner| owner.begin_tests(&cx.candidates(), Instant::now())) {
            tests.spawn(test(Arc::clone(cx), host));
        }
    }
}

async fn test(cx: Arc<Context>, holder: HostId) {
    let (text, tail) = mpsc::channel(1);
    let _ = text.try_send(Bytes::from_static(&TEST_TEXT)); // the channel is empty
    drop(text);
    let start = Instant::now();
    let call = Call::Test.send(&cx.cluster, holder, Some(tail));
    let fault = match timeout(timeout_of(0), call).await.unwrap_or(Err("timeout".to_owned())) {
        Ok(_) => (start.elapsed() > SLOW).then_some(Fault::Slow),
        Err(why) => {
            tracing::debug!(holder, "the host still cannot store copies: {why}");
            Some(Fault::Failed)
        }
    };
    cx.owner(|owner| owner.tested(holder, fault));
    if fault.is_none() {
        tracing::info!("host {} can store copies again", cx.name_of(holder));
    }
}
