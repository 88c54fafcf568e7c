//! Disks that fail or are slow for a while, under a running node.

use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::process::Process;
use crate::support::{SOON, eventually, free_address, message};

/// Injects `fault` into the syncs of a node, until the returned process ends.
fn impair_syncs(node: &mut Node, fault: &str) -> Process {
    let (id, inject) = (node.process().id().to_string(), format!("inject=fsync,fdatasync:{fault}"));
    let words =
        ["strace", "-f", "-o/dev/null", "-etrace=fsync,fdatasync", "-e", &inject, "-p", &id];
    let tracer = Process::start(&words.map(str::to_owned), &node.folder().join("strace.log"));
    eventually("strace has attached", SOON, || tracer.output().contains("attached"));
    tracer
}

#[test]
fn a_node_whose_raft_has_stopped_exits_when_its_disk_works_again() {
    let mut fleet = Fleet::start(3);
    let follower = (fleet.await_leader() + 1) % 3;
    let mut tracer = impair_syncs(&mut fleet.nodes[follower], "error=EIO");
    fleet.nodes[(follower + 1) % 3].serve("acme.test", &free_address().to_string());
    let node = &mut fleet.nodes[follower];
    eventually("Raft stops", SOON, || node.metric("mxfleet_raft_stopped") == 1.0);
    tracer.signal("TERM");
    tracer.wait();
    eventually("the node exits", 2 * SOON, || !node.is_running());
    assert!(node.process().output().contains("the disk works again"));
    node.begin();
    node.await_ready();
    node.serve("bolt.test", &free_address().to_string());
}

#[test]
fn a_slow_holder_is_tried_last() {
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].serve("acme.test", &free_address().to_string());
    let send = |node: &Node, number| {
        let text = message::text(number, 300_000);
        assert_eq!(node.client().deliver("a@sender.test", &["jane@acme.test"], &text).code, 250);
    };
    let stored = |node: &Node| node.metric("mxfleet_message_copies");
    send(&fleet.nodes[0], 0);
    eventually("the first copy", SOON, || fleet.nodes.iter().any(|node| stored(node) == 1.0));
    let (slow, other) = if stored(&fleet.nodes[1]) == 1.0 { (1, 2) } else { (2, 1) };
    let _tracer = impair_syncs(&mut fleet.nodes[slow], "delay_enter=5s");
    for number in 1..=3 {
        send(&fleet.nodes[0], number);
    }
    eventually("copies on the other host", SOON, || stored(&fleet.nodes[other]) >= 2.0);
}
