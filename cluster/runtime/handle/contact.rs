//! Keeps a connection with every other host.
//!
//! Through these connections, each host knows the process of every other host and can refuse a
//! clone of it. They also let a host announce a new address without a quorum.

use std::time::Duration;

use mxfleet_state::HostId;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::handle::Cluster;
use crate::node::Node;
use crate::timers;

/// How long a starting node waits for other hosts to admit it. Admission takes two seconds if the
/// node was killed a moment ago at another address.
const INTRODUCTION_TIMEOUT: Duration = timers::round_trips(10);
/// How long a starting node waits for the remaining hosts, which may be down, once a majority has
/// admitted it.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(250);

/// Greets all hosts at startup, so that a clone is refused before it accepts or delivers mail. This
/// host's own address in the table is greeted too, because the original may be the only node that
/// runs.
pub(crate) async fn introduce(node: &Node) {
    let hosts = node.forwarder.network.admission.newest();
    // No original can be running at this node's own socket address, and no host can call a random
    // port.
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
            deadline = deadline.min(Instant::now() + STRAGGLER_TIMEOUT);
        }
    }
}

/// Greets the hosts to which this node has no connection.
pub(crate) async fn reconnect(cluster: Cluster) {
    let Ok(node) = cluster.node() else { return };
    let connected = node.endpoint.connected();
    mxfleet_util::results_of(greet(node, |id, _| id != node.id() && !connected.contains(&id)))
        .await;
}

/// Greets the hosts that `is_chosen` accepts by ID and address. Each task yields the ID of its host
/// if that host has admitted this process.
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
