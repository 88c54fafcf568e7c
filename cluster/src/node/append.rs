//! Transfers of log entries that take longer than a heartbeat.
//!
//! openraft drops an attempt after one heartbeat, and then sends the same entries again. On a slow
//! line or a busy host, none of these attempts would ever be complete. So the first one goes on,
//! and the next ones wait for its answer. Heartbeats are sent meanwhile.

use std::time::Duration;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::task::JoinHandle;

use crate::node::network::Network;
use crate::raft::replica::Difference;
use crate::raft::{LogId, Types, Vote};
use crate::state::HostId;
use crate::transport::wire::{Answer, Ask};
use crate::transport::{CallError, Tail};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Raft's connection to another node.
pub(crate) struct Link {
    network: Network,
    to: HostId,
    address: String,
    /// Entries that were sent, and whose arrival is not confirmed yet.
    sent: Option<Sent>,
}

/// Log entries that were sent to another node.
struct Sent {
    vote: Vote,
    /// The entries after `previous`, up to `last`.
    previous: Option<LogId>,
    last: LogId,
    receipt: Receipt,
}

enum Receipt {
    Pending(JoinHandle<Result<Answer, CallError>>),
    /// The entries arrived during a later attempt, which has to confirm it.
    Arrived,
    /// The other node does not have the entry `previous`, which also has to be confirmed.
    Conflict,
}

impl Link {
    pub(super) fn new(network: Network, to: HostId, address: String) -> Self {
        Self { network, to, address, sent: None }
    }

    pub(super) async fn ask(&self, ask: Ask, tail: Tail) -> Result<Answer, CallError> {
        self.network.ask(self.to, &self.address, ask, tail).await
    }

    /// The other node has applied entries that this log lacks. Its state must be replaced soon.
    pub(super) fn note_difference(&self) {
        self.network.comparisons.lock().differences.insert(self.to, Difference::Differs);
    }

    /// Send log entries up to `last`.
    pub(super) async fn append(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        last: LogId,
    ) -> Result<Answer, CallError> {
        let (vote, previous, leader_commit) = (rpc.vote, rpc.prev_log_id, rpc.leader_commit);
        let is_sent =
            |sent: &Sent| sent.vote == vote && sent.previous == previous && sent.last <= last;
        let earlier = self.sent.take().filter(is_sent);
        let is_earlier = earlier.is_some();
        let sent = self.sent.insert(earlier.unwrap_or_else(|| {
            let receipt = Receipt::Pending(tokio::spawn(transfer(self, rpc)));
            Sent { vote, previous, last, receipt }
        }));
        if let Receipt::Pending(answer) = &mut sent.receipt {
            let answer = answer.await;
            sent.receipt = match answer {
                Ok(Ok(Answer::Append(AppendEntriesResponse::Success))) if is_earlier => {
                    Receipt::Arrived
                }
                Ok(Ok(Answer::Append(AppendEntriesResponse::Conflict))) if is_earlier => {
                    Receipt::Conflict
                }
                answer => {
                    self.sent = None;
                    return answer.unwrap_or_else(|e| Err(CallError::Broken(e.to_string())));
                }
            };
        }
        let (arrived, has_arrived) = (sent.last, matches!(sent.receipt, Receipt::Arrived));
        // openraft extends the leader's lease from the start of this attempt, and the answer may be
        // older. So the other node must confirm it now. If this takes too long as well, the next
        // attempt only has to repeat the confirmation.
        let prev_log_id = if has_arrived { Some(arrived) } else { previous };
        let confirm = AppendEntriesRequest { vote, prev_log_id, leader_commit, entries: vec![] };
        let answer = self.ask(Ask::Append(confirm), Tail::Nothing).await;
        self.sent = None;
        match answer? {
            Answer::Append(AppendEntriesResponse::Success) if has_arrived && arrived < last => {
                Ok(Answer::Append(AppendEntriesResponse::PartialSuccess(Some(arrived))))
            }
            Answer::Append(AppendEntriesResponse::Success) if !has_arrived => {
                Err(CallError::Broken("the other node received entries meanwhile".to_owned()))
            }
            Answer::Append(AppendEntriesResponse::Conflict) if has_arrived => {
                Err(CallError::Broken("the other node lost entries meanwhile".to_owned()))
            }
            answer => Ok(answer),
        }
    }
}

