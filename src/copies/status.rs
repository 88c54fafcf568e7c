//! What operators and customers see of copies: messages without one, and recent takeovers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_cluster::Member;
use tokio::time::timeout;

use super::holder::Holder;
use super::messages::{Call, Reply};
use super::record::Takeover;
use super::{Copies, Inner, detection, lock};
use crate::system::clock::wall_ms;
use crate::telemetry::metrics::METRICS;

/// How long a takeover is shown, in milliseconds.
const SHOWN_MS: u64 = 86_400_000;
/// The most takeovers that a host shows.
const SHOWN_MAX: usize = 20;
/// Time for the answer of a host. Somebody waits for it.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The copies of the hosts that answer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopyStatus {
    /// The number of queued messages that lack a copy, by the ID of their host.
    pub without_copy: BTreeMap<u64, u64>,
    /// The takeovers of the last day, the newest first.
    pub takeovers: Vec<Takeover>,
}

impl Copies {
    /// Ask all `members` that are not down. This takes a second at most.
    pub async fn status(&self, members: &[Member]) -> CopyStatus {
        let inner = &self.inner;
        let ask = |host| async move {
            if host == inner.node {
                return (host, Some(inner.status()));
            }
            let reply = timeout(TIMEOUT, inner.ask(host, Call::Status.encode())).await;
            (host, reply.ok().and_then(Result::ok))
        };
        let hosts = members.iter().filter(|member| member.state != "down").map(|member| member.id);
        let mut all = CopyStatus::default();
        for (host, reply) in join_all(hosts.map(ask)).await {
            if let Some(Reply::Status { without_copy, takeovers, .. }) = reply {
                all.without_copy.insert(host, without_copy);
                all.takeovers.extend(takeovers);
            }
        }
        all.takeovers.sort_by_key(|takeover| std::cmp::Reverse(takeover.at_ms));
        all
    }
}

impl Inner {
    /// The status of this host.
    pub(super) fn status(&self) -> Reply {
        let without_copy = u64::try_from(METRICS.messages_without_copy.get()).unwrap_or(0);
        let mut takeovers = lock(&self.takeovers).clone();
        takeovers.retain(|takeover| wall_ms().saturating_sub(takeover.at_ms) < SHOWN_MS);
        let (process, room_bytes) = (self.process, self.spool.room_bytes());
        Reply::Status { process, room_bytes, without_copy, takeovers }
    }

    /// The number that identifies the running node of a host; `None` if it does not answer. This
    /// also measures its fitness as a holder.
    pub(super) async fn process_of(&self, host: u64) -> Option<u64> {
        let start = Instant::now();
        let reply = timeout(detection::TIMEOUT, self.ask(host, Call::Status.encode())).await;
        let Ok(Ok(Reply::Status { process, room_bytes, .. })) = reply else { return None };
        lock(&self.fitness).record(host, room_bytes, start.elapsed());
        Some(process)
    }
}

impl Holder {
    /// Count a takeover, and keep it for the status.
    pub(super) async fn note_takeover(
        &self,
        from: String,
        messages: u64,
        possible_duplicates: u64,
    ) {
        let (by, at_ms) = (self.inner.name_of(self.inner.node), wall_ms());
        let _turn = self.recording.lock().await;
        let takeovers = {
            let mut takeovers = lock(&self.inner.takeovers);
            takeovers.insert(0, Takeover { from, by, at_ms, messages, possible_duplicates });
            takeovers.truncate(SHOWN_MAX);
            takeovers.clone()
        };
        let events = &METRICS.message_copies_total;
        events.with_label_values(&["possible_duplicate"]).inc_by(possible_duplicates);
        events.with_label_values(&["taken_over"]).inc_by(messages);
        let records = self.records.clone();
        let written = tokio::task::spawn_blocking(move || records.write_takeovers(&takeovers));
        if let Ok(Err(error)) = written.await {
            tracing::warn!(%error, "cannot store the list of recent takeovers");
        }
    }
}
