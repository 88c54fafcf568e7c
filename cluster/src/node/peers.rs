//! Passes calls of other nodes on to the part of the product that answers them.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::state::HostId;
use crate::transport::Rest;
use crate::transport::wire::{Answer, Topic};

/// Answers calls of other nodes.
pub trait PeerHandler: Send + Sync + 'static {
    /// Answer a call of node `from`.
    fn answer<'a>(
        &'a self,
        from: HostId,
        body: Vec<u8>,
        tail: PeerTail,
    ) -> Pin<Box<dyn Future<Output = Vec<u8>> + Send + 'a>>;
}

/// The data after a call. It may end early, so the call must contain its length.
pub struct PeerTail(Rest);

impl PeerTail {
    /// The next piece of at most 64 KiB, `None` at the end.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        self.0.next().await
    }
}

impl From<Bytes> for PeerTail {
    /// The data of a call that did not come from the network.
    fn from(data: Bytes) -> Self {
        Self(Rest::Memory(Some(data).filter(|data| !data.is_empty())))
    }
}

/// The handler of each topic.
#[derive(Default)]
pub(crate) struct Peers {
    handlers: Mutex<BTreeMap<Topic, Weak<dyn PeerHandler>>>,
}

impl Peers {
    pub(crate) async fn answer(
        &self,
        from: HostId,
        topic: Topic,
        body: Vec<u8>,
        rest: Rest,
    ) -> Answer {
        match self.handler(topic) {
            Some(handler) => {
                Answer::Peer { body: handler.answer(from, body, PeerTail(rest)).await }
            }
            // This node is starting or stopping, or has an older version.
            None => Answer::Refused("this node does not answer such calls now".to_owned()),
        }
    }

    fn handler(&self, topic: Topic) -> Option<Arc<dyn PeerHandler>> {
        let handlers = self.handlers.lock();
        handlers.get(&topic).and_then(Weak::upgrade)
    }

    /// Add the handler of a topic. Returns false if there is one already.
    pub(crate) fn add(&self, topic: Topic, handler: Weak<dyn PeerHandler>) -> bool {
        let mut handlers = self.handlers.lock();
        let is_taken = handlers.get(&topic).is_some_and(|known| known.strong_count() > 0);
        if !is_taken {
            handlers.insert(topic, handler);
        }
        !is_taken
    }
}
