//! Finalizes upgrades. Until the operator does so, the fleet keeps its cluster version, and every
//! host can return to the previous program.

use mxfleet_state::CommandError;
use mxfleet_state::hosts::{ClusterCommand, Hosts};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::handle::{Cluster, ManageError};
use crate::node::Node;
use crate::timers;
use crate::transport::wire::{Answer, Ask};

/// An upgrade that is not finalized.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Upgrade {
    /// The cluster version that the fleet has after the upgrade.
    pub to: u16,
    /// The hosts that do not support the new cluster version yet. The upgrade can be finalized once
    /// this list is empty.
    pub waits_for: Vec<String>,
}

impl Upgrade {
    /// Returns the upgrade in progress, or `None` if no host supports more than the current cluster
    /// version.
    pub fn in_progress(hosts: &Hosts) -> Option<Self> {
        let newest = hosts.iter().map(|host| host.protocol_version).max();
        let to = hosts
            .finalizable_version()
            .or(newest)
            .filter(|to| Some(*to) > hosts.cluster_version())?;
        let behind = hosts.iter().filter(|host| host.protocol_version < to);
        Some(Self { to, waits_for: behind.map(|host| host.name.clone()).collect() })
    }
}

impl Cluster {
    /// Raises the cluster version to the newest that all hosts support. Returns that version, or
    /// `None` if there is no upgrade.
    ///
    /// # Errors
    /// Fails if a host has an older program or does not answer, or if the fleet has no quorum.
    pub async fn finalize(&self, actor: &str) -> Result<Option<u16>, ManageError> {
        let node = self.node()?;
        let is_current = self.catch_up(timers::quorum_timeout()).await;
        let state = self.view();
        let Some(Upgrade { to, waits_for }) = Upgrade::in_progress(state.hosts()) else {
            return match is_current {
                true => Ok(None),
                false => Err(crate::ProposeError::NoQuorum.into()),
            };
        };
        if !waits_for.is_empty() {
            let why =
                format!("the upgrade is incomplete: upgrade or remove {}", waits_for.join(", "));
            return Err(CommandError::conflict(why).into());
        }
        confirm_programs(node, state.hosts()).await?;
        self.change(actor, node.earliest_time(), ClusterCommand::RaiseVersion { to }).await??;
        Ok(Some(to))
    }
}

/// Asks each host whether it still runs the program version in the hosts table. A host that is
/// being rolled back is still recorded with the new program, and would be locked out together with
/// its mail.
async fn confirm_programs(node: &Node, hosts: &Hosts) -> Result<(), CommandError> {
    let mut calls = JoinSet::new();
    for host in hosts.iter().cloned() {
        let (forwarder, own) = (node.forwarder.clone(), node.config.version.clone());
        calls.spawn(async move {
            let name = host.name;
            let program = if host.id == forwarder.node {
                own
            } else {
                // Index 0 fetches only the version, because no host computes the digest of a past
                // state.
                match timeout(
                    timers::ANSWER_TIMEOUT,
                    forwarder.ask(host.id, Ask::Digest { index: 0 }),
                )
                .await
                {
                    Ok(Ok(Answer::Digest(report))) => report.version,
                    Ok(_) | Err(_) => {
                        return Some(format!("{name} does not answer: start or remove it first"));
                    }
                }
            };
            (program != host.version)
                .then(|| format!("{name} has just started with mxfleet {program}: try again"))
        });
    }
    let obstacle = mxfleet_util::results_of(calls).await.into_iter().flatten().min();
    obstacle.map_or(Ok(()), |why| Err(CommandError::conflict(why)))
}