/// Send log entries, whether or not the link still waits for the answer.
fn transfer(
    link: &Link,
    rpc: AppendEntriesRequest<Types>,
) -> impl Future<Output = Result<Answer, CallError>> + use<> {
    let (network, to, address) = (link.network.clone(), link.to, link.address.clone());
    async move {
        let asked = network.ask(to, &address, Ask::Append(rpc), Tail::Nothing);
        let answer = tokio::time::timeout(TIMEOUT, asked).await;
        answer.unwrap_or_else(|_| Err(CallError::Broken("timed out".to_owned())))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use openraft::EntryPayload;
    use openraft::network::{RPCOption, RaftNetwork as _, RaftNetworkFactory as _};
    use openraft::testing::log_id;

    use super::*;
    use crate::identity::hosts::HostList;
    use crate::node::admission::Admission;
    use crate::raft::view::View;
    use crate::raft::{Entry, Peer};
    use crate::state::State;
    use crate::transport::{BoxFuture, Transport};

    type Response = AppendEntriesResponse<HostId>;

    const HEARTBEAT: Duration = Duration::from_millis(200);

    /// The first call takes longer than the others, and all have the same answer.
    struct SlowLine {
        first: Duration,
        others: Duration,
        answer: fn() -> Response,
        calls: AtomicU64,
    }

    impl Transport for SlowLine {
        fn call<'a>(
            &'a self,
            _to: HostId,
            _address: &'a str,
            _call: Vec<u8>,
            _tail: Tail,
        ) -> BoxFuture<'a, Result<Answer, CallError>> {
            Box::pin(async {
                let is_first = self.calls.fetch_add(1, Ordering::Relaxed) == 0;
                tokio::time::sleep(if is_first { self.first } else { self.others }).await;
                Ok(Answer::Append((self.answer)()))
            })
        }

        fn silence(&self, _node: HostId) -> Option<Duration> {
            None
        }
    }

    /// Send entries until openraft receives an answer, while clients add more. The number of
    /// attempts, the number of calls and the answer.
    async fn replicate(
        first: Duration,
        others: Duration,
        answer: fn() -> Response,
    ) -> (u64, u64, Response) {
        let line = Arc::new(SlowLine { first, others, answer, calls: AtomicU64::new(0) });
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
            if let Ok(answer) = tokio::time::timeout(HEARTBEAT, append).await {
                return (attempt, line.calls.load(Ordering::Relaxed), answer.unwrap());
            }
        }
        panic!("no attempt was complete");
    }

    #[tokio::test(start_paused = true)]
    async fn entries_arrive_over_a_line_that_is_slower_than_a_heartbeat() {
        let second = Duration::from_secs(1);
        let arrived = Response::PartialSuccess(Some(log_id(1, 1, 7)));
        let sent = replicate(second, Duration::ZERO, || Response::Success).await;
        assert!(sent.0 >= 5, "{}", sent.0);
        assert_eq!((sent.1, sent.2), (2, arrived), "the entries, and a confirmation");
    }

    #[tokio::test(start_paused = true)]
    async fn entries_are_not_sent_again_if_the_confirmation_is_slow_too() {
        let (first, others) = (Duration::from_millis(250), Duration::from_millis(180));
        let arrived = Response::PartialSuccess(Some(log_id(1, 1, 7)));
        let sent = replicate(first, others, || Response::Success).await;
        assert_eq!(sent, (3, 3, arrived));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_answer_that_entries_are_missing_reaches_openraft() {
        let (first, others) = (Duration::from_millis(250), Duration::from_millis(50));
        let sent = replicate(first, others, || Response::Conflict).await;
        assert_eq!(sent, (2, 2, Response::Conflict));
    }
}
