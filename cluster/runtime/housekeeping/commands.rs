//! Commands that the fleet issues itself. Without a quorum they are issued again in the next round.

use mxfleet_state::Command;
use mxfleet_state::hosts::{ClusterCommand, HostCommand};
use mxfleet_state::migrations::MigrationCommand;
use openraft::rt::WatchReceiver as _;

use super::ACTOR;
use crate::handle::Cluster;
use crate::node::propose::TIMESTAMP_SKEW_MAX;

/// Applies the commands that are due, such as the removal of an MX name, if this node is the
/// leader.
pub(super) async fn apply_due(cluster: Cluster) {
    let Ok(node) = cluster.node() else { return };
    // A fleet on standby applies nothing, because it has not checked whether customers still use an
    // MX name.
    if !node.is_leader() || cluster.view().hosts().is_standby() {
        return;
    }
    let (state, now) = (cluster.view(), node.earliest_time().min(cluster.settled_time(node.now())));
    let membership = node.raft.metrics().borrow_watched().membership_config.membership().clone();
    let votes = |name: &str| {
        let host = state.hosts().named(name);
        host.is_some_and(|host| membership.voter_ids().any(|voter| voter == host.id))
    };
    for command in state.due_commands(now) {
        // A host gives up its vote before it is retired.
        if matches!(&command, Command::Host(HostCommand::Retire { name, .. }) if votes(name)) {
            continue;
        }
        let is_overdue = command == Command::Migration(MigrationCommand::Overdue);
        // A refusal is harmless: another command has changed the state first.
        let applied = cluster.change(ACTOR, now, command).await;
        if is_overdue && matches!(applied, Ok(Ok(_))) {
            let customers = state.migrations().overdue_customers(now);
            tracing::warn!(
                customers,
                "the date of a migration has passed; its old names stay until all customers moved"
            );
        }
    }
}

/// Updates this host's address and version in the replicated state.
pub(super) async fn announce(cluster: Cluster) {
    let Ok(node) = cluster.node() else { return };
    let (now, state) = (node.earliest_time(), cluster.view());
    let Some(host) = state.hosts().get(node.id()) else { return };
    let address = node.endpoint.advertised().to_string();
    let (version, protocol_version) = (node.config.version.clone(), node.config.protocol_version);
    if (&host.address, &host.version, host.protocol_version)
        == (&address, &version, protocol_version)
    {
        return;
    }
    let command = ClusterCommand::Announce { id: node.id(), address, version, protocol_version };
    if let Ok(Err(refusal)) = cluster.change(ACTOR, now, command).await {
        tracing::warn!(%refusal, "the fleet refused an update of this host's address or version");
    }
}

/// Advances the state's clock and deletes expired rows, if this node is the leader and the time is
/// trustworthy. The tick is needed even on a busy fleet, because other commands advance the clock
/// but delete nothing.
pub(super) async fn tick(cluster: Cluster) {
    let Ok(node) = cluster.node() else { return };
    let is_settled = cluster.settled_time(node.now()) + TIMESTAMP_SKEW_MAX >= node.now();
    if node.is_leader()
        && is_settled
        && let Err(error) = cluster.change(ACTOR, node.earliest_time(), Command::Tick).await
    {
        tracing::debug!(%error, "expired rows are deleted a minute later");
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};
    use std::sync::Arc;
    use std::time::Duration;

    use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
    use mxfleet_state::recipients::RecipientsCommand;
    use mxfleet_util::{CLUSTER_VERSION, UnixTime};

    use super::*;
    use crate::node::ClusterConfig;

    const NOW: UnixTime = UnixTime::from_ms(1_800_000_000_000);

    async fn only_host(dir: &std::path::Path) -> Cluster {
        let config = ClusterConfig {
            dir: dir.to_owned(),
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            advertise: None,
            resolver: crate::no_resolver(),
            version: "test".to_owned(),
            protocol_version: CLUSTER_VERSION,
            clock: Arc::new(|| NOW),
            observer: Arc::new(|_| ()),
            segmentation_offload: true,
            on_failure: Default::default(),
        };
        Cluster::init(&config, "mx1").unwrap();
        let cluster = Cluster::start(config).await.unwrap();
        while !cluster.node().unwrap().is_leader() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        cluster
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_abandoned_import_is_deleted_although_other_changes_are_made() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = only_host(dir.path()).await;
        let change = async |command| cluster.change("ops", NOW, command).await.unwrap();
        let stage = |part| {
            Command::Recipients(RecipientsCommand::Stage {
                customer: "acme".to_owned(),
                upload: 7,
                part,
                entries: vec![],
            })
        };
        change(stage(0)).await.unwrap();
        change(stage(1)).await.unwrap();
        for id in 0..60 {
            let customer = Customer {
                id: format!("c{id}"),
                name: String::new(),
                contacts: vec!["ops@acme.test".to_owned()],
                status: CustomerStatus::Active,
            };
            change(Command::Customer(CustomerCommand::Add(customer))).await.unwrap();
            tick(cluster.clone()).await;
        }
        change(stage(2)).await.unwrap_err();
        cluster.shutdown().await;
    }
}
