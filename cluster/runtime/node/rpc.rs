//! Implements openraft's network traits, which send appends, votes and snapshots to other nodes.

use std::time::Duration;

use mxfleet_state::HostId;
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use tokio::time::timeout;

use crate::node::network::Network;
use crate::raft::formats::{self, AppendEntriesResponse};
use crate::raft::replica::Difference;
use crate::raft::{Peer, Snapshot, SnapshotData, Types, Vote};
use crate::timers;
use crate::transport::wire::{Answer, Ask};
use crate::transport::{CallError, OutgoingPayload};

/// The pause before an unreachable member is called again.
const RETRY: Duration = Duration::from_millis(250);

/// Raft's connection to another node.
pub(crate) struct Link {
    network: Network,
    to: HostId,
    address: String,
}

impl Link {
    async fn ask(&self, ask: Ask, tail: OutgoingPayload) -> Result<Answer, CallError> {
        self.network.ask(self.to, &self.address, ask, tail).await
    }

    /// Makes a call whose answer is useless after `limit`.
    async fn ask_within(&self, limit: Duration, ask: Ask) -> Result<Answer, CallError> {
        let asked = timeout(limit, self.ask(ask, OutgoingPayload::Nothing)).await;
        asked.unwrap_or(Err(CallError::Stalled))
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: HostId, node: &Peer) -> Link {
        // The member is admitted here, because the membership in the log may be ahead of the
        // applied hosts table. Two voters that are missing from each other's table could otherwise
        // not elect a leader.
        self.admission.add_member(target, node.key);
        Link { network: self.clone(), to: target, address: node.address.clone() }
    }
}

fn unexpected(answer: &Answer) -> CallError {
    CallError::Broken(match answer {
        Answer::Refused(why) => why.clone(),
        Answer::Halted => "Raft has stopped there".to_owned(),
        Answer::Differs { .. } => "it has applied entries that this log lacks".to_owned(),
        _ => "the answer has the wrong type".to_owned(),
    })
}

fn rpc_error(error: &CallError) -> RPCError<Types> {
    match error {
        CallError::Unreachable(_) => Unreachable::new(error).into(),
        CallError::Broken(_) | CallError::Stalled => NetworkError::new(error).into(),
    }
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let (previous, last) = (rpc.prev_log_id, rpc.last_log_id());
        let asked = match rpc.entries.is_empty() {
            // The next heartbeat waits for this one.
            true => self.ask_within(timers::lease(), Ask::Append(rpc)).await,
            // Entries may take any time on a slow path, as long as they make progress.
            false => self.ask(Ask::Append(rpc), OutgoingPayload::Nothing).await,
        };
        let answer = asked.map_err(|error| rpc_error(&error))?;
        if let Answer::Differs { .. } = answer {
            // The other node has applied entries that this log lacks, so its state is replaced soon.
            self.network.comparisons.lock().differences.insert(self.to, Difference::Differs);
        }
        match (answer, previous) {
            (Answer::Append(AppendEntriesResponse::Success), _) => Ok(Ok(last)),
            (Answer::Append(AppendEntriesResponse::PartialSuccess(stored)), _) => Ok(Ok(stored)),
            (Answer::Append(AppendEntriesResponse::Conflict), Some(log_id)) => {
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            (Answer::Append(AppendEntriesResponse::HigherVote(vote)), _) => {
                Ok(Err(AppendError::HigherVote(vote)))
            }
            (answer, _) => Err(Unreachable::new(&unexpected(&answer)).into()),
        }
    }

    async fn vote(
        &mut self,
        VoteRequest { vote, last_log_id, .. }: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let ask = Ask::Vote(formats::VoteRequest { vote, last_log_id });
        match self.ask_within(timers::vote_timeout(), ask).await {
            Ok(Answer::Vote(it)) => Ok(VoteResponse::new(it.vote, it.last_log_id, it.vote_granted)),
            Ok(answer) => Err(Unreachable::new(&unexpected(&answer)).into()),
            Err(error) => Err(rpc_error(&error)),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let SnapshotData { meta, path } = snapshot.snapshot;
        let sent = tokio::select! {
            biased; // keeps simulations repeatable
            closed = cancel => return Err(closed.into()),
            sent = self.ask(Ask::Snapshot { vote, meta }, OutgoingPayload::File(path)) => sent,
        };
        let error = match sent {
            Ok(Answer::Snapshot(response)) => return Ok(SnapshotResponse::new(response.vote)),
            Ok(answer) => unexpected(&answer),
            Err(error) => error,
        };
        Err(Unreachable::new(&error).into())
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mxfleet_state::State;
    use openraft::testing::blank_ent;

    use super::*;
    use crate::identity::hosts::HostList;
    use crate::node::admission::Admission;
    use crate::raft::log_id;
    use crate::raft::view::View;
    use crate::transport::{BoxFuture, Progress, Transport};

    /// Answers each call only after two leases.
    struct SlowLine(fn() -> AppendEntriesResponse<HostId>);

    impl Transport for SlowLine {
        fn call<'a>(
            &'a self,
            _to: HostId,
            _address: &'a str,
            _call: Vec<u8>,
            _tail: OutgoingPayload,
            _: &'a Progress,
        ) -> BoxFuture<'a, Result<Answer, CallError>> {
            Box::pin(async {
                tokio::time::sleep(2 * timers::lease()).await;
                Ok(Answer::Append(self.0()))
            })
        }

        fn time_since_answer(&self, _node: HostId) -> Option<Duration> {
            None
        }
    }

    /// Sends `count` entries that follow entry 4. Returns `None` if the call fails.
    async fn append(count: u64, line: SlowLine) -> Option<AppendResult<Types>> {
        let view = Arc::new(View::new(State::default()));
        let admission = Admission::new(Arc::clone(&view), HostList::default());
        let mut network = Network::new(1, 1, Arc::new(line), view, admission);
        let rpc = AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(1, 1, 4)),
            entries: (5..5 + count).map(|index| blank_ent::<Types>(1, 1, index)).collect(),
            leader_commit: None,
        };
        let mut link = network.new_client(2, &Peer::default()).await;
        link.append_entries(rpc, RPCOption::new(timers::heartbeat())).await.ok()
    }

    #[tokio::test(start_paused = true)]
    async fn slow_entries_arrive_but_a_slow_heartbeat_makes_way_for_the_next() {
        let line = || SlowLine(|| AppendEntriesResponse::Success);
        assert_eq!(append(3, line()).await, Some(Ok(Some(log_id(1, 1, 7)))));
        assert_eq!(append(0, line()).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_answer_that_entries_are_missing_reaches_openraft() {
        let conflict = AppendError::Conflict { log_id: log_id(1, 1, 4), hint: None };
        let line = SlowLine(|| AppendEntriesResponse::Conflict);
        assert_eq!(append(3, line).await, Some(Err(conflict)));
    }
}
