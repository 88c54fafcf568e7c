//! [`Cluster`], the handle through which the rest of the program uses the replicated state.
//!
//! The methods of `Cluster` are grouped in the files of this folder: `join`, `import`, `status`,
//! `gauges`, `freshness`, `contact`, `disk`, `secrets`, `peers` and `upgrade`.

pub(crate) mod contact;
mod disk;
pub(crate) mod freshness;
pub(crate) mod gauges;
mod import;
pub(crate) mod join;
pub(crate) mod peers;
mod secrets;
pub(crate) mod status;
pub(crate) mod token;
pub(crate) mod upgrade;
mod view;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mxfleet_state::{Command, CommandError, CommandResult, HostId, Request, State};
use mxfleet_util::{UnixTime, random_id};
use openraft::rt::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::events::{Event, ProposalResult};
use crate::node::propose::ProposeError;
use crate::node::{ClusterConfig, Node};
use crate::raft::halt::HaltReason;
use crate::raft::view::View;
use crate::transport::{BoxFuture, Expulsion};

/// A handle on the replicated state. Clones share the same state.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) view: Arc<View>,
    pub(crate) mode: Mode,
}

/// Whether commands are applied through Raft or only in memory.
pub(crate) enum Mode {
    /// Commands are replicated to the fleet that this node belongs to.
    Node(Box<Node>),
    /// Commands are applied only in the memory of this process.
    Detached(DetachedState),
}

/// The bookkeeping of a detached state, which is not part of a fleet.
#[derive(Default)]
pub(crate) struct DetachedState {
    changing: Mutex<()>,
    is_outdated: AtomicBool,
}

/// The state is not part of a fleet, but the operation needs one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this state is not part of a fleet")]
pub struct Detached;

/// Why an operation on the fleet failed.
#[derive(Debug, thiserror::Error)]
pub enum ManageError {
    /// The state is not part of a fleet.
    #[error(transparent)]
    Detached(#[from] Detached),
    /// The command was not committed, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The command was refused.
    #[error(transparent)]
    Refused(#[from] CommandError),
    /// A file could not be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// This node cannot find out whether its state is current.
    #[error(
        "the leader of the fleet cannot be reached from here, and the state of this host is {0} \
         old: make the backup on another host, or accept the old state with --allow-stale"
    )]
    Stale(String),
}

impl Cluster {
    /// Creates an empty state in memory that applies commands at once, for tests and for trying out
    /// changes.
    pub fn detached() -> Self {
        let view = Arc::new(View::new(State::default()));
        Self { shared: Arc::new(Shared { view, mode: Mode::Detached(DetachedState::default()) }) }
    }

    /// Makes a detached state behave like the state of a host that is cut off from its fleet, for
    /// tests.
    pub fn set_outdated(&self, is_outdated: bool) {
        if let Mode::Detached(memory) = &self.shared.mode {
            memory.is_outdated.store(is_outdated, Ordering::Relaxed);
        }
    }

    /// Returns the last applied state, without waiting.
    pub fn view(&self) -> Arc<State> {
        self.shared.view.state()
    }

