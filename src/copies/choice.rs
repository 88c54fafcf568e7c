//! Chooses the holder of a new copy. A host that failed or was slow is avoided until it passes a
//! test in the background, so that it delays clients only once.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use mxfleet_cluster::settings::CopyRule;
use mxfleet_cluster::{Host, Topic};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::messages::Call;
use super::{Inner, lock, read};

/// A host that takes longer for a small message is avoided, so that it does not delay all mail.
pub(super) const SLOW: Duration = Duration::from_millis(500);
/// How long a host is avoided before its first test.
const PAUSE: Duration = Duration::from_secs(30);
/// The pause between tests.
const TEST_EVERY: Duration = Duration::from_secs(2);
/// The text of a test. It fills several packets, since some networks lose only large ones.
static TEST_TEXT: [u8; 16 * 1024] = [0; 16 * 1024];

impl Inner {
    /// A host in another failure zone, if there is one. Of these the next one after this host,
    /// unless it is short of space or far. Hosts that failed recently are the last resort.
    pub(super) fn choose_holder(&self, tried: &[u64], rule: CopyRule) -> Option<u64> {
        let state = self.cluster.view();
        if state.losses().epoch(self.node).is_some() {
            return None; // the copy would be taken over at once
        }
        let avoided = lock(&self.avoided);
        let own_zone = state.hosts().get(self.node).and_then(|host| host.zone.as_ref());
        let others = state.hosts().iter().filter(|host| {
            let is_lost = state.losses().epoch(host.id).is_some();
            host.id != self.node && host.is_in_service() && !is_lost && !tried.contains(&host.id)
        });
        let is_avoided = |id: u64| avoided.contains_key(&id);
        let is_required = rule == CopyRule::Require;
        let usable = others.filter(|host| is_required || !is_avoided(host.id));
        let class = |host: &Host| {
            (is_avoided(host.id), host.zone.is_some() && host.zone.as_ref() == own_zone)
        };
        let usable: Vec<&Host> = usable.collect();
        let best = usable.iter().map(|host| class(host)).min()?;
        let mut equal: Vec<u64> =
            usable.iter().filter(|h| class(h) == best).map(|h| h.id).collect();
        equal.sort_unstable_by_key(|id| (*id < self.node, *id));
        lock(&self.fitness).best(&equal)
    }

    /// A host has failed to store a copy in time.
    pub(super) fn avoid(&self, holder: u64, why: &str) {
        if lock(&self.avoided).insert(holder, Instant::now()).is_none() {
            let host = self.name_of(holder);
            tracing::warn!(
                "host {host} did not store a copy of a message, and is avoided until it passes a \
                 test: {why}"
            );
        }
    }

    /// Test the hosts that are avoided.
    pub(super) async fn test_avoided(&self) {
        loop {
            sleep(TEST_EVERY).await;
            let (state, mut due) = (self.cluster.view(), Vec::new());
            lock(&self.avoided).retain(|holder, failed| {
                due.extend((failed.elapsed() >= PAUSE).then_some(*holder));
                state.hosts().get(*holder).is_some()
            });
            join_all(due.into_iter().map(|holder| self.test(holder))).await;
        }
    }

    async fn test(&self, holder: u64) {
        let (text, tail) = mpsc::channel(1);
        let _ = text.try_send(Bytes::from_static(&TEST_TEXT)); // the channel is empty
        drop(text);
        let call = self.cluster.ask_peer(holder, Topic::COPIES, Call::Test.encode(), Some(tail));
        match timeout(SLOW, call).await.map_or(Err("timeout".to_owned()), read) {
            Ok(_) => {
                lock(&self.avoided).remove(&holder);
                tracing::info!("host {} can store copies again", self.name_of(holder));
            }
            Err(why) => tracing::debug!(holder, "the host still cannot store copies: {why}"),
        }
    }
}
