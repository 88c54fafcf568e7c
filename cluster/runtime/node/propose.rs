//! Forwards a request to the leader, and returns its outcome.
//!
//! The leader puts waiting requests into one log entry. A request keeps its ID through all
//! attempts, so it is applied once. If there is no outcome in time, the error states whether
//! nothing was changed or the outcome is unknown.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mxfleet_state::{CommandError, CommandResult, HostId, Request};
use mxfleet_util::workers::{Supervisor, idle};
use mxfleet_util::{Clock, codec};
use openraft::ServerState;
use openraft::impls::ProgressResponder;
use openraft::rt::WatchReceiver as _;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use crate::node::network::Network;
use crate::raft::log::DiskSpace;
use crate::raft::view::View;
use crate::raft::{Batch, Raft};
use crate::timers;
use crate::transport::wire::{Answer, Ask};
use crate::transport::{CallError, OutgoingPayload};

const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The maximum size of a request. It is limited because other changes wait while a request is sent.
pub(crate) const REQUEST_BYTES_MAX: usize = 512 << 10;
const BATCH_BYTES: usize = 48 << 10;
const BATCH_REQUESTS_MAX: usize = 256;
const WAITING_MAX: usize = 4096;
/// The maximum number of uncommitted log entries. While the limit is reached, requests collect for
/// the next batch.
const IN_FLIGHT_MAX: usize = 4;
/// The maximum difference between a request's timestamp and the leader's clock. Beyond it, the
/// leader substitutes its own time.
pub(crate) const TIMESTAMP_SKEW_MAX: Duration = Duration::from_mins(5);

/// Why a proposal has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// There is no leader that a quorum acknowledges.
    #[error("no quorum of the fleet can be reached; nothing was changed")]
    NoQuorum,
    /// Raft has stopped on this node.
    #[error("Raft has stopped on this host, see `mxfleet cluster status`; nothing was changed")]
    Halted,
    /// The request was sent to the leader, but no outcome came back.
    #[error("the outcome is unknown; retry with the same request ID {id:032x}")]
    Unknown {
        /// The request ID with which a retry is applied at most once.
        id: u128,
    },
    /// The request does not fit into a log entry.
    #[error("the request is too large: {bytes} bytes, at most {max}; nothing was changed")]
    TooLarge {
        /// The encoded size of the request.
        bytes: usize,
        /// The maximum size of a request, in bytes.
        max: usize,
    },
    /// The fleet refused the request, for example because this host was removed.
    #[error("the fleet refused the request: {0}; nothing was changed")]
    Refused(String),
}

struct PendingRequest {
    request: Arc<Request>,
    bytes: usize,
    answer: oneshot::Sender<Answer>,
}

/// The leader's part of a proposal, which batches requests into log entries.
#[derive(Clone)]
pub(crate) struct Proposer {
    pub(crate) raft: Raft,
    pub(crate) node: HostId,
    queue: mpsc::Sender<PendingRequest>,
    /// Whether this node is transferring leadership, so that requests must wait for the next
    /// leader.
    is_stepping_down: Arc<AtomicBool>,
    pub(crate) space: Arc<DiskSpace>,
    pub(super) view: Arc<View>,
}

impl Proposer {
    /// Starts the task that batches requests. Their timestamps are checked against the local
    /// `clock`, or the agreed time if that clock is wrong.
    pub(crate) fn start(
        raft: Raft,
        node: HostId,
        view: Arc<View>,
        clock: Clock,
        space: Arc<DiskSpace>,
        workers: &Supervisor,
    ) -> Self {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        let agreed = Arc::clone(&view);
        let clock = Arc::new(move || agreed.time.correct(clock()));
        workers.start_graceful("raft-proposals", write_batches(raft.clone(), waiting, clock));
        Self { raft, node, queue, is_stepping_down: Arc::default(), space, view }
    }

    /// Sets whether this node refuses requests because it is transferring leadership.
    pub(crate) fn set_stepping_down(&self, is_stepping_down: bool) {
        self.is_stepping_down.store(is_stepping_down, Ordering::Relaxed);
    }

