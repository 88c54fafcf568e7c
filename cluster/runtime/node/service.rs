//! Answers the calls of other nodes.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_state::hosts::{ClusterCommand, Hash, PeerMembership};
use mxfleet_state::{Command, HostId, Request};
use mxfleet_util::{Clock, random_id, spawn_blocking};
use openraft::rt::WatchReceiver as _;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::identity::authority;
use crate::identity::hosts::HostList;
use crate::identity::keyring::Keyring;
use crate::node::differences::{self, refuse_diverged_log};
use crate::node::network::{Network, progress};
use crate::node::peers::PeerHandlers;
use crate::node::position;
use crate::node::propose::{Forwarder, Proposer};
use crate::raft::formats::{SnapshotResponse, VoteRequest, VoteResponse};
use crate::raft::machine::check_snapshot;
use crate::raft::snapshot::SnapshotDir;
use crate::raft::view::View;
use crate::raft::{Raft, SnapshotData, SnapshotMeta, Vote};
use crate::timers;
use crate::transport::wire::{Answer, Ask, Call, JoinRequest, JoinResponse};
use crate::transport::{
    BoxFuture, CallError, Handler, IncomingPayload, OutgoingPayload, Roster as _, save,
};

/// The actor of joins in the audit log.
const ACTOR: &str = "fleet";
/// The pause between two requests for host lists.
const HOST_LIST_PAUSE: Duration = Duration::from_secs(1);
/// How long a join waits for a leader that takes commands, which is less than the joining host's
/// timeout. The wait is needed right after another join, when the leader does not know the new
/// voter's clock yet.
const JOIN_TIMEOUT: Duration = timers::round_trips(30);
const JOIN_PAUSE: Duration = Duration::from_millis(100);

/// The handler of all calls that this node receives from other nodes.
pub(crate) struct Service {
    pub(crate) raft: Raft,
    pub(crate) view: Arc<View>,
    pub(crate) snapshots: SnapshotDir,
    pub(crate) proposer: Proposer,
    pub(crate) forwarder: Forwarder,
    pub(crate) network: Network,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) clock: Clock,
    /// The version of the program.
    pub(crate) version: String,
    pub(crate) peers: Arc<PeerHandlers>,
    /// When this node last asked other hosts for their host lists. The lock is held while it asks.
    pub(crate) asked_hosts: Mutex<Option<Instant>>,
}

impl Handler for Service {
    fn confirm_membership(&self, node: HostId, key: Hash) -> BoxFuture<'_, PeerMembership> {
        Box::pin(async move {
            self.ask_for_hosts().await;
            self.network.admission.peer_membership(node, &key)
        })
    }

    fn is_host_address(&self, address: IpAddr) -> bool {
        let at = |text: &str| text.parse::<SocketAddr>().is_ok_and(|host| host.ip() == address);
        self.view.state().hosts().iter().any(|host| at(&host.address))
    }

    fn answer(&self, from: HostId, call: Call, rest: IncomingPayload) -> BoxFuture<'_, Answer> {
        Box::pin(async move {
            let is_raft = matches!(call.ask, Ask::Append(_) | Ask::Vote(_) | Ask::Snapshot { .. });
            if is_raft && self.view.halt.is_set() {
                return Answer::Halted;
            }
            if is_raft && self.proposer.space.is_log_blocked() {
                // Raft waits for disk space, and would keep all of these calls in memory. The
                // refusal is delayed, because the caller retries as soon as it arrives.
                drop(call);
                self.proposer.space.pause().await;
                return refused("no disk space for the Raft log");
            }
            match call.ask {
                Ask::Append(rpc) => differences::append(&self.raft, &self.view, rpc).await,
                Ask::Vote(rpc) => self.vote(&rpc).await,
                Ask::Snapshot { vote, meta } => self.install_snapshot(vote, meta, rest).await,
                Ask::Propose(request) => self.proposer.submit(request, from).await,
                Ask::Members => self.members(),
                Ask::KeepKey { pem } => self.keep_key(pem).await,
                Ask::Join(joining) => self.admit(joining, from).await,
                Ask::Peer { topic, body } => self.peers.answer(from, topic, body, rest).await,
                Ask::Keys => Answer::Keys(self.keyring.keys()),
                Ask::Hosts => Answer::Hosts(HostList::of(&self.view.state())),
                Ask::Digest { index } => {
                    Answer::Digest(differences::report(&self.view, index, &self.version).await)
                }
                Ask::Differs => self.stop_applying(from).await,
                Ask::Position { clock } => {
                    let (time, local) = (&self.view.time, (self.clock)());
                    position::answer(&self.proposer, time, local, (from, clock))
                }
            }
        })
    }

    fn token_is_good(&self, hash: &Hash) -> bool {
        let state = self.view.state();
        state.hosts().is_valid_token(hash, state.time().next_time(self.view.time.now()))
    }

    fn join(&self, joining: JoinRequest) -> BoxFuture<'_, Answer> {
        Box::pin(async move {
            let deadline = Instant::now() + JOIN_TIMEOUT;
            loop {
                let answer = self.join_at_leader(joining.clone()).await;
                let is_decided = matches!(answer, Answer::Joined(_) | Answer::Refused(_));
                if is_decided || Instant::now() >= deadline {
                    return answer;
                }
                sleep(JOIN_PAUSE).await;
            }
        })
    }
}

impl Service {
    async fn vote(&self, rpc: &VoteRequest<HostId>) -> Answer {
        match self.raft.vote(openraft::raft::VoteRequest::new(rpc.vote, rpc.last_log_id)).await {
            Ok(openraft::raft::VoteResponse { vote, vote_granted, last_log_id }) => {
                Answer::Vote(VoteResponse { vote, vote_granted, last_log_id })
            }
            Err(error) => refused(error),
        }
    }

