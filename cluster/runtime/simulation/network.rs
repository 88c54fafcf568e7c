//! A network with delays, losses and partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_state::{Command, HostId, Request};
use mxfleet_util::UnixTime;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::Bug;
use super::runtime::{between, chance, next};
use crate::raft::formats::AppendEntriesResponse;
use crate::raft::{Batch, Vote};
use crate::transport::wire::{Answer, Ask, Call};
use crate::transport::{
    BoxFuture, CallError, Handler, IDLE_TIMEOUT, IncomingPayload, OutgoingPayload, Progress,
    Transport,
};

/// The state that all nodes share.
#[derive(Default)]
pub(super) struct World {
    pub(super) handlers: BTreeMap<HostId, (u64, Arc<dyn Handler>)>,
    /// Pairs of nodes without a connection: from, to.
    pub(super) cut: BTreeSet<(HostId, HostId)>,
    pub(super) loss_percent: u64,
    pub(super) slow: bool,
    pub(super) bug: Option<Bug>,
    /// Term and node of the greatest vote that each node has sent.
    pub(super) promised: BTreeMap<HostId, (u64, HostId)>,
}

impl World {
    /// Record a vote that a node has sent. Its disk must have this vote or a greater one from now
    /// on.
    fn promise(&mut self, node: HostId, vote: &Vote) {
        let leader = vote.leader_id();
        let vote = (leader.term, leader.node_id);
        let greatest = self.promised.entry(node).or_insert(vote);
        *greatest = vote.max(*greatest);
    }
}

/// The network of one run of a node.
#[derive(Clone)]
pub(super) struct SimTransport {
    pub(super) world: Arc<Mutex<World>>,
    pub(super) node: HostId,
    pub(super) incarnation: u64,
}

impl SimTransport {
    fn is_alive(&self) -> bool {
        let world = self.world.lock();
        world.handlers.get(&self.node).is_some_and(|(now, _)| *now == self.incarnation)
    }

    /// Deliver a message from one node to another. If it is lost, the connection times out.
    async fn deliver(&self, from: HostId, to: HostId) -> Result<(), CallError> {
        let (lost, delay) = {
            let world = self.world.lock();
            let lost = world.cut.contains(&(from, to)) || chance(world.loss_percent);
            (lost, if world.slow { between(5_000, 90_000) } else { between(100, 3_000) })
        };
        if lost {
            sleep(IDLE_TIMEOUT).await;
            return Err(CallError::Broken("the connection timed out".to_owned()));
        }
        sleep(delay).await;
        Ok(())
    }

    fn bug(&self) -> Option<Bug> {
        self.world.lock().bug
    }

    /// Apply the injected bugs to a call in transit.
    fn inject(&self, to: HostId, call: &mut Call) -> Option<Answer> {
        match (self.bug(), &mut call.ask) {
            (Some(Bug::AnsweredEarly), Ask::Propose(_)) if chance(20) => {
                Some(Answer::Proposed { index: 0, outcome: Ok(1) })
            }
            (Some(Bug::AppliedTwice), Ask::Propose(request)) => {
                Arc::make_mut(request).id = u128::from(next());
                None
            }
            (Some(Bug::EntryChanged), Ask::Append(append)) if to == 2 && chance(5) => {
                for entry in &mut append.entries {
                    if let openraft::EntryPayload::Normal(batch) = &mut entry.payload {
                        let tick =
                            Request::new(next().into(), "x", UnixTime::from_ms(1), Command::Tick);
                        *batch = Batch::new(&[tick]).unwrap();
                    }
                }
                None
            }
            _ => None,
        }
    }
}

impl Transport for SimTransport {
    fn call<'a>(
        &'a self,
        to: HostId,
        _address: &'a str,
        call: Vec<u8>,
        tail: OutgoingPayload,
        _: &'a Progress,
    ) -> BoxFuture<'a, Result<Answer, CallError>> {
        Box::pin(async move {
            if !self.is_alive() {
                return Err(CallError::Unreachable("the machine is off".to_owned()));
            }
            self.deliver(self.node, to).await?;
            let handler = self.world.lock().handlers.get(&to).map(|(_, h)| Arc::clone(h));
            let Some(handler) = handler else {
                return Err(CallError::Unreachable("nobody is there".to_owned()));
            };
            let from = self.node;
            let file = match tail {
                OutgoingPayload::File(file) => std::fs::read(file).ok().map(Into::into),
                OutgoingPayload::Nothing | OutgoingPayload::Pieces(_) => None,
            };
            let mut call = Call::decode(&call).map_err(|e| CallError::Broken(e.to_string()))?;
            if let Some(answer) = self.inject(to, &mut call) {
                return Ok(answer);
            }
            let propose = matches!(call.ask, Ask::Propose(_));
            let vote = call.vote().copied();
            if let Some(vote) = &vote {
                self.world.lock().promise(from, vote);
            }
            // The callee continues if the caller gives up, as over a real network.
            let work = tokio::spawn(async move {
                handler.answer(from, call, IncomingPayload::Memory(file)).await
            });
            let answer = work.await.map_err(|e| CallError::Broken(e.to_string()))?;
            let agreed = match &answer {
                Answer::Vote(response) => response.vote_granted,
                Answer::Append(response) => {
                    !matches!(response, AppendEntriesResponse::HigherVote(_))
                }
                _ => false,
            };
            if let Some(vote) = vote.filter(|_| agreed) {
                self.world.lock().promise(to, &vote);
            }
            if propose && self.bug() == Some(Bug::RefusedApplied) && chance(20) {
                return Ok(Answer::Refused("no".to_owned()));
            }
            self.deliver(to, self.node).await?;
            let bytes = answer.encode().map_err(|e| CallError::Broken(e.to_string()))?;
            Answer::decode(&bytes).map_err(|e| CallError::Broken(e.to_string()))
        })
    }

    fn time_since_answer(&self, _node: HostId) -> Option<Duration> {
        None
    }
}
