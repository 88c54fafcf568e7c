//! Chooses the holder of a new copy. A host that failed or was slow is avoided until it passes a
//! test in the background, so that it delays clients only once.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mxfleet_cluster::Host;
use mxfleet_cluster::HostId;
use mxfleet_cluster::settings::CopyRule;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::batch::timeout_of;
use crate::copies::Inner;
use crate::copies::messages::Call;

/// A host that takes longer for a small message is avoided, so that it does not delay all mail.
pub(crate) const SLOW: Duration = Duration::from_millis(500);
/// How long a host is avoided before its first test, while others store the copies. It may pass
/// tests and fail with real messages.
const PAUSE: Duration = Duration::from_secs(30);
/// The pause between tests.
const TEST_EVERY: Duration = Duration::from_millis(250);
/// The text of a test. It fills several packets, since some networks lose only large ones.
static TEST_TEXT: [u8; 16 * 1024] = [0; 16 * 1024];

/// Why a host is avoided, the milder reason first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// It gets copies if no other host can store them.
    Slow,
    /// It gets only copies that are required.
    Failed,
}

/// A host that is avoided.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Avoided {
    fault: Fault,
    since: Instant,
    /// Its process at that time.
    process: Option<u64>,
    is_being_tested: bool,
}

/// Whether a host that has been avoided for this time is tested now. Pure.
pub(crate) fn is_test_due(avoided_for: Duration, has_restarted: bool, has_other: bool) -> bool {
    avoided_for >= PAUSE || has_restarted || !has_other
}

impl Inner {
    /// A host in another failure zone, if there is one. Of these the next one after this host,
    /// unless it is short of space or far. Hosts that are avoided are the last resort.
    pub(crate) fn choose_holder(&self, tried: &[HostId], rule: CopyRule) -> Option<HostId> {
        let state = self.cluster.view();
        if state.losses().epoch(self.node).is_some() {
            return None; // the copy would be taken over at once
        }
        let avoided = self.avoided.lock();
        let own_zone = state.hosts().get(self.node).and_then(|host| host.zone.as_ref());
        let others = state.hosts().iter().filter(|host| {
            let is_lost = state.losses().epoch(host.id).is_some();
            host.id != self.node && host.is_in_service() && !is_lost && !tried.contains(&host.id)
        });
        let fault = |id: HostId| avoided.get(&id).map(|avoided| avoided.fault);
        let is_required = rule == CopyRule::Require;
        let usable = others.filter(|host| is_required || fault(host.id) != Some(Fault::Failed));
        let class =
            |host: &Host| (fault(host.id), host.zone.is_some() && host.zone.as_ref() == own_zone);
        let usable: Vec<&Host> = usable.collect();
        let best = usable.iter().map(|host| class(host)).min()?;
        let mut equal: Vec<HostId> =
            usable.iter().filter(|h| class(h) == best).map(|h| h.id).collect();
        equal.sort_unstable_by_key(|id| (*id < self.node, *id));
        self.fitness.lock().best(&equal)
    }

    /// A host has failed to store a copy in time.
    pub(crate) fn avoid(&self, holder: HostId, fault: Fault, why: &str) {
        let (since, process) = (Instant::now(), process_of(self, holder));
        let avoided = Avoided { fault, since, process, is_being_tested: false };
        if self.avoided.lock().insert(holder, avoided).is_none() {
            let host = self.name_of(holder);
            tracing::warn!(
                "host {host} did not store a copy of a message, and is avoided until it passes a \
                 test: {why}"
            );
        }
    }
}

fn process_of(inner: &Inner, host: HostId) -> Option<u64> {
    inner.listed.lock().get(&host).map(|listing| listing.process)
}

/// Test the hosts that are avoided. No test waits for that of another host.
pub(crate) async fn test_avoided(inner: &Arc<Inner>) {
    let mut tests = JoinSet::new();
    loop {
        sleep(TEST_EVERY).await;
        while tests.try_join_next().is_some() {}
        if inner.avoided.lock().is_empty() {
            continue;
        }
        let (state, next) = (inner.cluster.view(), inner.choose_holder(&[], CopyRule::Prefer));
        let mut avoided = inner.avoided.lock();
        let has_other = next.is_some_and(|next| !avoided.contains_key(&next));
        avoided.retain(|host, _| state.hosts().get(*host).is_some());
        for (host, avoided) in avoided.iter_mut().filter(|(_, one)| !one.is_being_tested) {
            let has_restarted = process_of(inner, *host) != avoided.process;
            if is_test_due(avoided.since.elapsed(), has_restarted, has_other) {
                avoided.is_being_tested = true;
                tests.spawn(test(Arc::clone(inner), *host));
            }
        }
    }
}

async fn test(inner: Arc<Inner>, holder: HostId) {
    let (text, tail) = mpsc::channel(1);
    let _ = text.try_send(Bytes::from_static(&TEST_TEXT)); // the channel is empty
    drop(text);
    let start = Instant::now();
    let call = Call::Test.send(&inner.cluster, holder, Some(tail));
    let fault = match timeout(timeout_of(0), call).await.unwrap_or(Err("timeout".to_owned())) {
        Ok(_) => (start.elapsed() > SLOW).then_some(Fault::Slow),
        Err(why) => {
            tracing::debug!(holder, "the host still cannot store copies: {why}");
            Some(Fault::Failed)
        }
    };
    let Some(fault) = fault else {
        inner.avoided.lock().remove(&holder);
        inner.list_again(holder); // a copy that timed out may have arrived after its release
        inner.review.notify_one();
        return tracing::info!("host {} can store copies again", inner.name_of(holder));
    };
    if let Some(avoided) = inner.avoided.lock().get_mut(&holder) {
        (avoided.fault, avoided.is_being_tested) = (fault, false);
    }
}
