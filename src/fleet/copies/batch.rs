//! Sends copies to their holder.
//!
//! Small messages that arrive shortly after the start of a call share the next one, and a sync at
//! the holder. Each larger message has a call of its own, and waits only for those of similar size.
//! No call has a deadline: it fails when it makes no progress.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mxfleet_base::share::{Party, Pool, Resource};
use mxfleet_cluster::{Cluster, PeerError, timers};
use mxfleet_spool::{EntryId, Message, TextStream};
use mxfleet_state::HostId;
use mxfleet_util::workers::idle;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::error::{CopyError, CopyRefusal};
use super::messages::{Call, Copied, Ends, Refusals, count_fitting_call};
use super::texts::{BUFFERED_PIECES_MAX, SentMessage, send_text};

/// The most message text in one batched call. Sending this much takes 0.4 seconds on the slowest
/// supported path.
pub(crate) const BATCH_BYTES_MAX: u64 = 256 << 10;
/// Messages up to this size do not wait for larger ones.
const MEDIUM_BYTES_MAX: u64 = 2 << 20;
/// The most concurrent calls to one holder with small messages. This limit and those for medium and
/// large messages leave most streams of the connection, and most of its window, to Raft.
const SMALL_CALLS_MAX: usize = 96;
const MEDIUM_CALLS_MAX: usize = 12;
const LARGE_CALLS_MAX: usize = 3;
/// How long new messages wait for the end of the previous call. If a call takes longer, the holder
/// is far away, and several calls run at the same time.
const BATCH_WAIT: Duration = Duration::from_millis(2);
/// A holder with more running calls than this is slow. New messages then wait longer, so that they
/// need fewer calls.
const SLOW_HOLDER_CALLS: usize = 32;
const SLOW_BATCH_WAIT: Duration = Duration::from_millis(50);
/// The most messages in one batched call.
const MESSAGES_MAX: usize = 64;

/// Where the text of a message is read from when its copy is sent.
pub(crate) enum CopyText {
    Memory(Bytes),
    Spool(Arc<Message>),
    /// The text, or its beginning, was already streamed to the holder while it arrived from the
    /// client.
    Stream(TextStream, Arc<Message>),
}

/// Why a copy was not stored.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum NotStored {
    /// The host failed, or cannot store any copies.
    #[error("{0}")]
    Host(Arc<CopyError>),
    /// The holder has refused only this message.
    #[error("{0}")]
    Message(CopyRefusal),
}

/// The copies that wait for the next call to their holder.
pub(crate) struct Batcher {
    cluster: Cluster,
    /// The runtime that sends the copies. On the runtime of the SMTP sessions, every holder would
    /// seem to time out during a flood.
    runtime: Handle,
    outgoing: Mutex<HashMap<HostId, HolderQueue>>,
}

/// The copies that wait to be sent to one holder, and the limits on concurrent calls to that
/// holder.
struct HolderQueue {
    pending: Vec<PendingCopy>,
    /// Whether a task is sending the pending copies.
    is_sending: bool,
    small: Arc<Semaphore>,
    medium: Pool,
    large: Pool,
}

impl Default for HolderQueue {
    fn default() -> Self {
        let small = Arc::new(Semaphore::new(SMALL_CALLS_MAX));
        let [medium, large] = [MEDIUM_CALLS_MAX, LARGE_CALLS_MAX]
            .map(|calls| Pool::new(Resource::CopiesInFlight, calls));
        Self { pending: Vec::new(), is_sending: false, small, medium, large }
    }
}

impl HolderQueue {
    /// Removes and returns the pending copies that fit into the next call.
    fn next_batch(&mut self) -> Vec<PendingCopy> {
        self.pending.retain(|one| !one.result.is_closed());
        let mut bytes = 0;
        let fits = |one: &&PendingCopy| {
            bytes += one.copied.message.bytes;
            bytes <= BATCH_BYTES_MAX
        };
        let most = self.pending.iter().take(MESSAGES_MAX).take_while(fits).count();
        let count = count_fitting_call(self.pending[..most].iter().map(|one| &one.copied));
        let batch = Vec::from_iter(self.pending.drain(..count));
        self.is_sending = !batch.is_empty();
        batch
    }
}

/// A copy that waits for the next call to its holder.
struct PendingCopy {
    copied: Copied,
    source: CopyText,
    result: oneshot::Sender<Result<(), NotStored>>,
}

/// The result of a call that stores copies: the messages that the holder has refused, with the
/// reasons, or the error of the whole call.
type StoreResult = Result<Refusals, Arc<CopyError>>;

impl Batcher {
    pub(crate) fn new(cluster: Cluster) -> Arc<Self> {
        Arc::new(Self { cluster, runtime: Handle::current(), outgoing: Mutex::default() })
    }

    /// Stores a copy of a message on `holder`. Small messages share a call.
    pub(crate) async fn store_at(
        self: &Arc<Self>,
        holder: HostId,
        message: SentMessage,
        ends: Ends,
        source: CopyText,
    ) -> Result<(), NotStored> {
        let stops = || Err(NotStored::Message(CopyRefusal::Stopping));
        let copied = Copied { message, has_text: matches!(source, CopyText::Stream(..)), ends };
        if copied.has_text || copied.message.bytes > BATCH_BYTES_MAX {
            let call = self.runtime.spawn(Arc::clone(self).send_alone(holder, copied, source));
            // A large text may take any time, and the call fails if it makes no progress.
            return idle(AbortOnDropHandle::new(call)).await.unwrap_or_else(|_| stops());
        }
        let (result, stored) = oneshot::channel();
        let is_sending = self.with_holder_queue(holder, |outgoing| {
            outgoing.pending.push(PendingCopy { copied, source, result });
            std::mem::replace(&mut outgoing.is_sending, true)
        });
        if !is_sending {
            self.runtime.spawn(Arc::clone(self).send_pending(holder));
        }
        stored.await.unwrap_or_else(|_| stops())
    }

