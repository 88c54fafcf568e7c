//! Hosts join, leave, and are removed, restored and recovered.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::fleet::{
    Fleet, assert_fails, assert_succeeds, join, joined, on_loopback, token,
};
use crate::support::load::{Acked, Load, Plan, tally};
use crate::support::node::Node;
use crate::support::process::stderr;
use crate::support::sink::{Action, Sink, Step};
use crate::support::writer::{Writer, customers};
use crate::support::{SOON, eventually};

fn role(fleet: &Fleet, through: usize, name: &str) -> Option<String> {
    let status = fleet.status(through);
    let members = status["members"].as_array().unwrap().clone();
    let member = members.iter().find(|member| member["name"] == name)?;
    Some(member["role"].as_str().unwrap().to_owned())
}

#[test]
fn a_fourth_and_a_fifth_node_join_under_load_and_a_voter_is_removed() {
    let mut fleet = Fleet::start(3);
    let writer = Writer::start(&fleet.nodes, "w");
    eventually("load", SOON, || writer.count() > 5);
    fleet.join(&on_loopback("mx4"));
    fleet.join(&on_loopback("mx5"));
    fleet.await_voters(5);

    let leader = fleet.await_leader();
    let voter = (0..3).find(|&index| index != leader).unwrap();
    let name = fleet.nodes[voter].name().to_owned();
    let remove = ["cluster", "remove", &name];
    assert_fails(&fleet.nodes[leader].try_admin(&remove), "is not retired");
    let forced = fleet.nodes[leader].try_admin(&["cluster", "remove", &name, "--force"]);
    assert_fails(&forced, "answers, so it is not lost");
    fleet.nodes[leader].admin(&["host", "drain", &name]);
    eventually("a retired host", SOON, || {
        fleet.nodes[leader].json(&["host", "show", &name])["state"] == "retired"
    });
    fleet.nodes[leader].admin(&remove);
    eventually("the end of a removed node", SOON, || !fleet.nodes[voter].is_running());
    let status = fleet.nodes[voter].process().wait();
    assert_eq!(status.code(), Some(78));
    let words = fleet.nodes[voter].process().output();
    assert!(words.contains(&format!("{name} was removed from the fleet")), "{words}");
    fleet.await_voters(3);
    eventually("it has left", SOON, || role(&fleet, leader, &name).is_none());
    let before = writer.count();
    eventually("writes without it", SOON, || writer.count() > before + 5);

    let present = writer.stop();
    fleet.await_same_state();
    assert_eq!(customers(&fleet.nodes[4], "w"), present);

    // After a restart it can neither return nor disturb the others.
    let term = fleet.status(leader)["term"].as_u64().unwrap();
    fleet.nodes[voter].begin();
    eventually("it ends again", SOON, || !fleet.nodes[voter].is_running());
    let words = fleet.nodes[voter].process().output();
    assert_eq!(words.matches(&format!("{name} was removed from the fleet")).count(), 2, "{words}");
    // A late heartbeat on a slow machine may cause an election, but there must be no series of
    // them.
    assert!(fleet.status(leader)["term"].as_u64().unwrap() <= term + 2);
}

#[test]
fn the_certificate_of_a_node_removed_while_it_was_down_no_longer_works() {
    let mut fleet = Fleet::start(3);
    let leader = fleet.await_leader();
    let absent = (leader + 1) % 3;
    let name = fleet.nodes[absent].name().to_owned();
    fleet.nodes[absent].kill();
    assert_fails(&fleet.nodes[leader].try_admin(&["cluster", "remove", &name]), "is not retired");
    let done = fleet.nodes[leader].try_admin(&["cluster", "remove", &name, "--force"]);
    assert!(stderr(&done).contains("that they have copies of"), "{}", stderr(&done));
    assert_succeeds("remove", &done);
    eventually("a fleet without it", SOON, || role(&fleet, leader, &name).is_none());
    let term = fleet.status(leader)["term"].as_u64().unwrap();
    fleet.nodes[absent].begin();
    eventually("it learns that it was removed, and ends", SOON, || {
        !fleet.nodes[absent].is_running()
    });
    let words = fleet.nodes[absent].process().output();
    assert!(words.contains("was removed from the fleet"), "{words}");
    // A late heartbeat on a slow machine may cause an election, but there must be no series of
    // them.
    assert!(fleet.status(leader)["term"].as_u64().unwrap() <= term + 2);
}

