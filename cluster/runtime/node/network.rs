//! Calls to other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_state::HostId;
use openraft::rt::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::node::admission::Admission;
use crate::node::differences::Comparisons;
use crate::raft::Raft;
use crate::raft::formats::AppendEntriesResponse::HigherVote;
use crate::raft::view::View;
use crate::timers;
use crate::transport::wire::{Answer, Ask, Call, Progress};
use crate::transport::{self, CallError, OutgoingPayload, Transport};

/// The time that another node has for its work on a call, such as the digest of a large state.
const WORK_TIMEOUT: Duration = Duration::from_mins(1);
/// The time that another node has to install a snapshot that it has received.
const INSTALL_TIMEOUT: Duration = Duration::from_mins(10);
/// The number of extra round trips for which a call may stall while QUIC retransmits lost packets.
const RETRANSMIT_ROUND_TRIPS: u32 = 8;

/// The client that calls other nodes of this fleet by their host ID.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) fleet: u128,
    pub(crate) node: HostId,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) view: Arc<View>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) comparisons: Arc<Mutex<Comparisons>>,
    /// The members on which Raft has stopped. They count as down, although they answer.
    halted: Arc<Mutex<BTreeSet<HostId>>>,
}

impl Network {
    pub(crate) fn new(
        fleet: u128,
        node: HostId,
        transport: Arc<dyn Transport>,
        view: Arc<View>,
        admission: Arc<Admission>,
    ) -> Self {
        let (comparisons, halted) = Default::default();
        Self { fleet, node, transport, view, admission, comparisons, halted }
    }

    /// Calls node `to` at its address in the hosts table, or at `fallback` if the table lacks it.
    pub(crate) async fn ask(
        &self,
        to: HostId,
        fallback: &str,
        ask: Ask,
        tail: OutgoingPayload,
    ) -> Result<Answer, CallError> {
        let patience =
            if matches!(ask, Ask::Snapshot { .. }) { INSTALL_TIMEOUT } else { WORK_TIMEOUT };
        self.ask_unless_stalled((to, fallback), ask, tail, patience).await
    }

    /// Calls another node like `ask`, but fails after `patience` and a few round trips without
    /// progress.
    pub(crate) async fn ask_unless_stalled(
        &self,
        (to, fallback): (HostId, &str),
        ask: Ask,
        tail: OutgoingPayload,
        patience: Duration,
    ) -> Result<Answer, CallError> {
        let state = self.view.state();
        let address = state.hosts().get(to).map_or(fallback, |host| host.address.as_str());
        let call = Call { fleet: self.fleet, from: self.node, to, ask };
        let bytes = call.encode().map_err(|e| CallError::Unreachable(e.to_string()))?;
        let sent = Instant::now();
        let progress = transport::Progress::default();
        let repair =
            || (RETRANSMIT_ROUND_TRIPS * self.transport.round_trip(to)).min(timers::STALL_TIMEOUT);
        let limit = || patience.saturating_add(repair());
        let calling = self.transport.call(to, address, bytes, tail, &progress);
        let answer = progress.unless_stalled(limit, calling).await.ok_or(CallError::Stalled)??;
        match (&call.ask, &answer) {
            (_, Answer::Halted) => drop(self.halted.lock().insert(to)),
            (Ask::Append(rpc), Answer::Append(response)) if !matches!(response, HigherVote(_)) => {
                self.halted.lock().remove(&to);
                self.view.lease.record_ack(to, rpc.vote, sent);
            }
            _ => {}
        }
        Ok(answer)
    }
}

/// Returns the replication progress of every member, as the leader knows it.
pub(crate) fn progress(raft: &Raft, network: &Network) -> Vec<Progress> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let matched = metrics.replication.as_ref().map_or_else(BTreeMap::new, |all| {
        all.iter().map(|(id, log)| (*id, log.map_or(0, |log| log.index))).collect()
    });
    let last = metrics.last_log_index.unwrap_or(0);
    let progress_of = |(id, _): (&HostId, _)| {
        let me = *id == network.node;
        let known = if me { last } else { matched.get(id).copied().unwrap_or(0) };
        let silence =
            if me { Some(Duration::ZERO) } else { network.transport.time_since_answer(*id) };
        let silence = silence.filter(|_| !network.halted.lock().contains(id));
        let difference = network.comparisons.lock().differences.get(id).copied();
        Progress { node: *id, lag_entries: last.saturating_sub(known), silence, difference }
    };
    metrics.membership_config.membership().nodes().map(progress_of).collect()
}