    fn with_holder_queue<T>(&self, holder: HostId, work: impl FnOnce(&mut HolderQueue) -> T) -> T {
        work(self.outgoing.lock().entry(holder).or_default())
    }

    async fn send_alone(
        self: Arc<Self>,
        holder: HostId,
        copied: Copied,
        source: CopyText,
    ) -> Result<(), NotStored> {
        let (id, is_large) = (copied.message.id, copied.message.bytes > MEDIUM_BYTES_MAX);
        // Only a few larger messages are sent at a time, so that the first ones of a burst are
        // complete while their clients wait.
        let calls = self.with_holder_queue(holder, |to| {
            if is_large { to.large.clone() } else { to.medium.clone() }
        });
        let is_sent =
            matches!(&source, CopyText::Stream(text, whole) if text.sent_bytes == whole.bytes);
        let party = Party::of_origin(&copied.message.envelope);
        let _turn = if is_sent { None } else { Some(calls.take(party).await) };
        let refused = match source {
            CopyText::Stream(stream, message) => self.finish_stream(stream, &message, copied).await,
            CopyText::Memory(_) | CopyText::Spool(_) => {
                self.call(holder, vec![(copied, source)], timers::STALL_TIMEOUT).await
            }
        };
        result_of(id, &refused)
    }

    /// Sends the rest of a streamed text. `Call::Store` is sent meanwhile, which saves a round
    /// trip, and waits at the holder for as long as the text advances.
    async fn finish_stream(
        &self,
        stream: TextStream,
        message: &Message,
        copied: Copied,
    ) -> StoreResult {
        let TextStream { to, pieces, sent_bytes, call } = stream;
        let text = async move {
            if sent_bytes < message.bytes {
                send_text(message, sent_bytes, &pieces).await?;
            }
            drop(pieces);
            call.await.map_err(std::io::Error::from)??;
            sleep(timers::STALL_TIMEOUT).await;
            Err(CopyError::Network(PeerError::Stalled))
        };
        let store = Call::Store(vec![copied]);
        tokio::select! {
            biased;
            failure = text => Ok(failure?),
            reply = store.send(&self.cluster, to, None, Duration::MAX) => Ok(reply?),
        }
    }

    async fn send_pending(self: Arc<Self>, holder: HostId) {
        // Yielding lets other tasks add their messages to the first batch.
        tokio::task::yield_now().await;
        let calls = self.with_holder_queue(holder, |outgoing| Arc::clone(&outgoing.small));
        loop {
            let turn = Arc::clone(&calls).acquire_owned().await;
            let (batch, is_last) =
                self.with_holder_queue(holder, |to| (to.next_batch(), to.pending.is_empty()));
            if batch.is_empty() {
                return;
            }
            let this = Arc::clone(&self);
            let sent = tokio::spawn(async move {
                this.send_batch(holder, batch).await;
                drop(turn);
            });
            if is_last {
                let are_many = SMALL_CALLS_MAX - calls.available_permits() > SLOW_HOLDER_CALLS;
                let _ = timeout(if are_many { SLOW_BATCH_WAIT } else { BATCH_WAIT }, sent).await;
            }
        }
    }

    async fn send_batch(&self, holder: HostId, batch: Vec<PendingCopy>) {
        let split =
            |one: PendingCopy| ((one.copied.message.id, one.result), (one.copied, one.source));
        let (results, copies): (Vec<_>, _) = batch.into_iter().map(split).unzip();
        let refused = self.call(holder, copies, timers::ANSWER_TIMEOUT).await;
        for (id, result) in results {
            let _ = result.send(result_of(id, &refused)); // the client may be gone
        }
    }

    async fn call(
        &self,
        holder: HostId,
        copies: Vec<(Copied, CopyText)>,
        patience: Duration,
    ) -> StoreResult {
        let (messages, sources): (_, Vec<_>) = copies.into_iter().unzip();
        let (pieces, tail) = mpsc::channel(BUFFERED_PIECES_MAX);
        let send = async move {
            for source in sources {
                match source {
                    // Sending fails only if the call has ended, and the error of the call is
                    // returned below.
                    CopyText::Memory(text) => drop(pieces.send(text).await),
                    CopyText::Spool(message) => send_text(&message, 0, &pieces).await?,
                    CopyText::Stream(..) => {}
                }
            }
            Ok(())
        };
        let store = Call::Store(messages);
        Ok(tokio::try_join!(send, store.send(&self.cluster, holder, Some(tail), patience))?.1)
    }
}

fn result_of(id: EntryId, refused: &StoreResult) -> Result<(), NotStored> {
    let refused = refused.as_ref().map_err(|why| NotStored::Host(Arc::clone(why)))?;
    let own = refused.iter().find(|(of, _)| *of == id);
    own.map_or(Ok(()), |(_, why)| Err(NotStored::Message(why.clone())))
}
