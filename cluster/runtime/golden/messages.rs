//! The messages between nodes.

use mxfleet_state::CommandError;
use mxfleet_util::UnixTime;
use mxfleet_util::codec::Kind;
use mxfleet_util::duration::MILLISECOND;
use openraft::raft::AppendEntriesRequest;

use super::commands::{host, name};
use super::{check, entry, meta, requests};
use crate::identity::hosts::{HostList, KnownHost};
use crate::raft::formats::{AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use crate::raft::log_id;
use crate::raft::replica::Difference;
use crate::raft::{Outcomes, Vote};
use crate::transport::wire::{
    Answer, Ask, Call, Hello, JoinRequest, JoinResponse, Progress, StateReport, Topic,
};

#[test]
fn messages_keep_their_format() {
    let append = AppendEntriesRequest {
        vote: Vote::new_committed(3, 2),
        prev_log_id: Some(log_id(3, 2, 39)),
        entries: vec![entry()],
        leader_commit: Some(log_id(3, 2, 38)),
    };
    let joining = JoinRequest { token: [1; 32], host: host(), csr: vec![1, 2] };
    let asks = [
        Ask::Append(append),
        Ask::Vote(VoteRequest { vote: Vote::new(4, 1), last_log_id: None }),
        Ask::Snapshot { vote: Vote::new_committed(3, 2), meta: meta() },
        Ask::Propose(requests().swap_remove(0).into()),
        Ask::Members,
        Ask::KeepKey { pem: "pem".to_owned() },
        Ask::Join(joining),
        Ask::Peer { topic: Topic::COPIES, body: vec![1, 2] },
        Ask::Keys,
        Ask::Hosts,
        Ask::Position { clock: UnixTime::from_ms(5) },
        Ask::Digest { index: 40 },
        Ask::Differs,
    ];
    for (at, ask) in asks.into_iter().enumerate() {
        check(&format!("ask_{at}"), Kind::Call, &Call { fleet: 7, from: 2, to: 1, ask });
    }
    let known = KnownHost { id: 1, address: "192.0.2.1:7946".to_owned(), key: [5; 32] };
    let hosts = HostList { applied_index: 40, last_id: 3, hosts: vec![known] };
    let (authority, keys) = (vec![1], vec!["pem".to_owned()]);
    let joined = JoinResponse { fleet: 7, node: 2, authority, keys, hosts: hosts.clone() };
    let refusal = CommandError::Conflict("it exists".to_owned());
    let difference = Some(Difference::Replaced);
    let report =
        StateReport { version: name(), difference, digest: Some([6; 32]), took: 7 * MILLISECOND };
    let answers = [
        Answer::Append(AppendEntriesResponse::Success),
        Answer::Proposed { index: 40, outcome: Err(refusal.clone()) },
        Answer::Members(vec![Progress {
            node: 1,
            lag_entries: 2,
            silence: Some(3 * MILLISECOND),
            difference,
        }]),
        Answer::Done,
        Answer::Joined(joined),
        Answer::NotLeader { leader: Some(2) },
        Answer::NoQuorum,
        Answer::Unknown,
        Answer::Refused("no".to_owned()),
        Answer::Peer { body: vec![3] },
        Answer::Keys(vec!["pem".to_owned()]),
        Answer::Hosts(hosts),
        Answer::Position { last_index: 6, lease_age: 7 * MILLISECOND, time: UnixTime::from_ms(8) },
        Answer::Digest(report),
        Answer::Differs { committed_index: 40 },
        Answer::Append(AppendEntriesResponse::PartialSuccess(Some(log_id(3, 2, 40)))),
        Answer::Append(AppendEntriesResponse::Conflict),
        Answer::Append(AppendEntriesResponse::HigherVote(Vote::new(4, 1))),
        Answer::Vote(VoteResponse { vote: Vote::new(4, 1), vote_granted: true, last_log_id: None }),
        Answer::Snapshot(SnapshotResponse { vote: Vote::new_committed(3, 2) }),
    ];
    for (at, answer) in answers.iter().enumerate() {
        check(&format!("answer_{at}"), Kind::Answer, answer);
    }
    let peers = vec![(2, vec!["192.0.2.2:7946".to_owned()])];
    check("hello", Kind::Hello, &Hello { process: 1, uptime_ms: 2, advertised: name(), peers });
    check("replies", Kind::Answer, &Outcomes(vec![Ok(1), Err(refusal)]));
}