#[test]
fn a_wiped_node_can_only_join_as_a_new_host() {
    let mut fleet = Fleet::start(3);
    let leader = fleet.await_leader();
    let wiped = (leader + 1) % 3;
    let name = fleet.nodes[wiped].name().to_owned();
    let id = |fleet: &Fleet, name: &str| {
        let status = fleet.status(leader);
        // Until Raft has removed the old member, both have the name.
        let members = status["members"].as_array().unwrap().iter();
        let mut members = members.filter(|member| member["role"] != "leaving");
        members.find(|member| member["name"] == name).map(|member| member["id"].as_u64().unwrap())
    };
    let old = id(&fleet, &name).unwrap();
    fleet.nodes[wiped].kill();
    let cluster = fleet.nodes[wiped].folder().join("data/cluster");

    // It has its identity but not its log, so it must not vote: it may have voted before.
    std::fs::rename(cluster.join("raft"), cluster.join("raft.away")).unwrap();
    fleet.nodes[wiped].begin();
    assert_eq!(fleet.nodes[wiped].process().wait().code(), Some(1));
    let words = fleet.nodes[wiped].process().output();
    assert!(words.contains("must not take part again under its old ID"), "{words}");

    // Without its identity it must join again.
    std::fs::remove_dir_all(&cluster).unwrap();
    fleet.nodes[wiped].begin();
    assert_eq!(fleet.nodes[wiped].process().wait().code(), Some(1));
    let words = fleet.nodes[wiped].process().output();
    assert!(words.contains("does not belong to a fleet"), "{words}");
    let done = fleet.nodes[leader].try_admin(&["cluster", "token", &name]);
    assert_fails(&done, &format!("`mxfleet cluster remove {name} --force` first"));

    fleet.nodes[leader].admin(&["cluster", "remove", &name, "--force"]);
    let secret = token(&fleet.nodes[leader], &name);
    let peer = fleet.nodes[leader].cluster();
    assert_succeeds("join again", &join(&fleet.nodes[wiped], peer, &secret));
    fleet.nodes[wiped].restart();
    fleet.await_voters(3);
    assert!(id(&fleet, &name).unwrap() > old);
    fleet.await_same_state();
}

#[test]
fn a_fleet_is_recovered_from_one_survivor_and_grows_again() {
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].serve("acme.test", "mail.acme.test:25");
    fleet.await_same_state();
    let mut survivor = fleet.nodes.pop().unwrap();
    for lost in &mut fleet.nodes {
        lost.kill();
    }
    let done = survivor.offline(&["cluster", "recover", "--yes"], "");
    assert_eq!(done.status.code(), Some(1), "it runs: {}", stderr(&done));
    survivor.kill();
    let done = survivor.offline(&["cluster", "recover"], "");
    assert_fails(&done, "nothing was changed. Add --yes");
    let done = survivor.offline(&["cluster", "recover", "--yes"], "");
    assert_succeeds("recover", &done);
    let recovered: serde_json::Value = serde_json::from_slice(&done.stdout).unwrap();
    assert_eq!(recovered["lost"], serde_json::json!(["mx1", "mx2"]));
    survivor.restart();
    eventually("a change", SOON, || {
        let change = ["domain", "set", "acme.test", "--route", "new.acme.test:25"];
        survivor.try_admin(&change).status.success()
    });
    let newcomer = joined(&survivor, &on_loopback("mx4"));
    // A lost host that returns is not part of the new fleet and logs that.
    fleet.nodes[0].begin();
    assert_eq!(fleet.nodes[0].process().wait().code(), Some(78));
    let words = fleet.nodes[0].process().output();
    assert!(words.contains("was removed from the fleet"), "{words}");
    let mut fleet = Fleet { nodes: vec![survivor, newcomer] };
    fleet.await_voters(2);
    fleet.await_same_state();
}