    /// Applies a request of host `from`, if this node is the leader.
    pub(crate) async fn submit(&self, mut request: Arc<Request>, from: HostId) -> Answer {
        if let Some(unavailable) = self.unavailable_reason() {
            return unavailable;
        }
        // Requests wait until the hosts agree on the time. A wrong timestamp does lasting harm,
        // because the blacklist drops rejections that are later than it.
        let voters = self.raft.metrics().borrow_watched().membership_config.voter_ids().count();
        if !self.view.time.is_agreed(voters) {
            return Answer::NoQuorum;
        }
        // The authenticated caller replaces the host in the request, so that no sender can claim to
        // be another host.
        if request.host != Some(from) {
            Arc::make_mut(&mut request).host = Some(from);
        }
        let bytes = match checked_size(&request) {
            Ok(bytes) => bytes,
            Err(error) => return Answer::Refused(error.to_string()),
        };
        let (answer, wait) = oneshot::channel();
        match self.queue.try_send(PendingRequest { request, bytes, answer }) {
            Ok(()) => wait.await.unwrap_or(Answer::Unknown),
            Err(mpsc::error::TrySendError::Full(_)) => Answer::NoQuorum,
            Err(mpsc::error::TrySendError::Closed(_)) => Answer::NotLeader { leader: None },
        }
    }

    /// Returns the reason why this node cannot apply requests now, if there is one.
    pub(crate) fn unavailable_reason(&self) -> Option<Answer> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader || metrics.current_leader != Some(self.node) {
            let leader = metrics.current_leader.filter(|leader| *leader != self.node);
            return Some(Answer::NotLeader { leader });
        }
        if self.is_stepping_down.load(Ordering::Relaxed)
            || self.space.is_log_blocked()
            || self.view.halt.is_set()
        {
            return Some(Answer::NotLeader { leader: None });
        }
        // Without a quorum the request would be stored, but its outcome would stay unknown.
        self.view.lease.age(&metrics).is_none().then_some(Answer::NoQuorum)
    }

    /// Returns the leader as far as this node knows. This node counts as the leader only while it
    /// has the lease.
    pub(crate) fn leader(&self) -> Option<HostId> {
        if self.view.halt.is_set() {
            return None;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .current_leader
            .filter(|id| *id != self.node || self.view.lease.age(&metrics).is_some())
    }
}

fn checked_size(request: &Request) -> Result<usize, ProposeError> {
    let bytes = codec::size(request).unwrap_or(usize::MAX);
    if bytes > REQUEST_BYTES_MAX {
        return Err(ProposeError::TooLarge { bytes, max: REQUEST_BYTES_MAX });
    }
    Ok(bytes)
}

/// Writes waiting requests to the log in batches. While entries are being committed, the next batch
/// fills.
async fn write_batches(raft: Raft, mut waiting: mpsc::Receiver<PendingRequest>, clock: Clock) {
    let flights = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let mut next = None;
    loop {
        // Without a quorum, no batch is committed for any length of time.
        let Ok(flight) = idle(Arc::clone(&flights).acquire_owned()).await else { return };
        let first = match next.take() {
            Some(pending) => pending,
            None => match idle(waiting.recv()).await {
                Some(pending) => pending,
                None => return,
            },
        };
        let mut bytes = first.bytes;
        let mut batch = vec![first];
        while batch.len() < BATCH_REQUESTS_MAX {
            let Ok(pending) = waiting.try_recv() else { break };
            bytes += pending.bytes;
            if bytes > BATCH_BYTES {
                next = Some(pending);
                break;
            }
            batch.push(pending);
        }
        let now = clock();
        let (mut requests, answers): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|pending| (pending.request, pending.answer)).unzip();
        for request in &mut requests {
            if request.at.abs_diff(now) > TIMESTAMP_SKEW_MAX {
                Arc::make_mut(request).at = now;
            }
        }
        let Ok(entry) = Batch::new(&requests) else { continue };
        let (responder, written) = ProgressResponder::complete_only();
        let Ok(()) = raft.client_write_ff(entry, Some(responder)).await else { return };
        tokio::spawn(async move {
            let written = written.await;
            drop(flight);
            let (index, outcomes) = match written {
                Ok(Ok(response)) => (response.log_id.index, response.data.0),
                _ => (0, Vec::new()), // it lost leadership, and the next leader may commit them
            };
            let mut outcomes = outcomes.into_iter();
            for answer in answers {
                let decided = outcomes.next().map(|outcome| Answer::Proposed { index, outcome });
                // Sending fails only if the caller has stopped waiting.
                let _ = answer.send(decided.unwrap_or(Answer::Unknown));
            }
        });
    }
}

