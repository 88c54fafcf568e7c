//! Leadership transfer (Raft dissertation, section 3.10): another voter becomes the leader while
//! the current one is alive.
//!
//! The leader goes silent, and another node is elected as if the leader had failed. Committed
//! commands stay committed; new ones wait for the next leader. openraft's own transfer would be
//! faster, but lets members vote during the lease that `raft/lease.rs` relies on.

use openraft::rt::WatchReceiver as _;
use tokio::time::timeout;

use crate::node::propose::Proposer;
use crate::timers;

/// Transfers leadership by staying silent until another node is elected.
///
/// # Errors
///
/// Fails if Raft has stopped, or if no other node is elected in time; this node then continues to
/// lead.
pub(crate) async fn transfer(proposer: &Proposer) -> Result<(), String> {
    let _silence = StepDownGuard::begin(proposer);
    let mut metrics = proposer.raft.metrics();
    let other = |leader| leader != proposer.node;
    let other_leads = metrics.wait_until(|now| now.current_leader.is_some_and(other));
    match timeout(timers::quorum_timeout(), other_leads).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err("Raft has stopped".to_owned()),
        Err(_) => Err("no other node was elected in time".to_owned()),
    }
}

/// While this value lives, the node accepts no commands, sends no heartbeats and does not stand for
/// election.
struct StepDownGuard<'a>(&'a Proposer);

impl<'a> StepDownGuard<'a> {
    fn begin(proposer: &'a Proposer) -> Self {
        let silence = Self(proposer);
        silence.set(true);
        silence
    }

    fn set(&self, silent: bool) {
        self.0.set_stepping_down(silent);
        self.0.raft.runtime_config().heartbeat(!silent);
        self.0.raft.runtime_config().elect(!silent);
    }
}

impl Drop for StepDownGuard<'_> {
    fn drop(&mut self) {
        self.set(false);
    }
}
