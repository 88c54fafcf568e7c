//! Sends changed message records to the other hosts, and writes the tombstones to disk.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_cluster::timers;
use mxfleet_spool::{EntryId, Message};
use mxfleet_state::HostId;
use mxfleet_util::spawn_blocking;
use mxfleet_util::workers::{idle, worker};
use tokio::time::{sleep, timeout};

use super::bulk;
use crate::copies::context::Context;
use crate::copies::error::CopyError;
use crate::copies::messages::{Assurance, Call, Ends, Merged, RecordRow};
use crate::copies::peer::Lane;

/// How long a change in the spool waits for further changes, so that they wake this task only once.
const BATCH_WAIT: Duration = Duration::from_millis(10);
/// How long the report of an ended message waits to be sent along with a new copy. The message is
/// delivered again if this host is lost meanwhile.
const END_WAIT: Duration = Duration::from_millis(100);
/// When this many ended messages wait to be reported to a host, they get a call of their own at
/// once.
const ENDS_SEND_THRESHOLD: usize = 4;
/// The most messages in one call, so that the call is answered in time.
const IDS_MAX: usize = 1000;
/// The pause after a call has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a tombstone waits for further ones, so that they share a sync. Until then, the spool
/// shows that the message has ended.
const TOMBSTONE_WAIT: Duration = Duration::from_secs(1);
/// How long the last report may delay the end of the process.
const LAST_REPORT_TIMEOUT: Duration = timers::round_trips(8);

/// Passes the changes in the spool to the outboxes for other hosts, and writes tombstones, until
/// the node stops.
pub(crate) async fn run(cx: &Arc<Context>) {
    let collect = async {
        loop {
            idle(cx.spool.changed()).await;
            sleep(BATCH_WAIT).await;
            cx.collect_changes();
        }
    };
    let write = async {
        let mut was_written = true;
        loop {
            was_written = write_tombstones(cx, was_written).await;
            // After a failure, the same tombstones are tried again without waiting for new ones.
            if was_written {
                idle(cx.tombstones.added.notified()).await;
            }
            sleep(TOMBSTONE_WAIT).await;
        }
    };
    tokio::join!(worker("copy-changes", collect), worker("tombstones", write));
}

/// Waits until the other hosts have the last delivery results, unless these hosts are slow. Without
/// the results, they would deliver the messages again if this host did not return.
pub(crate) async fn finish(cx: &Context) {
    cx.collect_changes();
    let others = cx.live_peers();
    let informed =
        cx.wait_until(|tracker| others.iter().all(|host| tracker.peer(*host).is_informed()));
    if timeout(LAST_REPORT_TIMEOUT, informed).await.is_err() {
        tracing::warn!("the holders of copies did not receive the last results");
    }
}

/// Writes the new tombstones, and returns whether they are on stable storage. A failure is logged
/// only if `is_logged` is set.
pub(crate) async fn write_tombstones(cx: &Arc<Context>, is_logged: bool) -> bool {
    cx.collect_changes();
    let cx = Arc::clone(cx);
    let written = spawn_blocking(move || cx.tombstones.write()).await;
    if let (Ok(Err(error)), true) = (&written, is_logged) {
        tracing::warn!(%error, "cannot write the tombstones of ended messages yet");
    }
    matches!(written, Ok(Ok(())))
}

/// Sends the records in the outbox for `host` and `lane` whenever there are any.
pub(super) async fn send(cx: &Context, host: HostId, lane: Lane) {
    let added = cx.track(|tracker| Arc::clone(&tracker.peer(host).outbox(lane).added));
    let filled = async |count| {
        while cx.track(|tracker| tracker.peer(host).outbox(lane).waiting().len()) < count {
            added.notified().await;
        }
    };
    loop {
        idle(filled(1)).await;
        if lane == Lane::Ends {
            let _ = timeout(END_WAIT, filled(ENDS_SEND_THRESHOLD)).await; // fewer are sent, too
        }
        if let Err(error) = OutboxBatch::take(cx, host, lane, IDS_MAX).send().await {
            tracing::debug!(host, ?lane, %error, "cannot send records");
            sleep(RETRY_PAUSE).await;
            idle(cx.wait_until(|tracker| !tracker.peer(host).is_silent())).await;
        }
    }
}

/// The messages that were taken from an outbox for one call. When this value is dropped, they
/// return to the outbox unless the call has succeeded.
pub(super) struct OutboxBatch<'a> {
    cx: &'a Context,
    host: HostId,
    lane: Lane,
    ids: Vec<EntryId>,
    pub(super) is_confirmed: bool,
}

impl<'a> OutboxBatch<'a> {
    pub(super) fn take(cx: &'a Context, host: HostId, lane: Lane, most: usize) -> Self {
        let ids = cx.track(|tracker| tracker.peer(host).outbox(lane).take(most));
        Self { cx, host, lane, ids, is_confirmed: false }
    }

    pub(super) fn ends(&self) -> Ends {
        Ends { ids: self.ids.clone(), results: self.cx.trace.final_results(&self.ids) }
    }

    async fn send(mut self) -> Result<(), CopyError> {
        let (cx, host) = (self.cx, self.host);
        match self.lane {
            _ if self.ids.is_empty() => {}
            Lane::Changes => {
                for ids in bulk::batches(cx, &self.ids) {
                    // A delivery may wait for this call, so the answer must mean that the record is
                    // on disk.
                    cx.exchange(host, rows_with_states(cx, ids).await, Assurance::Synced, 0)
                        .await?;
                }
            }
            Lane::Comparisons => {
                drop(cx.exchange(host, cx.record_rows(&self.ids), Assurance::Read, 0).await?)
            }
            Lane::Ends => {
                let call =
                    Call::Merge { rows: Vec::new(), ends: self.ends(), assurance: Assurance::Read };
                cx.ask::<Merged>(host, &call).await?;
            }
        }
        self.is_confirmed = true;
        Ok(())
    }
}

impl Drop for OutboxBatch<'_> {
    fn drop(&mut self) {
        if self.ids.is_empty() {
            return;
        }
        self.cx.collect_changes(); // a message that has ended meanwhile was not sent
        self.cx.track(|tracker| {
            let outbox = tracker.peer(self.host).outbox(self.lane);
            let is_first_failure = !self.is_confirmed && !outbox.is_failing;
            outbox.finish(&self.ids, self.is_confirmed);
            // The holder does not learn that these messages have ended. A third host is informed
            // instead, since a takeover asks all hosts.
            if is_first_failure && self.lane == Lane::Ends {
                let ids = Vec::from_iter(outbox.waiting().iter().copied());
                tracker.send_to_witness(&ids, self.cx.candidates());
            }
        });
        self.cx.wake.progress.notify_waiters();
    }
}

/// Returns the records of messages, with the recipient states of each message that is parked or has
/// an outcome.
pub(super) async fn rows_with_states(cx: &Context, ids: &[EntryId]) -> Vec<RecordRow> {
    let mut rows = cx.record_rows(ids);
    let has_results = |row: &&RecordRow| {
        row.1.has_outcome() || row.1.ownership().is_some_and(|it| it.is_parked())
    };
    let ids = Vec::from_iter(rows.iter().filter(has_results).map(|row| row.0));
    let (read, _) =
        bulk::read(cx, &ids, |message: Message| Some((message.id, message.states))).await;
    let mut states = std::collections::HashMap::<_, _>::from_iter(read);
    rows.iter_mut().for_each(|row| row.2 = states.remove(&row.0).unwrap_or_default());
    rows
}
