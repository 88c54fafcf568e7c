//! Queries to all nodes of the fleet at once, with the answers as they arrive.
//!
//! The asking node answers without the network. A node that does not answer in time is reported
//! with an error, and does not delay the others.

#[cfg(test)]
mod tests;

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use mxfleet_cluster::{Cluster, PeerError, PeerHandler, PeerStream, Topic};
use mxfleet_state::HostId;
use mxfleet_state::hosts::HostState;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The longest time that a person has to wait for the answer to a query.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
const QUERY_BYTES_MAX: usize = 16 << 10;
const ANSWER_BYTES_MAX: usize = 2 << 20;

/// Answers queries on one node.
pub trait QueryHandler: Send + Sync + 'static {
    /// The topic that distinguishes this handler's queries from those of other handlers.
    const TOPIC: Topic;
    /// Whether retired hosts are asked too, as queries about the past require.
    const INCLUDES_RETIRED: bool = false;
    type Query: Serialize + DeserializeOwned + Clone + Send + Sync + 'static;
    type Answer: Serialize + DeserializeOwned + Send + 'static;

    /// Answers a query from the data of this node. The handler must bound its own work.
    ///
    /// # Errors
    ///
    /// Returns the reason in plain words if this node cannot answer. The asking node receives it as
    /// `QueryError::Refused`.
    fn answer(
        &self,
        query: Self::Query,
    ) -> impl Future<Output = Result<Self::Answer, String>> + Send;
}

/// One node's answer to a query, or the reason why there is none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAnswer<T> {
    /// The name of the node that was asked.
    pub node: String,
    pub answer: Result<T, QueryError>,
}

/// Why a node did not answer a query. The error message is worded to follow the node's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// The node cannot be reached, or its reply is invalid.
    #[error("did not answer")]
    Silent,
    /// The node did not answer within this number of seconds.
    #[error("did not answer within {0} seconds")]
    Late(u64),
    /// The node has refused the query for this reason.
    #[error("reports: {0}")]
    Refused(String),
}

/// The answers of all queried nodes, which arrive one by one.
#[derive(Debug)]
pub struct NodeAnswers<T> {
    /// The nodes that are asked, in order of name.
    pub nodes: Vec<String>,
    /// One answer for each node, as they arrive. Dropping this cancels the query.
    pub receiver: mpsc::Receiver<NodeAnswer<T>>,
}

impl<T> NodeAnswers<T> {
    /// Waits for all answers, and returns them in the order of the nodes' names.
    pub async fn all(mut self) -> Vec<NodeAnswer<T>> {
        let mut all = Vec::new();
        while let Some(one) = self.receiver.recv().await {
            all.push(one);
        }
        all.sort_by(|one, other| one.node.cmp(&other.node));
        all
    }
}

/// Queries all nodes, and answers their queries with a handler. Clones share the handler.
pub struct QueryAll<H> {
    inner: Arc<Inner<H>>,
}

struct Inner<H> {
    cluster: Cluster,
    /// This node's name.
    name: String,
    handler: H,
}

impl<H> Clone for QueryAll<H> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

/// An answer as it is sent between nodes. The encoding is JSON, so that newer nodes can add fields.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "reply", content = "value", rename_all = "snake_case")]
enum WireAnswer<T> {
    Answer(T),
    Refused(String),
}

impl<H: QueryHandler> QueryAll<H> {
    /// Registers `handler`, which answers other nodes while the returned value or a clone lives.
    /// `name` is this node's name.
    pub fn new(cluster: Cluster, name: &str, handler: H) -> Self {
        let inner = Arc::new(Inner { cluster, name: name.to_owned(), handler });
        let handler: Weak<Inner<H>> = Arc::downgrade(&inner);
        inner.cluster.answer_peers(H::TOPIC, handler);
        Self { inner }
    }

    /// Returns the handler that answers queries on this node.
    pub fn local(&self) -> &H {
        &self.inner.handler
    }

    /// Queries every node, including retired nodes only if the handler sets `INCLUDES_RETIRED`.
    /// `within` is the time for the work of a node; the time on the network is added to it.
    pub fn ask(&self, query: &H::Query, within: Duration) -> NodeAnswers<H::Answer> {
        self.ask_nodes(self.nodes(), query, within)
    }

    /// Queries only the node `host`; `None` if no node has this name.
    pub fn ask_host(
        &self,
        host: &str,
        query: &H::Query,
        within: Duration,
    ) -> Option<NodeAnswers<H::Answer>> {
        let node = self.nodes().into_iter().find(|(_, name)| name == host)?;
        Some(self.ask_nodes(vec![node], query, within))
    }