    async fn join_at_leader(&self, joining: JoinRequest) -> Answer {
        let Some(leader) = self.raft.metrics().borrow_watched().current_leader else {
            return Answer::NotLeader { leader: None };
        };
        if leader == self.network.node {
            return self.admit(joining, self.network.node).await;
        }
        match self.forwarder.ask(leader, Ask::Join(joining)).await {
            Ok(answer) => answer,
            Err(CallError::Unreachable(_) | CallError::Broken(_) | CallError::Stalled) => {
                Answer::Unknown
            }
        }
    }

    /// Asks all other hosts for their host lists, and keeps the newest. Unauthenticated peers can
    /// trigger this, so it is rate-limited.
    pub(crate) async fn ask_for_hosts(&self) {
        let Ok(mut asked) = self.asked_hosts.try_lock() else { return };
        if asked.is_some_and(|at| at.elapsed() < HOST_LIST_PAUSE) {
            return;
        }
        *asked = Some(Instant::now());
        let mut calls = JoinSet::new();
        let others = self.network.admission.newest();
        for host in others.hosts.iter().filter(|host| host.id != self.network.node) {
            let (network, id, address) = (self.network.clone(), host.id, host.address.clone());
            calls.spawn(async move {
                timeout(
                    timers::ANSWER_TIMEOUT,
                    network.ask(id, &address, Ask::Hosts, OutgoingPayload::Nothing),
                )
                .await
            });
        }
        for answer in mxfleet_util::results_of(calls).await {
            if let Ok(Ok(Answer::Hosts(list))) = answer {
                self.network.admission.update(list);
            }
        }
    }

    /// Adds a new host if the fleet accepts its token. `through` is the member that the new host
    /// called.
    ///
    /// A host that missed the answer may retry with the same key and token, and gets the same ID.
    async fn admit(&self, joining: JoinRequest, through: HostId) -> Answer {
        if let Some(unavailable) = self.proposer.unavailable_reason() {
            return unavailable;
        }
        match authority::key_hash(&joining.csr) {
            Ok(key) if key == joining.host.key => {}
            Ok(_) => return refused("the certificate request is for another key"),
            Err(error) => return refused(error),
        }
        let command =
            Command::Cluster(ClusterCommand::Join { token: joining.token, host: joining.host });
        let request = Request::new(random_id(), ACTOR, self.view.time.now().time(), command);
        match self.proposer.submit(Arc::new(request), through).await {
            Answer::Proposed { outcome: Ok(id), .. } => match HostId::try_from(id) {
                Ok(node) => Answer::Joined(JoinResponse {
                    fleet: self.network.fleet,
                    node,
                    authority: self.keyring.certificate().to_vec(),
                    keys: self.keyring.keys(),
                    hosts: HostList::of(&self.view.state()),
                }),
                Err(_) => Answer::Refused(format!("{id} is not the ID of a host")),
            },
            Answer::Proposed { outcome: Err(refusal), .. } => refused(refusal),
            other => other,
        }
    }

    /// Receives a snapshot from the leader, and installs it.
    async fn install_snapshot(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        rest: IncomingPayload,
    ) -> Answer {
        let last = meta.last_log_id.as_slice();
        if let Some(refusal) = refuse_diverged_log(&self.raft, &self.view, vote, last).await {
            return refusal;
        }
        let path = self.snapshots.incoming_path();
        let received = match save(rest, &path).await {
            Ok(()) => check_snapshot(path.clone()).await,
            failed => failed,
        };
        if let Err(error) = received {
            let _ = spawn_blocking(|| std::fs::remove_file(path)).await; // there may be none
            let why = error.to_string();
            // A full disk delays the refusal, because the leader sends the snapshot again as soon
            // as it is refused.
            let _ = self.proposer.space.wait_for_snapshot(error).await;
            return refused(why);
        }
        let snapshot = SnapshotData { meta, path: path.clone() }.into_snapshot();
        match self.raft.install_full_snapshot(vote, snapshot).await {
            Ok(response) => {
                // This deletes the file only if Raft ignored the snapshot, because installation
                // renames it.
                let _ = spawn_blocking(|| std::fs::remove_file(path)).await;
                Answer::Snapshot(SnapshotResponse { vote: response.vote })
            }
            // Raft stopped. The file stays, because the log may depend on it already;
            // the next start takes it over.
            Err(error) => refused(error),
        }
    }

    /// Stops applying log entries if `from` is the leader, which has found that this node's state
    /// differs.
    async fn stop_applying(&self, from: HostId) -> Answer {
        let leader = self.raft.metrics().borrow_watched().current_leader;
        if leader != Some(from) {
            return Answer::NotLeader { leader };
        }
        self.view.replica.stop_applying();
        differences::differs_answer(&self.raft).await
    }

    async fn keep_key(&self, pem: String) -> Answer {
        let keyring = Arc::clone(&self.keyring);
        match spawn_blocking(move || keyring.add(&[pem])).await {
            Ok(Ok(())) => Answer::Done,
            Ok(Err(error)) => refused(error),
            Err(error) => refused(error),
        }
    }

    fn members(&self) -> Answer {
        match self.proposer.unavailable_reason() {
            Some(Answer::NotLeader { leader }) => Answer::NotLeader { leader },
            _ => Answer::Members(progress(&self.raft, &self.network)),
        }
    }
}

fn refused(why: impl std::fmt::Display) -> Answer {
    Answer::Refused(why.to_string())
}