    /// Returns a channel that receives the applied log index whenever it changes.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.shared.view.watch()
    }

    /// Applies a command under a new request ID. The audit log names `actor`.
    ///
    /// # Errors
    ///
    /// Fails as [`Self::propose`] does, for example without a quorum. After
    /// [`ProposeError::Unknown`], calling this method again may apply the command twice.
    pub async fn change(
        &self,
        actor: &str,
        now: UnixTime,
        command: impl Into<Command>,
    ) -> Result<CommandResult, ProposeError> {
        self.propose(Request::new(random_id(), actor, now, command)).await
    }

    /// Applies the command of a request. With `Ok`, the outcome is durable on a majority, and this
    /// node's view includes it unless the node is far behind. Returns within [`quorum_timeout`].
    ///
    /// [`quorum_timeout`]: crate::timers::quorum_timeout
    ///
    /// # Errors
    ///
    /// Returns [`ProposeError::Unknown`] if the command may have been applied; retry with the same
    /// request. All other errors mean that nothing was changed: there is no quorum, Raft has
    /// stopped, the request is too large, or this host was removed. A command that the state
    /// refuses yields `Ok(Err(_))`.
    pub fn propose(&self, request: Request) -> BoxFuture<'_, Result<CommandResult, ProposeError>> {
        Box::pin(async move {
            if let Err(refusal) = self.check_budget(request.id, &request.command).await {
                return Ok(Err(refusal));
            }
            match &self.shared.mode {
                Mode::Node(node) => {
                    let started = std::time::Instant::now();
                    let answer = node.forwarder.propose(request).await;
                    let result = match &answer {
                        Ok(Ok(_)) => ProposalResult::Done,
                        Err(ProposeError::NoQuorum | ProposeError::Halted) => {
                            ProposalResult::NoQuorum
                        }
                        Err(ProposeError::Unknown { .. }) => ProposalResult::Unknown,
                        Ok(Err(_)) | Err(_) => ProposalResult::Refused,
                    };
                    (node.config.observer)(Event::Proposed(result, started.elapsed()));
                    answer
                }
                Mode::Detached(memory) => {
                    let _changing = memory.changing.lock();
                    let mut state = State::clone(&self.view());
                    let outcome = state.apply(state.applied_index() + 1, &request);
                    self.shared.view.publish(state);
                    Ok(outcome)
                }
            }
        })
    }

    /// Waits until this node must not continue: its program is too old, it was removed from the
    /// fleet, or it is a clone. The process must then exit; the text explains why.
    pub async fn wait_for_fatal_error(&self) -> String {
        let Ok(node) = self.node() else { return std::future::pending().await };
        let (view, mut applied) = (&self.shared.view, self.watch());
        loop {
            let is_halted = view.halt.is_set();
            if let Some(why) = too_old_message(view, &node.config) {
                return why;
            }
            if self.view().hosts().was_removed(node.id()) {
                return removal_message(node);
            }
            tokio::select! {
                _ = view.halt.wait(), if !is_halted => {}
                Ok(()) = applied.changed() => {}
                expulsion = node.endpoint.expelled() => return expulsion_message(node, expulsion),
            }
        }
    }

    /// Returns why Raft has stopped on this node, if it has. The last good state and calls to other
    /// hosts remain available.
    pub fn raft_failure(&self) -> Option<String> {
        self.shared.view.halt.reason().map(ToString::to_string)
    }

    /// Returns how many peers the cluster port has refused since the start, for each possible
    /// reason.
    pub fn peers_refused(&self) -> Vec<(&'static str, u64)> {
        self.node().map_or_else(|_| Vec::new(), |node| node.endpoint.refusals().counts().collect())
    }

    /// Returns whether this node has the leader's lease, and so does the work that exactly one node
    /// must do. The lease lasts only seconds, so check again before each effect outside the fleet.
    /// The result is always true for a detached state, and false while this host's clock is wrong,
    /// because such a leader hands over leadership.
    pub fn is_leader(&self) -> bool {
        self.node().map_or(true, |node| node.is_leader() && !node.has_wrong_clock())
    }

    /// Returns whether this node may act on the outside world, such as DNS and customers: it is the
    /// leader, and the fleet is not on standby.
    pub fn acts_for_fleet(&self) -> bool {
        self.is_leader() && !self.view().hosts().is_standby()
    }

    /// Returns whether the other hosts can form a quorum without this one, which they cannot if it is
    /// one of at most two voters. The answer is reliable without a quorum, because the voters cannot
    /// change without such a host either.
    pub fn can_be_outvoted(&self) -> bool {
        let Ok(node) = self.node() else { return false };
        let membership = Arc::clone(&node.raft.metrics().borrow_watched().membership_config);
        let voters = Vec::from_iter(membership.membership().voter_ids());
        voters.len() > 2 || !voters.contains(&node.id())
    }

    /// Waits until the fleet is not on standby.
    pub async fn wait_until_active(&self) {
        let mut applied = self.watch();
        while self.view().hosts().is_standby() && applied.changed().await.is_ok() {}
    }

    /// Returns the address at which this node listens for other nodes, or `None` for a detached
    /// state.
    pub fn address(&self) -> Option<SocketAddr> {
        self.node().ok().map(|node| node.endpoint.local_address())
    }

    /// Returns this node's ID, which is never reused in the fleet, or `None` for a detached state.
    pub fn node_id(&self) -> Option<HostId> {
        self.node().ok().map(Node::id)
    }

    /// Stops this node, while the other nodes continue. [`Cluster::start`] starts it again.
    pub async fn shutdown(&self) {
        let Ok(node) = self.node() else { return };
        node.workers.stop.cancel();
        node.forwarder.proposer.space.stop_waiting();
        if let Err(error) = node.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not stop cleanly");
        }
        node.endpoint.close().await;
    }

    pub(crate) fn node(&self) -> Result<&Node, Detached> {
        match &self.shared.mode {
            Mode::Node(node) => Ok(node),
            Mode::Detached(_) => Err(Detached),
        }
    }
}

/// Returns a message with the reason and the remedy if this program is too old for its fleet.
pub(crate) fn too_old_message(view: &View, config: &ClusterConfig) -> Option<String> {
    match view.halt.reason() {
        Some(reason @ HaltReason::TooOld { .. }) => Some(reason.to_string()),
        Some(HaltReason::Entry { .. } | HaltReason::Disk(_) | HaltReason::Raft(_)) | None => {
            view.state().hosts().too_old_reason(&config.version, config.protocol_version)
        }
    }
}

/// Returns the message that explains to the operator why other hosts refuse this node, and what to
/// do.
pub(crate) fn expulsion_message(node: &Node, expulsion: &Expulsion) -> String {
    let name = &node.identity.name;
    match expulsion {
        Expulsion::Removed => removal_message(node),
        Expulsion::CloneOf(original) => format!(
            "another process already runs as {name}, at {original}: this one is a clone, and \
             stops. To move {name} here, stop the other process first and copy its data folder \
             again. To add a host, start with an empty data folder and join under another name"
        ),
    }
}

/// Returns the instructions for the operator of a node that was removed from the fleet.
fn removal_message(node: &Node) -> String {
    let (name, dir) = (&node.identity.name, node.data_dir.dir().display());
    format!(
        "{name} was removed from the fleet. To deliver the mail that is still in its queue, move \
         {dir} away and let the host join again with a new token"
    )
}
