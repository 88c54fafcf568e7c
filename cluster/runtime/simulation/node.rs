//! Starts a [`Cluster`] on a simulated machine. Only its keys and snapshots are in real files.

use std::sync::Arc;

use mxfleet_util::duration::MINUTE;
use mxfleet_util::simulation::Stream;
use tokio::sync::mpsc::UnboundedReceiver;

use super::SimDisk;
use super::port::SimPort;
use crate::identity::{DataDir, authority};
use crate::start::Substitutes;
use crate::transport::JoinError::Unreachable;
use crate::transport::wire::{Answer, Ask, JoinRequest};
use crate::{Cluster, ClusterConfig, JoinError, StartError};

impl Cluster {
    /// Like [`Cluster::start`], with the log on `disk`. `incoming` has the connections of other
    /// nodes to `config.listen`.
    ///
    /// # Errors
    ///
    /// Fails if the identity cannot be read from `config.dir`, and otherwise like a real start.
    pub async fn start_simulated(
        config: ClusterConfig,
        disk: &SimDisk,
        incoming: UnboundedReceiver<Box<dyn Stream>>,
    ) -> Result<Self, StartError> {
        let stored = DataDir::new(config.dir.clone()).load();
        let stored =
            stored.map_err(|source| StartError::Io { path: config.dir.clone(), source })?;
        let port = Arc::new(SimPort::new(stored.identity.node, config.listen, incoming));
        let substitutes = Substitutes { disk: Some(Arc::new(disk.clone())), port: Some(port) };
        Self::start_with(config, substitutes).await.inspect(|_| disk.started())
    }

    /// Like [`Cluster::issue_join_token`] here, followed by [`Cluster::join`] on a new host.
    ///
    /// # Errors
    ///
    /// Fails if no token can be issued, or if the leader cannot be reached or refuses the host.
    pub async fn admit(&self, config: &ClusterConfig, name: &str) -> Result<(), JoinError> {
        let node = self.node().map_err(|error| JoinError::Refused(error.to_string()))?;
        let token = self.issue_join_token(name, MINUTE, "simulator").await;
        let token = token.map_err(|error| JoinError::Refused(error.to_string()))?;
        let hash = authority::hash(&token.secret);
        let ask = |host, csr| async move {
            let leader = node.forwarder.proposer.leader().unwrap_or(node.id());
            let request = Ask::Join(JoinRequest { token: hash, host, csr });
            match node.forwarder.ask(leader, request).await {
                Ok(Answer::Joined(joined)) => Ok(joined),
                Ok(_) => Err(Unreachable("the leader is not ready".to_owned())),
                Err(error) => Err(Unreachable(error.to_string())),
            }
        };
        Self::join_with(config, name, &token, ask).await
    }
}
