//! Sends Raft appends so that they complete even if they take longer than a heartbeat.
//!
//! openraft drops an attempt before the next heartbeat, and then sends the same entries again. On a
//! slow path or a busy host, none of these attempts would ever be complete. So the first one goes
//! on, and the next ones wait for its answer. A late answer does not extend the leader's lease,
//! which begins when a call is sent (`raft/lease.rs`).

use mxfleet_state::HostId;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::node::network::Network;
use crate::raft::replica::Difference;
use crate::raft::{LogId, Types, Vote};
use crate::timers;
use crate::transport::wire::{Answer, Ask};
use crate::transport::{CallError, OutgoingPayload};

/// Raft's connection to another node.
pub(crate) struct Link {
    network: Network,
    to: HostId,
    address: String,
    /// The append that was sent last, if its arrival is not confirmed yet.
    sent: Option<PendingAppend>,
}

/// An append that was sent to another node and awaits its answer.
struct PendingAppend {
    vote: Vote,
    /// The entry that precedes the entries sent. These end with `last`, which is `None` for a
    /// heartbeat.
    previous: Option<LogId>,
    last: Option<LogId>,
    answer: AbortOnDropHandle<Result<Answer, CallError>>,
}

impl Link {
    pub(super) fn new(network: Network, to: HostId, address: String) -> Self {
        Self { network, to, address, sent: None }
    }

    pub(super) async fn ask(&self, ask: Ask, tail: OutgoingPayload) -> Result<Answer, CallError> {
        self.network.ask(self.to, &self.address, ask, tail).await
    }

    /// Records that the other node has applied entries that this node's log lacks, so that its
    /// state is replaced soon.
    pub(super) fn note_difference(&self) {
        self.network.comparisons.lock().differences.insert(self.to, Difference::Differs);
    }

    /// Sends log entries or a heartbeat, or waits for an earlier attempt that has already sent
    /// them.
    pub(super) async fn append(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
    ) -> Result<Answer, CallError> {
        let (vote, previous) = (rpc.vote, rpc.prev_log_id);
        let last = rpc.entries.last().map(|entry| entry.log_id);
        let is_sent = |sent: &PendingAppend| {
            let has_same_kind = sent.last.is_some() == last.is_some();
            sent.vote == vote && sent.previous == previous && has_same_kind && sent.last <= last
        };
        let earlier = self.sent.take().filter(is_sent).inspect(|_| self.heartbeat(vote));
        let sent = self.sent.insert(earlier.unwrap_or_else(|| {
            let answer = AbortOnDropHandle::new(tokio::spawn(self.send(rpc)));
            PendingAppend { vote, previous, last, answer }
        }));
        let (answer, arrived) = ((&mut sent.answer).await, sent.last);
        self.sent = None;
        match answer.map_err(|error| CallError::Broken(error.to_string()))?? {
            Answer::Append(AppendEntriesResponse::Success) if arrived < last => {
                Ok(Answer::Append(AppendEntriesResponse::PartialSuccess(arrived)))
            }
            answer => Ok(answer),
        }
    }

    /// Sends a heartbeat, which keeps the other node from starting an election and renews the
    /// lease. openraft sends no heartbeats to a node while entries or a snapshot are on their way
    /// to it.
    pub(super) fn heartbeat(&self, vote: Vote) {
        let empty =
            AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
        tokio::spawn(timeout(timers::lease(), self.send(empty)));
    }

    fn send(
        &self,
        rpc: AppendEntriesRequest<Types>,
    ) -> impl Future<Output = Result<Answer, CallError>> + use<> {
        let (network, to, address) = (self.network.clone(), self.to, self.address.clone());
        async move { network.ask(to, &address, Ask::Append(rpc), OutgoingPayload::Nothing).await }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use mxfleet_state::State;
    use openraft::EntryPayload;
    use openraft::network::{RPCOption, RaftNetwork as _, RaftNetworkFactory as _};
    use openraft::testing::log_id;
    use parking_lot::Mutex;

    use super::*;
    use crate::identity::hosts::HostList;
    use crate::node::admission::Admission;
    use crate::raft::view::View;
    use crate::raft::{Entry, Peer};
    use crate::transport::wire::Call;
    use crate::transport::{BoxFuture, Progress, Transport};

    type Response = AppendEntriesResponse<HostId>;

    const HEARTBEAT: Duration = Duration::from_millis(200);

    /// Answers each call after five and a half heartbeats.
    struct SlowLine {
        answer: fn() -> Response,
        /// The number of entries in each call.
        calls: Mutex<Vec<usize>>,
    }

    impl Transport for SlowLine {
        fn call<'a>(
            &'a self,
            _to: HostId,
            _address: &'a str,
            call: Vec<u8>,
            _tail: OutgoingPayload,
            _: &'a Progress,
        ) -> BoxFuture<'a, Result<Answer, CallError>> {
            let Ask::Append(rpc) = Call::decode(&call).unwrap().ask else { panic!() };
            self.calls.lock().push(rpc.entries.len());
            Box::pin(async {
                tokio::time::sleep(HEARTBEAT * 11 / 2).await;
                Ok(Answer::Append((self.answer)()))
            })
        }

        fn time_since_answer(&self, _node: HostId) -> Option<Duration> {
            None
        }
    }

    /// Send entries until openraft receives an answer, while clients add more. Returns the calls
    /// and the answer.
    async fn replicate(answer: fn() -> Response) -> (Vec<usize>, Response) {
        let line = Arc::new(SlowLine { answer, calls: Mutex::default() });
        let view = Arc::new(View::new(State::default()));
        let admission = Admission::new(Arc::clone(&view), HostList::default());
        let transport = Arc::clone(&line) as Arc<dyn Transport>;
        let mut network = Network::new(1, 1, transport, view, admission);
        let mut link = network.new_client(2, &Peer::default()).await;
        for attempt in 1..99 {
            let entry = |index| Entry { log_id: log_id(1, 1, index), payload: EntryPayload::Blank };
            let rpc = AppendEntriesRequest {
                vote: Vote::new_committed(1, 1),
                prev_log_id: Some(log_id(1, 1, 4)),
                entries: (5..7 + attempt).map(entry).collect(),
                leader_commit: None,
            };
            let append = link.append_entries(rpc, RPCOption::new(HEARTBEAT));
            if let Ok(answer) = timeout(HEARTBEAT, append).await {
                return (line.calls.lock().clone(), answer.unwrap());
            }
        }
        panic!("no attempt was complete");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_entries_are_sent_once_and_heartbeats_meanwhile() {
        let arrived = Response::PartialSuccess(Some(log_id(1, 1, 7)));
        assert_eq!(replicate(|| Response::Success).await, (vec![3, 0, 0, 0, 0, 0], arrived));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_answer_that_entries_are_missing_reaches_openraft() {
        assert_eq!(replicate(|| Response::Conflict).await.1, Response::Conflict);
    }
}
