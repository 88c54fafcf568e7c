//! Implements openraft's network traits, which send appends, votes and snapshots to other nodes.

use std::pin::pin;
use std::time::Duration;

use mxfleet_state::HostId;
use openraft::error::{
    Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use openraft::{AnyError, OptionalSend};
use tokio::time::sleep;

use crate::node::append::Link;
use crate::node::network::Network;
use crate::raft::{Peer, Types, Vote};
use crate::timers;
use crate::transport::wire::{Answer, Ask};
use crate::transport::{CallError, OutgoingPayload};

/// The pause before an unreachable member is called again.
const RETRY: Duration = Duration::from_millis(250);

type RpcError = RPCError<HostId, Peer, RaftError<HostId>>;

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: HostId, node: &Peer) -> Link {
        // The member is admitted here, because the membership in the log may be ahead of the
        // applied hosts table. Two voters that are missing from each other's table could otherwise
        // not elect a leader.
        self.admission.add_member(target, node.key);
        Link::new(self.clone(), target, node.address.clone())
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

fn rpc_error(error: &CallError) -> RpcError {
    match error {
        CallError::Unreachable(_) => Unreachable::new(error).into(),
        CallError::Broken(_) | CallError::Stalled => NetworkError::new(error).into(),
    }
}

impl RaftNetwork<Types> for Link {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<HostId>, RpcError> {
        match self.append(rpc).await {
            Ok(Answer::Append(response)) => Ok(response),
            Ok(answer @ Answer::Differs { .. }) => {
                self.note_difference();
                Err(Unreachable::new(&unexpected(&answer)).into())
            }
            Ok(answer) => Err(Unreachable::new(&unexpected(&answer)).into()),
            Err(error) => Err(rpc_error(&error)),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<HostId>,
        _option: RPCOption,
    ) -> Result<VoteResponse<HostId>, RpcError> {
        match self.ask(Ask::Vote(rpc), OutgoingPayload::Nothing).await {
            Ok(Answer::Vote(response)) => Ok(response),
            Ok(answer) => Err(Unreachable::new(&unexpected(&answer)).into()),
            Err(error) => Err(rpc_error(&error)),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<HostId>, StreamingError<Types, Fatal<HostId>>> {
        let ask = Ask::Snapshot { vote, meta: snapshot.meta };
        let mut sending = pin!(self.ask(ask, OutgoingPayload::File(snapshot.snapshot.path)));
        let mut cancel = pin!(cancel);
        let sent = loop {
            tokio::select! {
                biased; // keeps simulations repeatable
                closed = &mut cancel => return Err(closed.into()),
                sent = &mut sending => break sent,
                () = sleep(timers::heartbeat()) => self.heartbeat(vote),
            }
        };
        let error = match sent {
            Ok(Answer::Snapshot(response)) => return Ok(response),
            Ok(answer) => unexpected(&answer),
            Err(error) => error,
        };
        Err(Unreachable::from(AnyError::new(&error)).into())
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY))
    }
}