/// A server that defers all mail until the flag is set.
fn closed_sink() -> (Sink, Arc<AtomicBool>) {
    let open = Arc::new(AtomicBool::new(false));
    let is_open = Arc::clone(&open);
    let sink = Sink::scripted(move |step| match step {
        Step::Rcpt(_) if !is_open.load(Ordering::SeqCst) => Action::Reply("450 4.2.1 later".into()),
        _ => Action::Default,
    });
    (sink, open)
}

/// Let a host that was removed join again as a new one, with its spool.
fn join_again(removed: &mut Node, through: &Node) {
    removed.begin();
    assert_eq!(removed.process().wait().code(), Some(78));
    let words = removed.process().output();
    let cluster = removed.folder().join("data/cluster");
    assert!(words.contains(&format!("move {} away", cluster.display())), "{words}");
    std::fs::rename(&cluster, cluster.with_extension("old")).unwrap();
    let secret = token(through, removed.name());
    assert_succeeds("join again", &join(removed, through.cluster(), &secret));
    removed.restart();
}

/// Assert that each message arrives once, although its host and the holder of its copy have it.
fn assert_arrives_once(acked: &[Acked], sink: &Sink, nodes: &[Node]) {
    eventually("all mail", SOON, || {
        nodes.iter().for_each(|node| node.deliver_all(SOON));
        tally(acked, sink, |_| 600).lost.is_empty()
    });
    nodes.iter().for_each(|node| node.deliver_all(SOON));
    assert_eq!(tally(acked, sink, |_| 600).duplicated.len(), 0);
}

#[test]
fn a_force_removed_host_joins_again_with_its_queued_mail() {
    let (sink, open) = closed_sink();
    let mut fleet = Fleet::start(3);
    let leader = fleet.await_leader();
    fleet.nodes[leader].serve("acme.test", &sink.route());
    fleet.await_same_state();
    let lost = (leader + 1) % 3;
    let plan = Plan { end: 20, ..Plan::to("user@acme.test") };
    let acked = Load::start(fleet.nodes[lost].smtp(), &plan).finish();
    fleet.nodes[lost].kill();
    let name = fleet.nodes[lost].name().to_owned();
    fleet.nodes[leader].admin(&["host", "retire", &name, "--force"]);
    fleet.nodes[leader].admin(&["cluster", "remove", &name]);

    // Its disk was intact.
    let mut returned = fleet.nodes.remove(lost);
    join_again(&mut returned, &fleet.nodes[leader - usize::from(lost < leader)]);
    fleet.nodes.push(returned);
    open.store(true, Ordering::SeqCst);
    assert_arrives_once(&acked, &sink, &fleet.nodes);
}

#[test]
fn lost_hosts_join_a_recovered_fleet_with_their_queues() {
    let (sink, open) = closed_sink();
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].serve("acme.test", &sink.route());
    fleet.await_same_state();
    let mut acked = Vec::new();
    for (first, node) in (0..).step_by(20).zip(&fleet.nodes) {
        let plan = Plan { first, end: first + 20, ..Plan::to("user@acme.test") };
        acked.extend(Load::start(node.smtp(), &plan).finish());
    }
    let mut nodes = fleet.nodes;
    nodes.iter_mut().for_each(Node::kill);
    assert_succeeds("recover", &nodes[0].offline(&["cluster", "recover", "--yes"], ""));
    nodes[0].restart();
    // Each of them has copies of the other's mail.
    for index in [1, 2] {
        let (others, returning) = nodes.split_at_mut(index);
        join_again(&mut returning[0], &others[0]);
    }
    open.store(true, Ordering::SeqCst);
    assert_arrives_once(&acked, &sink, &nodes);
}
