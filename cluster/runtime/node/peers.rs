//! Dispatches application-level calls of other nodes to the handler of their topic.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use mxfleet_state::HostId;
use parking_lot::Mutex;

use crate::transport::IncomingPayload;
use crate::transport::wire::{Answer, Topic};

/// A handler that answers the calls of other nodes about one topic.
pub trait PeerHandler: Send + Sync + 'static {
    /// Answers a call of node `from`, and returns the body of the answer.
    fn answer<'a>(
        &'a self,
        from: HostId,
        body: Vec<u8>,
        tail: PeerStream,
    ) -> Pin<Box<dyn Future<Output = Vec<u8>> + Send + 'a>>;
}

/// The stream of data that follows the body of a call. The stream may end early, so the body must
/// state its length.
pub struct PeerStream(IncomingPayload);

impl PeerStream {
    /// Returns the next piece of the stream, at most 64 KiB, or `None` at its end.
    ///
    /// # Errors
    ///
    /// Fails if the calling node resets the stream, or the connection is lost.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        self.0.next().await
    }
}

impl From<Bytes> for PeerStream {
    /// Wraps data in memory, for a call that did not come from the network.
    fn from(data: Bytes) -> Self {
        Self(IncomingPayload::Memory(Some(data).filter(|data| !data.is_empty())))
    }
}

/// The registered handlers for calls of other nodes, by topic.
#[derive(Default)]
pub(crate) struct PeerHandlers {
    handlers: Mutex<BTreeMap<Topic, Weak<dyn PeerHandler>>>,
}

impl PeerHandlers {
    pub(crate) async fn answer(
        &self,
        from: HostId,
        topic: Topic,
        body: Vec<u8>,
        rest: IncomingPayload,
    ) -> Answer {
        match self.handler(topic) {
            Some(handler) => {
                Answer::Peer { body: handler.answer(from, body, PeerStream(rest)).await }
            }
            // The topic has no handler if this node is starting or stopping, or has an older
            // version.
            None => Answer::Refused("this node does not answer such calls now".to_owned()),
        }
    }

    fn handler(&self, topic: Topic) -> Option<Arc<dyn PeerHandler>> {
        let handlers = self.handlers.lock();
        handlers.get(&topic).and_then(Weak::upgrade)
    }

    /// Registers the handler of a topic. Returns false if the topic already has a live handler.
    pub(crate) fn add(&self, topic: Topic, handler: Weak<dyn PeerHandler>) -> bool {
        let mut handlers = self.handlers.lock();
        let is_taken = handlers.get(&topic).is_some_and(|known| known.strong_count() > 0);
        if !is_taken {
            handlers.insert(topic, handler);
        }
        !is_taken
    }
}
