//! Calls between the products on two nodes, for example to transfer a queue.
//!
//! Each call has a topic, and each topic has a handler. The caller is authenticated.

use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::handle::Cluster;
use crate::node::peers::PeerHandler;
use crate::state::HostId;
use crate::transport::wire::{Answer, Ask, Topic};
use crate::transport::{CallError, PathQuality, Tail};

/// Why a call to another node has no answer.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// It was not sent.
    #[error("{0}")]
    Unreachable(String),
    /// The other node may have acted on it.
    #[error("{0}")]
    Unknown(String),
    /// It made no progress. The other node may have acted on it.
    #[error("it does not answer")]
    Stalled,
    /// The other node refused it.
    #[error("{0}")]
    Refused(String),
}

impl Cluster {
    /// Let `handler` answer calls about `topic` from other nodes. The caller must keep the handler
    /// alive. The first handler of a topic stays.
    pub fn answer_peers(&self, topic: Topic, handler: Weak<dyn PeerHandler>) {
        if let Ok(node) = self.node()
            && !node.peers.add(topic, handler)
        {
            tracing::error!(?topic, "this topic has a handler already");
        }
    }

    /// Call node `to` about `topic`; `tail` follows the body.
    ///
    /// The call may take any time while the other node reads it or sends its answer. It fails if
    /// neither happens for `patience` and a few round trips.
    pub async fn ask_peer(
        &self,
        to: HostId,
        topic: Topic,
        body: Vec<u8>,
        tail: Option<mpsc::Receiver<Bytes>>,
        patience: Duration,
    ) -> Result<Vec<u8>, PeerError> {
        let node = self.node().map_err(|error| PeerError::Unreachable(error.to_string()))?;
        let tail = tail.map_or(Tail::Nothing, Tail::Pieces);
        let ask = Ask::Peer { topic, body };
        match node.forwarder.network.ask_unless_stalled((to, ""), ask, tail, patience).await {
            Ok(Answer::Peer { body }) => Ok(body),
            Ok(Answer::Refused(why)) => Err(PeerError::Refused(why)),
            Ok(_) => Err(PeerError::Unknown("the answer has the wrong type".to_owned())),
            Err(CallError::Unreachable(why)) => Err(PeerError::Unreachable(why)),
            Err(CallError::Broken(why)) => Err(PeerError::Unknown(why)),
            Err(CallError::Stalled) => Err(PeerError::Stalled),
        }
    }

    /// The path to another node; `None` if this one has no connection to it. Cheap.
    pub fn path(&self, to: HostId) -> Option<PathQuality> {
        self.node().ok()?.endpoint.path(to)
    }

    /// Waits until node `node` is probably down, for callers that can do without its answer. A call
    /// notices it later, because a connection survives short interruptions.
    pub async fn silence(&self, node: HostId) {
        match self.node() {
            Ok(own) => own.endpoint.wait_for_silence(node).await,
            Err(_) => std::future::pending().await, // calls fail, too
        }
    }
}
