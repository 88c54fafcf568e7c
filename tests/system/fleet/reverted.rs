//! Hosts whose Raft log goes back, because their disk is reverted to a snapshot.

use super::identity::{add_customer, copy_disk, has_customer};
use crate::support::fleet::Fleet;
use crate::support::message;
use crate::support::node::Node;
use crate::support::sink::Sink;
use crate::support::{SOON, eventually};

fn take_snapshot(node: &mut Node) {
    let image = node.folder().join("image");
    copy_disk(node, &image);
}

/// Kill the node, and put its snapshot in place of its disk.
fn revert(node: &mut Node) {
    node.kill();
    std::fs::remove_dir_all(node.folder().join("data")).unwrap();
    std::fs::rename(node.folder().join("image"), node.folder().join("data")).unwrap();
}

#[test]
fn a_reverted_leader_or_follower_catches_up_and_no_change_is_lost() {
    let mut fleet = Fleet::start(3);
    for (after_leader, role) in [(0, "leader"), (1, "follower")] {
        let index = (fleet.await_leader() + after_leader) % 3;
        take_snapshot(&mut fleet.nodes[index]);
        let ids = ["a", "b", "c"].map(|letter| format!("{role}-{letter}"));
        ids.iter().for_each(|id| add_customer(&fleet.nodes[index], id));
        fleet.await_same_state();
        revert(&mut fleet.nodes[index]);
        fleet.nodes[index].restart();
        add_customer(&fleet.nodes[index], role);
        fleet.await_same_state();
        assert!(ids.iter().all(|id| has_customer(&fleet.nodes[index], id)));
        assert_eq!(fleet.status(index)["differing_hosts"], serde_json::json!([]));
    }
}

#[test]
fn a_host_with_changes_that_the_majority_has_lost_is_named_and_gets_the_state_of_the_leader() {
    let server = Sink::start();
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].serve("acme.test", &server.route());
    fleet.await_same_state();
    fleet.nodes[1..].iter_mut().for_each(take_snapshot);
    // Its log stays longer than that of the others.
    (0..20).for_each(|number| add_customer(&fleet.nodes[0], &format!("lost-{number}")));
    let term = |fleet: &Fleet, index| fleet.status(index)["term"].as_u64().unwrap();
    let last_term = term(&fleet, 0);
    fleet.nodes[0].process().signal("STOP");
    fleet.nodes[1..].iter_mut().for_each(revert);
    // After elections since the snapshot, mx1 would win the next one with its higher term.
    for start in 0.. {
        fleet.nodes[1..].iter_mut().for_each(Node::begin);
        fleet.nodes[1..].iter_mut().for_each(Node::await_ready);
        add_customer(&fleet.nodes[1], &format!("start-{start}"));
        if term(&fleet, 1) > last_term {
            break;
        }
        fleet.nodes[1..].iter_mut().for_each(Node::kill);
    }
    add_customer(&fleet.nodes[1], "later");
    fleet.nodes[1].serve("bravo.test", &server.route());
    fleet.nodes[0].process().signal("CONT");

    eventually("its name in `cluster status`", SOON, || {
        let status = fleet.nodes[2].admin(&["cluster", "status"]);
        status.contains("the state of mx1 differed within the last hour, and was replaced")
    });
    let series = "mxfleet_cluster_state_differs{peer=\"mx1\",status=\"replaced\"}";
    eventually("the metric", SOON, || fleet.nodes.iter().any(|node| node.metric(series) == 1.0));
    for round in ["running", "restarted"] {
        add_customer(&fleet.nodes[0], round);
        fleet.await_same_state();
        let one = &mut fleet.nodes[0];
        assert!(has_customer(one, "later") && !has_customer(one, "lost-0"), "{round}");
        let (to, text) = (["a@acme.test", "b@bravo.test"], message::text(1, 600));
        assert_eq!(one.client().deliver(&message::sender(1), &to, &text).code, 250);
        one.await_empty_queue(SOON);
        one.kill();
        one.restart();
    }
}
