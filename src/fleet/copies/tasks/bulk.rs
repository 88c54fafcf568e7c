//! Reads many messages in few blocking calls. On a busy host, each call waits for its turn.

use std::sync::Arc;

use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_cluster::spawn_blocking;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Message, ReadError, Spool};

use crate::copies::context::{CALL_TIMEOUT, Context};
use crate::copies::messages::Waiting;
use crate::copies::trace::TraceSink;

/// Messages in one blocking call, which a shutdown waits for.
const MESSAGES_AT_ONCE: usize = 1000;
/// Recipients after which the trace is waited for. It drops events if too many wait.
const RECIPIENTS_AT_ONCE: usize = 5000;

/// Pass messages to `work`, which may write to the trace. Returns its results, and the messages that
/// cannot be read at the moment.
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
    spool.load(id).unwrap_or_else(|error| {
        tracing::warn!(%id, %error, "cannot read a message");
        unread.extend(matches!(error, ReadError::Io { .. }).then_some(id));
        None
    })
}

fn flush(trace: &dyn TraceSink) {
    if !trace.flush(CALL_TIMEOUT) {
        tracing::warn!("the trace may lack marks of possible duplicates; see the delivery log");
    }
}

/// Schedule messages of this host. Those that cannot be read are tried again later.
pub(crate) async fn schedule(cx: &Context, queue: &QueueManager, ids: &[EntryId]) {
    let queue = queue.clone();
    let adopt = move |message: Message| message.hold.is_ours().then(|| queue.adopt(&message));
    let (_, unread) = read(cx, ids, adopt).await;
    cx.owner(|owner| owner.suspended.extend(unread));
}

/// Mark the messages with a `cause` as possible duplicates, on stable storage, and return them.
pub(crate) async fn mark(
    cx: &Context,
    queue: &QueueManager,
    ids: &[EntryId],
    cause: impl Fn(&Message) -> Option<DuplicateCause> + Send + Sync + 'static,
) -> Vec<EntryId> {
    let queue = queue.clone();
    let mark = move |message: Message| {
        queue.mark(&message, cause(&message)?);
        Some(message.id)
    };
    let (marked, _) = read(cx, ids, mark).await;
    write_marks(cx, &marked).await;
    marked
}

/// Wait until the trace has written the marks of these messages.
pub(crate) async fn write_marks(cx: &Context, marked: &[EntryId]) {
    if !marked.is_empty() {
        let trace = Arc::clone(&cx.trace);
        let _ = spawn_blocking(move || flush(&*trace)).await; // or the node stops
    }
}

/// The states of those messages that can be read now.
pub(crate) async fn states(spool: &Spool, ids: Vec<EntryId>) -> Vec<Waiting> {
    if ids.is_empty() {
        return Vec::new();
    }
    let spool = spool.clone();
    let load = move |id| {
        let message = spool.load(id).ok()??; // the next delivery reports an error
        Some(Waiting { id, held: message.hold.is_held(), states: message.states })
    };
    spawn_blocking(|| ids.into_iter().filter_map(load).collect()).await.unwrap_or_default()
}
