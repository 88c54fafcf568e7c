//! The end of an upgrade. Until the operator finalizes it, the fleet keeps its cluster version, and
//! so every host can return to the previous program.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::handle::{Cluster, ManageError};
use crate::node::Node;
use crate::state::{ClusterCommand, CommandError, Hosts};
use crate::timers;
use crate::transport::wire::{Answer, Ask};

/// An upgrade that is not finalized.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Upgrade {
    /// The cluster version that it leads to.
    pub to: u16,
    /// The hosts that do not support that version yet. Without any, it can be finalized.
    pub waits_for: Vec<String>,
}

impl Upgrade {
    /// The upgrade of these hosts; `None` if none of them supports more than the cluster version.
    pub fn of(hosts: &Hosts) -> Option<Self> {
        let newest = hosts.iter().map(|host| host.protocol_version).max();
        let to = hosts.version_due().or(newest).filter(|to| Some(*to) > hosts.cluster_version())?;
        let behind = hosts.iter().filter(|host| host.protocol_version < to);
        Some(Self { to, waits_for: behind.map(|host| host.name.clone()).collect() })
    }
}

impl Cluster {
    /// Raise the cluster version to the newest one that all hosts support. Returns it, or `None` if
    /// there is no upgrade.
    ///
    /// # Errors
    /// If a host has an older program, or does not answer, or the fleet has no quorum.
    pub async fn finalize(&self, actor: &str) -> Result<Option<u16>, ManageError> {
        let node = self.node()?;
        let is_current = self.catch_up(timers::quorum()).await;
        let state = self.view();
        let Some(Upgrade { to, waits_for }) = Upgrade::of(state.hosts()) else {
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
        self.change(actor, node.passed(), ClusterCommand::RaiseVersion { to }).await??;
        Ok(Some(to))
    }
}

/// A host that is being rolled back is still recorded with the new program, and would be locked out
/// together with its mail. So each one is asked.
async fn confirm_programs(node: &Node, hosts: &Hosts) -> Result<(), CommandError> {
    let mut calls = JoinSet::new();
    for host in hosts.iter().cloned() {
        let (forwarder, own) = (node.forwarder.clone(), node.config.version.clone());
        calls.spawn(async move {
            let name = host.name;
            let program = if host.id == forwarder.node {
                own
            } else {
                // No host computes the digest of a past state.
                match timeout(timers::ANSWER, forwarder.ask(host.id, Ask::Digest { index: 0 }))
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
    let obstacle = crate::tasks::results_of(calls).await.into_iter().flatten().min();
    obstacle.map_or(Ok(()), |why| Err(CommandError::conflict(why)))
}
