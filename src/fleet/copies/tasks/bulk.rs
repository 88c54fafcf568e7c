//! Reads many messages in few blocking calls, because on a busy host each call waits for its turn.

use std::collections::BTreeMap;
use std::sync::Arc;

use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Message, MessageRecord, ReadError, Spool};
use mxfleet_util::spawn_blocking;

use crate::copies::context::{CALL_TIMEOUT, Context};
use crate::copies::trace::TraceSink;
use crate::copies::tracker::{JobStatus, VerifyCause};

/// The most messages that are read in one blocking call. A shutdown has to wait for the call.
const MESSAGES_AT_ONCE: usize = 1000;
/// The most recipients whose states are in memory, or whose events wait for the trace. The trace
/// drops events if too many wait.
const RECIPIENTS_AT_ONCE: usize = 5000;

/// Splits `ids` into batches of about `RECIPIENTS_AT_ONCE` recipients. One message can have a
/// thousand recipients.
pub(crate) fn batches<'a>(cx: &Context, ids: &'a [EntryId]) -> Vec<&'a [EntryId]> {
    let mut recipients = 0;
    let is_last = |id: &EntryId| {
        recipients += cx.spool.record_of(*id).map_or(0, |it| it.outcomes().len()).max(1);
        if recipients >= RECIPIENTS_AT_ONCE {
            recipients = 0;
        }
        recipients == 0
    };
    ids.split_inclusive(is_last).collect()
}

/// Loads each message and passes it to `work`, which may write to the trace. Returns the results of
/// `work`, and the messages that cannot be read at the moment.
pub(crate) async fn read<T: Send + 'static>(
    cx: &Context,
    ids: &[EntryId],
    work: impl Fn(Message) -> Option<T> + Send + Sync + 'static,
) -> (Vec<T>, Vec<EntryId>) {
    let (work, mut done) = (Arc::new(work), (Vec::new(), Vec::new(), 0));
    for ids in ids.chunks(MESSAGES_AT_ONCE).map(<[_]>::to_vec) {
        let (spool, trace, work) = (cx.spool.clone(), Arc::clone(&cx.trace), Arc::clone(&work));
        let (mut results, mut unread, mut recipients) = done;
        let part = spawn_blocking(move || {
            for message in ids.into_iter().filter_map(|id| load(&spool, id, &mut unread)) {
                recipients += message.states.len();
                results.extend(work(message));
                if recipients >= RECIPIENTS_AT_ONCE {
                    flush(&*trace);
                    recipients = 0;
                }
            }
            (results, unread, recipients)
        });
        done = part.await.unwrap_or_default(); // it fails only when the node stops
    }
    (done.0, done.1)
}

fn load(spool: &Spool, id: EntryId, unread: &mut Vec<EntryId>) -> Option<Message> {
    let message = spool.load_any(id).unwrap_or_else(|error| {
        // The spool has logged the first error, and this read is repeated every few seconds.
        tracing::debug!(%id, %error, "cannot read a message");
        unread.extend(matches!(error, ReadError::Io { .. }).then_some(id));
        None
    });
    message.filter(|message| message.record() != MessageRecord::Ended)
}

fn flush(trace: &dyn TraceSink) {
    if !trace.flush(CALL_TIMEOUT) {
        tracing::warn!("the trace may lack marks of possible duplicates; see the delivery log");
    }
}

/// Schedules this host's messages for delivery. Messages that cannot be read are tried again later.
pub(crate) async fn schedule(cx: &Context, queue: &QueueManager, ids: &[EntryId]) {
    let queue = queue.clone();
    let adopt = move |message: Message| message.hold.is_ours().then(|| queue.adopt(&message));
    for id in read(cx, ids, adopt).await.1 {
        cx.track(|tracker| {
            _ = tracker.mark_unverified(id, VerifyCause::Record, JobStatus::Outdated)
        });
    }
}

/// Marks messages as possible duplicates, on stable storage. Returns the messages that cannot be
/// read now.
pub(crate) async fn mark_duplicates(
    cx: &Context,
    queue: &QueueManager,
    causes: BTreeMap<EntryId, DuplicateCause>,
) -> Vec<EntryId> {
    let (queue, ids) = (queue.clone(), Vec::from_iter(causes.keys().copied()));
    let mark = move |message: Message| {
        causes.get(&message.id).map(|cause| queue.mark_possible_duplicate(&message, *cause))
    };
    let (marked, unread) = read(cx, &ids, mark).await;
    if !marked.is_empty() {
        write_marks(cx).await;
    }
    unread
}

/// Waits until the trace has written the marks of possible duplicates.
pub(crate) async fn write_marks(cx: &Context) {
    let trace = Arc::clone(&cx.trace);
    let _ = spawn_blocking(move || flush(&*trace)).await; // or the node stops
}
