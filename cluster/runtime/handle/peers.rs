//! Application-level calls between two nodes, for example to transfer a queue.
//!
//! Each call has a topic, and each topic has a handler. The caller is authenticated.

use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use mxfleet_state::HostId;
use tokio::sync::mpsc;

use crate::handle::Cluster;
use crate::node::peers::PeerHandler;
use crate::transport::wire::{Answer, Ask, Topic};
use crate::transport::{CallError, OutgoingPayload, PathQuality};

/// Why a call to another node has no answer.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The call was not sent.
    #[error("{0}")]
    Unreachable(String),
    /// The call failed after it was sent, so the other node may have acted on it.
    #[error("{0}")]
    Unknown(String),
    /// The call made no progress in time. The other node may have acted on it.
    #[error("it does not answer")]
    Stalled,
    /// The other node refused the call.
    #[error("{0}")]
    Refused(String),
}

impl Cluster {
    /// Registers `handler` to answer calls about `topic` from other nodes. The caller must keep the
    /// handler alive. A topic that already has a live handler keeps it.
    pub fn answer_peers(&self, topic: Topic, handler: Weak<dyn PeerHandler>) {
        if let Ok(node) = self.node()
            && !node.peers.add(topic, handler)
        {
            tracing::error!(?topic, "this topic has a handler already");
        }
    }

    /// Calls node `to` about `topic` and returns its answer. The bytes from `tail` are streamed
    /// after `body`.
    ///
    /// The call has no time limit while the other node keeps reading it or sending its answer.
    ///
    /// # Errors
    ///
    /// Returns [`PeerError::Stalled`] after `patience` and a few round trips without progress, and
    /// [`PeerError::Unknown`] if the call breaks off; in both cases the other node may have acted.
    /// Also fails if that node is unreachable or has no handler for `topic`.
    pub async fn ask_peer(
        &self,
        to: HostId,
        topic: Topic,
        body: Vec<u8>,
        tail: Option<mpsc::Receiver<Bytes>>,
        patience: Duration,
    ) -> Result<Vec<u8>, PeerError> {
        let node = self.node().map_err(|error| PeerError::Unreachable(error.to_string()))?;
        let tail = tail.map_or(OutgoingPayload::Nothing, OutgoingPayload::Pieces);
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

    /// Returns the quality of the network path to node `to`, or `None` if there is no connection.
    /// The call is cheap.
    pub fn path(&self, to: HostId) -> Option<PathQuality> {
        self.node().ok()?.endpoint.path_quality(to)
    }

    /// Waits until node `node` is probably down, for callers that can do without its answer. A
    /// pending call fails only later, because a connection survives short interruptions.
    pub async fn wait_for_silence(&self, node: HostId) {
        match self.node() {
            Ok(own) => own.endpoint.wait_for_silence(node).await,
            Err(_) => std::future::pending().await, // calls fail, too
        }
    }
}