/// Every node's part of a proposal, which sends the request to the leader and retries.
#[derive(Clone)]
pub(crate) struct Forwarder {
    pub(crate) raft: Raft,
    pub(crate) node: HostId,
    pub(crate) network: Network,
    pub(crate) proposer: Proposer,
    pub(crate) view: Arc<View>,
}

impl Forwarder {
    pub(crate) async fn propose(
        &self,
        mut request: Request,
    ) -> Result<CommandResult, ProposeError> {
        request.host = Some(self.node);
        checked_size(&request)?;
        let request = Arc::new(request);
        if self.view.state().hosts().was_removed(self.node) {
            return Err(ProposeError::Refused(CommandError::HostRemoved.to_string()));
        }
        // The command's version is checked before it is sent, because an older leader could not
        // even decode it.
        if let Err(refusal) = self.view.state().hosts().check_version(request.command.since()) {
            return Ok(Err(refusal));
        }
        let deadline = Instant::now() + timers::quorum_timeout();
        let mut may_be_applied = false;
        loop {
            let attempt = timeout_at(deadline, self.attempt(Arc::clone(&request))).await;
            match attempt {
                Ok(Some(Answer::Proposed { index, outcome })) => {
                    self.wait_for_view(index, deadline).await;
                    return match outcome {
                        // This refusal concerns the host and not the command, so another host can
                        // still send the request.
                        Err(refusal @ CommandError::HostRemoved) => {
                            Err(ProposeError::Refused(refusal.to_string()))
                        }
                        decided => Ok(decided),
                    };
                }
                // An earlier attempt may have succeeded and caused this refusal.
                Ok(Some(Answer::Refused(_))) if may_be_applied => {
                    return Err(ProposeError::Unknown { id: request.id });
                }
                Ok(Some(Answer::Refused(why))) => return Err(ProposeError::Refused(why)),
                Ok(Some(Answer::Unknown)) | Err(_) => may_be_applied = true,
                Ok(_) => {}
            }
            if Instant::now() + RETRY_PAUSE >= deadline {
                let id = request.id;
                return Err(if may_be_applied {
                    ProposeError::Unknown { id }
                } else if self.view.halt.is_set() {
                    ProposeError::Halted
                } else {
                    ProposeError::NoQuorum
                });
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends a request to the leader once. Returns `None` if the request was certainly not sent.
    async fn attempt(&self, request: Arc<Request>) -> Option<Answer> {
        let leader = self.proposer.leader()?;
        if leader == self.node {
            return Some(self.proposer.submit(request, self.node).await);
        }
        let asked = tokio::select! {
            biased; // keeps simulations repeatable
            asked = self.ask(leader, Ask::Propose(request)) => asked,
            () = self.wait_for_other_leader(leader) => return Some(Answer::Unknown),
        };
        match asked {
            Ok(answer) => Some(answer),
            Err(CallError::Unreachable(_)) => None,
            Err(CallError::Broken(_) | CallError::Stalled) => Some(Answer::Unknown),
        }
    }

    /// Waits until a node other than `leader` leads, because the old leader may never answer.
    pub(crate) async fn wait_for_other_leader(&self, leader: HostId) {
        // This loop polls, because a watch channel wakes its waiters in random order, which would
        // make simulations unrepeatable.
        while self.raft.metrics().borrow_watched().current_leader.is_none_or(|now| now == leader) {
            sleep(RETRY_PAUSE).await;
        }
    }

    pub(crate) async fn ask(&self, to: HostId, ask: Ask) -> Result<Answer, CallError> {
        self.ask_with(to, ask, OutgoingPayload::Nothing).await
    }

    pub(crate) async fn ask_with(
        &self,
        to: HostId,
        ask: Ask,
        tail: OutgoingPayload,
    ) -> Result<Answer, CallError> {
        let fallback = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let known = metrics.membership_config.membership().get_node(&to);
            known.map(|peer| peer.address.clone()).unwrap_or_default()
        };
        self.network.ask(to, &fallback, ask, tail).await
    }

    /// Waits until this node has applied the entry at `index`, so that the caller can read its own
    /// write.
    async fn wait_for_view(&self, index: u64, deadline: Instant) {
        if self.proposer.space.is_log_blocked() {
            return; // nothing is applied until the disk has space
        }
        // After a timeout the outcome is still certain; only this node's view is behind.
        let _ = timeout_at(deadline, self.view.wait_for_index(index)).await;
    }
}
