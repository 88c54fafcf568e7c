//! Sends copies to their holder in batches. Messages that arrive shortly after the start of a call
//! share the next one, and a sync at the holder.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mxfleet_cluster::{Cluster, HostId};
use mxfleet_spool::{EntryId, Message};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::messages::{Call, CallAnswer, Copied, first_part};
use crate::messages::{PIECES, SentMessage, send_text};

/// The timeout for small messages. Clients wait meanwhile.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes per second that large messages may take in addition.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// How long new messages wait for the end of the last call. After that, the host is far away, and
/// several calls run at the same time.
const GATHER: Duration = Duration::from_millis(2);
/// With more calls than this, the host is slow. Then they wait longer, because Raft shares the
/// connection, and the number of its streams is limited.
const CALLS_MANY: usize = 32;
const GATHER_MANY: Duration = Duration::from_millis(50);
/// Messages in one call.
const MESSAGES_MAX: usize = 64;

/// Where the text of a message is.
pub(crate) enum Source {
    Memory(Bytes),
    Spool(Arc<Message>),
    /// The holder has it.
    Sent,
}

/// Why a copy was not stored.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum NotStored {
    /// The host failed, or cannot store any copies.
    #[error("{0}")]
    Host(String),
    /// The host cannot store this one.
    #[error("{0}")]
    Message(String),
}

/// The copies that wait for the next call to their holder.
pub(crate) struct Batcher {
    cluster: Cluster,
    /// Sends the copies. On that of flooded sessions, every holder would seem to time out.
    runtime: Handle,
    outgoing: Mutex<HashMap<HostId, Outgoing>>,
}

/// The messages for one holder.
#[derive(Default)]
struct Outgoing {
    pending: Vec<Pending>,
    /// A task sends them.
    is_sending: bool,
    /// Each running call has a clone of it.
    calls: Arc<()>,
}

/// A message that waits for the next call.
struct Pending {
    message: SentMessage,
    is_at_rest: bool,
    source: Source,
    result: oneshot::Sender<Result<(), NotStored>>,
}

/// The time that a holder has to store this many bytes.
pub(crate) fn timeout_of(bytes: u64) -> Duration {
    TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND)
}

impl Batcher {
    pub(crate) fn new(cluster: Cluster) -> Arc<Self> {
        Arc::new(Self { cluster, runtime: Handle::current(), outgoing: Mutex::default() })
    }

    /// Store a copy at a host.
    pub(crate) async fn store_at(
        self: &Arc<Self>,
        holder: HostId,
        message: SentMessage,
        is_at_rest: bool,
        source: Source,
    ) -> Result<(), NotStored> {
        let (result, stored) = oneshot::channel();
        let is_sending = {
            let mut outgoing = self.outgoing.lock();
            let outgoing = outgoing.entry(holder).or_default();
            outgoing.pending.push(Pending { message, is_at_rest, source, result });
            std::mem::replace(&mut outgoing.is_sending, true)
        };
        if !is_sending {
            self.runtime.spawn(Arc::clone(self).send_pending(holder));
        }
        let stops = |_| Err(NotStored::Message("the node stops".to_owned()));
        stored.await.unwrap_or_else(stops)
    }

    async fn send_pending(self: Arc<Self>, holder: HostId) {
        // Let the others add their messages.
        tokio::task::yield_now().await;
        loop {
            let (batch, is_last, call) = {
                let mut outgoing = self.outgoing.lock();
                let outgoing = outgoing.entry(holder).or_default();
                let batch =
                    first_part(&mut outgoing.pending, MESSAGES_MAX, |one| one.message.states.len());
                outgoing.is_sending = !batch.is_empty();
                (batch, outgoing.pending.is_empty(), Arc::clone(&outgoing.calls))
            };
            if batch.is_empty() {
                return;
            }
            let are_many = Arc::strong_count(&call) > CALLS_MANY;
            let this = Arc::clone(&self);
            let sent = tokio::spawn(async move {
                this.send_batch(holder, batch).await;
                drop(call);
            });
            if is_last {
                let _ = timeout(if are_many { GATHER_MANY } else { GATHER }, sent).await;
            }
        }
    }

    async fn send_batch(self: Arc<Self>, holder: HostId, batch: Vec<Pending>) {
        let bytes = batch.iter().map(|pending| pending.message.bytes).sum();
        let (mut messages, mut sources, mut results) = (Vec::new(), Vec::new(), Vec::new());
        for Pending { message, is_at_rest, source, result } in batch {
            results.push((message.id, result));
            messages.push(Copied { message, has_text: matches!(source, Source::Sent), is_at_rest });
            sources.push(source);
        }
        let call = Call::Store { messages };
        let sent = self.send_all(holder, &call, sources);
        let failed = timeout(timeout_of(bytes), sent).await.unwrap_or(Err("timeout".to_owned()));
        for (id, result) in results {
            let stored = match &failed {
                Ok(failed) => match failed.iter().find(|(of, _)| *of == id) {
                    None => Ok(()),
                    Some((_, why)) => Err(NotStored::Message(why.clone())),
                },
                Err(why) => Err(NotStored::Host(why.clone())),
            };
            let _ = result.send(stored); // the client may be gone
        }
    }

    /// Returns the messages that the host could not store, with the reason.
    async fn send_all(
        &self,
        holder: HostId,
        call: &Call,
        sources: Vec<Source>,
    ) -> Result<Vec<(EntryId, String)>, String> {
        let (pieces, tail) = mpsc::channel(PIECES);
        let send = async move {
            for source in sources {
                match source {
                    // If the call has ended with an error, it is returned below.
                    Source::Memory(text) => drop(pieces.send(text).await),
                    Source::Spool(message) => send_text(&message, &pieces).await?,
                    Source::Sent => {}
                }
            }
            Ok::<(), String>(())
        };
        let call = call.send(&self.cluster, holder, Some(tail));
        let (sent, reply) = tokio::join!(send, call);
        sent?;
        let reply = reply?;
        let CallAnswer::Stored { failed } = reply else { return Err(reply.unexpected()) };
        Ok(failed)
    }
}
