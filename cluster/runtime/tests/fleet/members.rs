//! Hosts that join, are drained and are removed.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mxfleet_cluster::{
    Cluster, JoinError, MemberRole, MemberState, PeerHandler, PeerStream, ProposeError, Topic,
};
use mxfleet_state::hosts::{HostCommand, HostState};
use mxfleet_state::{Command, HostId};
use mxfleet_util::duration::HOUR;
use tokio::sync::Notify;

use crate::support::{Fleet, customer, request};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hosts_join_under_load_and_a_removed_one_is_refused() {
    let mut fleet = Fleet::of(3).await;
    fleet.eventually_voters(3).await;
    let writer = fleet.node(1).clone();
    let load = tokio::spawn(async move {
        for n in 0..200 {
            writer.propose(customer(&format!("c{n}"))).await.unwrap().unwrap();
        }
    });
    fleet.join(4).await;
    fleet.join(5).await;
    load.await.unwrap();
    fleet.eventually_voters(5).await;
    fleet.eventually_equal().await;

    fleet.node(1).remove("mx5", true, "ops").await.unwrap();
    fleet.eventually("mx5 is out", async |f| f.view(1).hosts().named("mx5").is_none()).await;
    let why = tokio::time::timeout(Duration::from_secs(20), fleet.node(5).wait_for_fatal_error())
        .await
        .unwrap();
    assert!(why.starts_with("mx5 was removed from the fleet. To deliver the mail"), "{why}");
    fleet.eventually_voters(3).await;
    let error = fleet.node(5).propose(request(Command::Tick)).await.unwrap_err();
    assert!(matches!(error, ProposeError::Refused(_)), "{error}");
    assert_eq!(fleet.node(2).propose(customer("after")).await.unwrap(), Ok(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn used_tokens_and_those_of_other_fleets_or_hosts_are_refused() {
    let mut fleet = Fleet::of(1).await;
    let stranger = Fleet::of(1).await;
    let peer = fleet.address(1);
    let foreign = stranger.node(1).issue_join_token("mx2", HOUR, "ops").await.unwrap();
    let error = Cluster::join(&fleet.config(2), "mx2", peer, &foreign).await.unwrap_err();
    assert!(matches!(error, JoinError::Unreachable(_)), "{error}: another CA");

    let token = fleet.node(1).issue_join_token("mx2", HOUR, "ops").await.unwrap();
    let error = Cluster::join(&fleet.config(3), "mx3", peer, &token).await.unwrap_err();
    assert!(matches!(error, JoinError::Refused(_)), "{error}");
    Cluster::join(&fleet.config(2), "mx2", peer, &token).await.unwrap();
    let error = Cluster::join(&fleet.config(4), "mx2", peer, &token).await.unwrap_err();
    assert!(matches!(error, JoinError::Refused(_)), "{error}");
    fleet.start(2).await;
    fleet.node(2).wait_until_joined().await;
    assert_eq!(fleet.view(2).hosts().named("mx2").unwrap().id, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_missed_the_answer_to_its_join_can_retry() {
    let mut fleet = Fleet::of(1).await;
    let (peer, config) = (fleet.address(1), fleet.config(2));
    let token = fleet.node(1).issue_join_token("mx2", HOUR, "ops").await.unwrap();
    Cluster::join(&config, "mx2", peer, &token).await.unwrap();
    // After a join without an answer, only the key is on the disk.
    let key = std::fs::read(config.dir.join("node.key")).unwrap();
    std::fs::remove_dir_all(&config.dir).unwrap();
    std::fs::create_dir(&config.dir).unwrap();
    let stranger = Cluster::join(&fleet.config(3), "mx2", peer, &token).await.unwrap_err();
    assert!(matches!(stranger, JoinError::Refused(_)), "{stranger}");
    std::fs::write(config.dir.join("join.key"), key).unwrap();
    Cluster::join(&config, "mx2", peer, &token).await.unwrap();
    fleet.start(2).await;
    fleet.node(2).wait_until_joined().await;
    assert_eq!(fleet.node(2).node_id(), Some(2), "there is no second host");
    assert_eq!(fleet.view(1).hosts().iter().count(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_host_catches_up_and_the_status_shows_all_members() {
    let mut fleet = Fleet::of(1).await;
    for n in 0..100 {
        fleet.node(1).propose(customer(&format!("c{n}"))).await.unwrap().unwrap();
    }
    fleet.stop(1).await;
    fleet.start(1).await;
    fleet.join(2).await;
    fleet.eventually_equal().await;
    let status = fleet.node(2).status().await.unwrap();
    assert_eq!(status.leader.as_deref(), Some("mx1"));
    assert_eq!(status.members.len(), 2);
    assert!(status.members.iter().all(|member| member.state == MemberState::Up), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_leader_transfers_leadership_before_it_is_retired() {
    let fleet = Fleet::of(3).await;
    fleet.eventually_voters(3).await;
    let (leader, name) = (fleet.leader().await, |id: HostId| format!("mx{id}"));
    let service = |command| request(Command::Host(command));
    let done = Arc::new(AtomicBool::new(false));
    let load: Vec<_> = (1..=3)
        .map(|id| {
            let (writer, done) = (fleet.node(id).clone(), Arc::clone(&done));
            tokio::spawn(async move {
                for n in 0.. {
                    if done.load(Ordering::Relaxed) {
                        return n;
                    }
                    writer.propose(customer(&format!("c{id}x{n}"))).await.unwrap().unwrap();
                }
                0
            })
        })
        .collect();
    let drain = HostCommand::Drain { name: name(leader), deadline: None, moves: Vec::new() };
    fleet.node(leader).propose(service(drain)).await.unwrap().unwrap();
    let empty = HostCommand::QueueRemaining { id: leader, messages: 0, applied: u64::MAX };
    fleet.node(leader).propose(service(empty)).await.unwrap().unwrap();
    let other = fleet.others(leader)[0];
    let is_retired = async |fleet: &Fleet| {
        let view = fleet.node(other).view();
        let host = view.hosts().get(leader).unwrap();
        matches!(host.state, HostState::Retired { .. })
    };
    fleet.eventually("it is retired", is_retired).await;
    let status = fleet.status(other).await;
    assert!(
        status.leader.is_some_and(|now| now != name(leader)),
        "another host is the leader by then"
    );
    let follows = async |fleet: &Fleet| {
        let status = fleet.status(other).await;
        let member = status.members.iter().find(|member| member.id == leader).unwrap();
        member.role == MemberRole::Learner && member.state == MemberState::Up
    };
    fleet.eventually("it is a learner", follows).await;
    done.store(true, Ordering::Relaxed);
    let mut written = 0;
    for writer in load {
        written += writer.await.expect("no change fails during the transfer of leadership");
    }
    fleet.eventually_equal().await;
    assert_eq!(fleet.view(other).customers().iter().count(), written);
    let resume = service(HostCommand::Resume { name: name(leader) });
    fleet.node(leader).propose(resume).await.unwrap().unwrap();
    fleet.eventually_voters(3).await;

    // The leader can be removed as well.
    let next = fleet.leader().await;
    fleet.node(leader).remove(&name(next), true, "ops").await.unwrap();
    let out = fleet.node(next).wait_for_fatal_error();
    let why = tokio::time::timeout(Duration::from_secs(20), out).await.unwrap();
    assert!(why.starts_with(&format!("{} was removed from the fleet", name(next))), "{why}");
    fleet.node(leader).propose(customer("after")).await.unwrap().unwrap();
    fleet
        .eventually("there are two members", async |fleet: &Fleet| {
            fleet.status(leader).await.members.len() == 2
        })
        .await;
}

/// Signals that it was called, and never answers.
struct Stuck(Notify);

impl PeerHandler for Stuck {
    fn answer(
        &self,
        _from: HostId,
        _body: Vec<u8>,
        _tail: PeerStream,
    ) -> Pin<Box<dyn Future<Output = Vec<u8>> + Send + '_>> {
        self.0.notify_one();
        Box::pin(std::future::pending())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stops_frees_its_port_although_a_call_never_ends() {
    let (mut fleet, stuck) = (Fleet::of(2).await, Arc::new(Stuck(Notify::new())));
    fleet.node(2).answer_peers(Topic::DIGESTS, Arc::<Stuck>::downgrade(&stuck));
    tokio::select! {
        ended = fleet.node(1).ask_peer(2, Topic::DIGESTS, Vec::new(), None, HOUR) => {
            panic!("the call has ended: {ended:?}")
        }
        () = stuck.0.notified() => {}
    }
    fleet.stop(2).await;
    assert_eq!(Arc::strong_count(&stuck), 1);
}