    /// Returns the nodes that can be asked, in order of name. The ID is `None` for this node.
    fn nodes(&self) -> Vec<(Option<HostId>, String)> {
        let inner = &self.inner;
        let state = inner.cluster.view();
        let own = inner.cluster.node_id();
        let is_asked = |host: &&mxfleet_state::hosts::Host| {
            let is_retired = matches!(host.state, HostState::Retired { .. });
            Some(host.id) != own && (H::INCLUDES_RETIRED || !is_retired)
        };
        let others = state.hosts().iter().filter(is_asked);
        let mut nodes: Vec<_> = others.map(|host| (Some(host.id), host.name.clone())).collect();
        nodes.push((None, inner.name.clone()));
        nodes.sort_by(|one, other| one.1.cmp(&other.1));
        nodes
    }

    fn ask_nodes(
        &self,
        nodes: Vec<(Option<HostId>, String)>,
        query: &H::Query,
        within: Duration,
    ) -> NodeAnswers<H::Answer> {
        let (sender, receiver) = mpsc::channel(nodes.len());
        let mut tasks = JoinSet::new();
        // Either all nodes get the query or none, also if only this one is asked.
        let refusal = self.inner.cluster.view().hosts().check_call(query).err();
        for (id, node) in nodes.iter().cloned() {
            let (inner, query, sender) = (Arc::clone(&self.inner), query.clone(), sender.clone());
            let refusal = refusal.clone();
            let ask = async move {
                let answer = match id {
                    _ if let Some(why) = refusal => Err(QueryError::Refused(why.to_string())),
                    Some(id) => tokio::select! {
                        answer = inner.ask_peer(id, &query, within) => answer,
                        () = inner.cluster.wait_for_silence(id) => Err(QueryError::Silent),
                    },
                    None => match timeout(within, inner.handler.answer(query)).await {
                        Ok(answer) => answer.map_err(QueryError::Refused),
                        Err(_) => Err(QueryError::Late(within.as_secs())),
                    },
                };
                // There is room for every reply; an error means that the query was cancelled.
                let _ = sender.send(NodeAnswer { node, answer }).await;
            };
            // The future is boxed, so that tokio's code for tasks is not compiled again for each
            // handler.
            tasks.spawn(ask.boxed());
        }
        let supervise = async move {
            tokio::select! {
                () = async { while tasks.join_next().await.is_some() {} } => {}
                () = sender.closed() => {}
            }
        };
        tokio::spawn(supervise.boxed());
        NodeAnswers { nodes: nodes.into_iter().map(|(_, name)| name).collect(), receiver }
    }
}

impl<H: QueryHandler> Inner<H> {
    async fn ask_peer(
        &self,
        id: HostId,
        query: &H::Query,
        within: Duration,
    ) -> Result<H::Answer, QueryError> {
        let refused = |error: serde_json::Error| QueryError::Refused(error.to_string());
        let body = serde_json::to_vec(query).map_err(refused)?;
        let body = match self.cluster.ask_peer(id, H::TOPIC, body, None, within).await {
            Ok(body) if body.len() <= ANSWER_BYTES_MAX => body,
            Ok(body) => {
                tracing::warn!(id, bytes = body.len(), "a node's answer is too long");
                return Err(QueryError::Silent);
            }
            Err(PeerError::Refused(why)) => return Err(QueryError::Refused(why)),
            Err(PeerError::Stalled) => return Err(QueryError::Late(within.as_secs())),
            // These errors contain addresses of the fleet, which visitors must not see.
            Err(error @ (PeerError::Unreachable(_) | PeerError::Unknown(_))) => {
                tracing::debug!(id, %error, "a node does not answer");
                return Err(QueryError::Silent);
            }
        };
        match serde_json::from_slice(&body) {
            Ok(WireAnswer::Answer(answer)) => Ok(answer),
            Ok(WireAnswer::Refused(why)) => Err(QueryError::Refused(why)),
            Err(error) => {
                tracing::warn!(id, %error, "a node's answer is invalid");
                Err(QueryError::Silent)
            }
        }
    }

    async fn reply(&self, body: &[u8]) -> WireAnswer<H::Answer> {
        if body.len() > QUERY_BYTES_MAX {
            return WireAnswer::Refused("the query is too long".to_owned());
        }
        let Ok(query) = serde_json::from_slice(body) else {
            return WireAnswer::Refused("this node does not support the query".to_owned());
        };
        match self.handler.answer(query).await {
            Ok(answer) => WireAnswer::Answer(answer),
            Err(why) => WireAnswer::Refused(why),
        }
    }
}

impl<H: QueryHandler> PeerHandler for Inner<H> {
    fn answer<'a>(
        &'a self,
        _from: HostId,
        body: Vec<u8>,
        _tail: PeerStream,
    ) -> BoxFuture<'a, Vec<u8>> {
        Box::pin(async move {
            // If serializing fails, the body is empty, which the asking node treats as an invalid
            // answer.
            serde_json::to_vec(&self.reply(&body).await).unwrap_or_default()
        })
    }
}
