//! Keeps a connection with every other host.
//!
//! So each host knows the process of every other one, and can refuse a clone of it. And a host with
//! a new address makes that known without a quorum.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::handle::Cluster;
use crate::node::Node;
use crate::state::HostId;
use crate::timers;

/// How long a starting node waits for other hosts to admit it. They need two seconds if it was
/// killed a moment ago at another address.
const INTRODUCTION_TIMEOUT: Duration = timers::round_trips(10);
/// How long it waits for the rest when a majority has admitted it. Some may be down.
const REST_TIMEOUT: Duration = Duration::from_millis(250);

/// Greet all hosts, so that a clone is refused before it accepts or delivers mail. That includes
/// the address of this host in the table: the original may be the only one that runs.
pub(crate) async fn introduce(node: &Node) {
    let hosts = node.forwarder.network.admission.newest();
    // Nobody else can be at its own socket, and no host can call a random port.
    let own = node.endpoint.local_address().to_string();
    let is_reachable = node.config.listen.port() != 0 || node.config.advertise.is_some();
    let mut greetings = greet(node, |id, at| id != node.id() || (is_reachable && at != own));
    let mut missing = (hosts.hosts.len() / 2).max(1);
    let mut deadline = Instant::now() + INTRODUCTION_TIMEOUT;
    while let Ok(Some(greeted)) = timeout_at(deadline, greetings.join_next()).await {
        if node.endpoint.expulsion().is_some() {
            return;
        }
        if matches!(greeted, Ok(Some(id)) if id != node.id()) {
            missing = missing.saturating_sub(1);
        }
        if missing == 0 {
            deadline = deadline.min(Instant::now() + REST_TIMEOUT);
        }
    }
}

/// Greet the hosts with which there is no connection.
pub(crate) async fn keep(cluster: &Cluster) {
    let Ok(node) = cluster.node() else { return };
    let connected = node.endpoint.connected();
    crate::tasks::results_of(greet(node, |id, _| id != node.id() && !connected.contains(&id)))
        .await;
}

/// Greet the hosts that `is_chosen` accepts by ID and address. Each result is the ID of a host that
/// has admitted this process.
fn greet(node: &Node, is_chosen: impl Fn(HostId, &str) -> bool) -> JoinSet<Option<HostId>> {
    let mut greetings = JoinSet::new();
    let hosts = node.forwarder.network.admission.newest();
    for host in hosts.hosts.iter().filter(|host| is_chosen(host.id, &host.address)) {
        let (endpoint, host) = (std::sync::Arc::clone(&node.endpoint), host.clone());
        greetings.spawn(async move {
            let greeted = endpoint.greet(host.id, &host.address).await;
            let failed = |error: &_| tracing::debug!(host.id, %error, "a host cannot be greeted");
            greeted.inspect_err(failed).ok().map(|()| host.id)
        });
    }
    greetings
}
