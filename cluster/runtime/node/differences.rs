//! What a node does so that the leader can compare states and replace those that differ.

use std::collections::BTreeMap;
use std::time::Duration;

use mxfleet_state::HostId;
use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::time::{Instant, timeout};

use crate::raft::formats::AppendEntriesResponse;
use crate::raft::replica::Difference;
use crate::raft::view::View;
use crate::raft::{LogId, Raft, Types, Vote};
use crate::timers;
use crate::transport::wire::{Answer, StateReport};

/// How long a node waits for the entry at which its state is compared.
const APPLY_TIMEOUT: Duration = timers::ANSWER_TIMEOUT;

/// The results of the leader's comparisons, and when the next one is due.
#[derive(Debug, Default)]
pub(crate) struct Comparisons {
    pub(crate) differences: BTreeMap<HostId, Difference>,
    /// When the next comparison is due if a host is known to differ, and when otherwise. `None`
    /// means at once.
    pub(crate) next: Option<(Instant, Instant)>,
}

/// Returns a report for the leader with the digest of this node's state at the log index `index`.
pub(crate) async fn report(view: &View, index: u64, version: &str) -> StateReport {
    let difference = view.replica.difference();
    let mut report =
        StateReport { version: version.to_owned(), difference, digest: None, took: Duration::ZERO };
    if difference != Some(Difference::Differs)
        && let Ok(Some(state)) = timeout(APPLY_TIMEOUT, view.state_at(index)).await
    {
        match view.digest(state).await {
            Ok(digest) => (report.digest, report.took) = (Some(digest.hash), digest.took),
            Err(error) => tracing::warn!(%error, "the state cannot be compared"),
        }
    }
    report
}

/// Passes the leader's entries on to Raft. A node whose state differs stores them, because the
/// leader may need it for a quorum, but does not apply them, because Raft installs only a snapshot
/// that is ahead.
pub(super) async fn append(
    raft: &Raft,
    view: &View,
    mut rpc: AppendEntriesRequest<Types>,
) -> Answer {
    rpc.leader_commit = own_commit(rpc.vote, rpc.leader_commit);
    let ends = [rpc.prev_log_id, rpc.leader_commit].into_iter().flatten();
    let entries: Vec<LogId> = ends.chain(rpc.entries.iter().map(|entry| entry.log_id)).collect();
    if let Some(refusal) = refuse_diverged_log(raft, view, rpc.vote, &entries).await {
        return refusal;
    }
    if view.replica.differs() {
        rpc.leader_commit = None;
    }
    store(raft, rpc).await
}

/// Returns the `commit` of an append if the leader has written that entry itself.
///
/// Until then, it repeats what it has heard from an earlier leader. If a disk went back in time, its
/// own log may lack that entry, and a follower would skip the entries that take its place.
fn own_commit(vote: Vote, commit: Option<LogId>) -> Option<LogId> {
    commit.filter(|id| id.leader_id == vote.leader_id)
}

/// Gives an append to Raft, and returns the answer for the leader.
async fn store(raft: &Raft, rpc: AppendEntriesRequest<Types>) -> Answer {
    let last = rpc.last_log_id();
    Answer::Append(match raft.append_entries(rpc).await {
        Ok(Ok(stored)) if stored < last => AppendEntriesResponse::PartialSuccess(stored),
        Ok(Ok(_)) => AppendEntriesResponse::Success,
        Ok(Err(AppendError::Conflict { .. })) => AppendEntriesResponse::Conflict,
        Ok(Err(AppendError::HigherVote(vote))) => AppendEntriesResponse::HigherVote(vote),
        Err(error) => return Answer::Refused(error.to_string()),
    })
}

/// Returns a refusal if `entries` show that the leader's log lacks an entry that this node has
/// applied. Raft must not see such entries: it assumes that all committed indexes match, and would
/// splice two different logs.
pub(super) async fn refuse_diverged_log(
    raft: &Raft,
    view: &View,
    vote: Vote,
    entries: &[LogId],
) -> Option<Answer> {
    if !view.replica.is_contradicted_by(entries) {
        return None;
    }
    // A heartbeat checks that the sender still leads, since a former leader may have any entries.
    // It also keeps this node from starting an election.
    let heartbeat =
        AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
    match store(raft, heartbeat).await {
        Answer::Append(AppendEntriesResponse::Success) if view.replica.compare_log(entries) => {
            Some(differs_answer(raft).await)
        }
        Answer::Append(AppendEntriesResponse::Success) => None, // its state has just been replaced
        refusal => Some(refusal),
    }
}

/// Returns the answer of a node whose state differs and that has stopped applying entries, with its
/// commit index.
pub(super) async fn differs_answer(raft: &Raft) -> Answer {
    match raft.with_raft_state(|state| state.local_committed().copied()).await {
        Ok(committed) => Answer::Differs { committed_index: committed.map_or(0, |id| id.index) },
        Err(error) => Answer::Refused(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log_id;

    #[test]
    fn a_follower_ignores_the_commit_that_a_leader_has_only_heard_of() {
        let (vote, own) = (Vote::new_committed(3, 3), log_id(3, 3, 44));
        assert_eq!(own_commit(vote, Some(own)), Some(own));
        assert_eq!(own_commit(vote, Some(log_id(1, 1, 46))), None);
    }
}
