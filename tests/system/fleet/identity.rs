//! A host is the same at a new address, and only one process can be that host.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::dns::{NameServer, Software};
use crate::support::fixtures::copies::{deferring, deliver, deliveries};
use crate::support::fleet::{Fleet, assert_fails, assert_succeeds, on_loopback, token};
use crate::support::node::{Node, Setup};
use crate::support::process::output;
use crate::support::sink::Sink;
use crate::support::{SOON, eventually, free_address};

const CLONES_REFUSED: &str = "mxfleet_cluster_peers_refused_total{reason=\"clone\"}";

/// Copy the data of a running node to the new folder `to`, as a snapshot of its machine does.
pub(super) fn copy_disk(node: &mut Node, to: &Path) {
    let data = node.folder().join("data");
    node.process().signal("STOP");
    output("cp", &["-a", data.to_str().unwrap(), to.to_str().unwrap()]);
    node.process().signal("CONT");
}

/// Wait until a change is possible through this node.
pub(super) fn add_customer(node: &Node, id: &str) {
    eventually(&format!("the customer {id}"), SOON, || {
        node.try_admin(&["customer", "add", id, "--contact", "ops@other.test"]);
        has_customer(node, id)
    });
}

pub(super) fn has_customer(node: &Node, id: &str) -> bool {
    node.try_admin(&["customer", "show", id]).status.success()
}

/// Change the cluster's addresses for the next start.
fn configure(node: &Node, listen: SocketAddr, advertise: &str) {
    let text = std::fs::read_to_string(node.config()).unwrap();
    let (before, rest) = text.split_once("[cluster]\n").unwrap();
    let after = &rest[rest.find("\n[").unwrap()..];
    let cluster = format!("[cluster]\nlisten = \"{listen}\"\nadvertise = \"{advertise}\"");
    std::fs::write(node.config(), [before, &cluster, after].concat()).unwrap();
}

/// Start a clone of a host, and check that it stops and that the fleet reports it.
fn assert_clone_is_refused(fleet: &mut Fleet, index: usize, has_same_address: bool) {
    let refused = |fleet: &mut Fleet| -> f64 {
        let running = fleet.nodes.iter_mut().filter_map(|node| node.is_running().then_some(node));
        running.map(|node| node.metric(CLONES_REFUSED)).sum()
    };
    let before = refused(fleet);
    let original = &mut fleet.nodes[index];
    let mut clone = Node::stopped(&on_loopback(original.name()));
    copy_disk(original, &clone.folder().join("data"));
    if has_same_address {
        configure(&clone, clone.cluster(), &original.cluster().to_string());
    }
    clone.begin();
    let (status, log) = (clone.process().wait(), clone.process().output());
    assert_eq!(status.code(), Some(78), "systemd must not restart it: {log}");
    let (name, address) = (original.name(), original.cluster());
    assert!(
        log.contains(&format!("another process already runs as {name}, at {address}")),
        "{log}"
    );
    assert!(!log.contains("accepts mail"), "{log}");
    assert!(original.is_ready());
    assert!(refused(fleet) > before);
}

#[test]
fn a_clone_stops_before_it_touches_mail_and_the_original_keeps_running() {
    let is_down = Arc::new(AtomicBool::new(true));
    let server = Sink::with(deferring(&is_down));
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].admin(&["settings", "set", "queue.retry_min", "1h"]);
    fleet.nodes[0].serve("acme.test", &server.route());
    fleet.nodes[0].serve("bravo.test", &server.route());
    fleet.await_same_state();
    for (number, node) in (1..).zip(&fleet.nodes) {
        deliver(node, number, &["late@acme.test", "late@bravo.test"]);
    }
    let leader = fleet.await_leader();
    for index in [leader, (leader + 1) % 3] {
        assert_clone_is_refused(&mut fleet, index, false);
        assert_clone_is_refused(&mut fleet, index, true);
    }
    add_customer(&fleet.nodes[leader], "later");
    fleet.await_same_state();
    for (node, member) in fleet.nodes.iter().zip(fleet.status(0)["members"].as_array().unwrap()) {
        assert_eq!(member["address"], node.cluster().to_string());
    }
    is_down.store(false, Ordering::Relaxed);
    fleet.nodes.iter().for_each(|node| node.deliver_all(SOON));
    assert_eq!(deliveries(&server).into_values().collect::<Vec<_>>(), [1; 6]);
}

#[test]
fn a_clone_is_refused_in_a_fleet_of_two_hosts_even_if_the_other_one_is_down() {
    let mut fleet = Fleet::start(2);
    assert_clone_is_refused(&mut fleet, 0, false);
    fleet.nodes[1].kill();
    assert_clone_is_refused(&mut fleet, 0, false);
    assert_clone_is_refused(&mut fleet, 0, true);
}

#[test]
fn a_clone_that_was_admitted_while_the_original_was_frozen_stops_when_that_resumes() {
    let mut fleet = Fleet::start(3);
    let mut clone = Node::stopped(&on_loopback("mx3"));
    copy_disk(&mut fleet.nodes[2], &clone.folder().join("data"));
    fleet.nodes[2].process().signal("STOP");
    clone.restart();
    add_customer(&clone, "meanwhile");
    fleet.nodes[2].process().signal("CONT");
    assert!(!clone.process().wait().success());
    assert!(clone.process().output().contains("another process already runs as mx3"));
    add_customer(&fleet.nodes[2], "later");
    let address = fleet.nodes[2].cluster().to_string();
    eventually("its address", SOON, || fleet.status(0)["members"][2]["address"] == address);
}

#[test]
fn a_host_that_is_killed_and_started_at_once_is_no_clone() {
    let mut fleet = Fleet::start(3);
    for (round, moves) in [false, true, true].into_iter().enumerate() {
        let leader = fleet.await_leader();
        let node = &mut fleet.nodes[(leader + round / 2) % 3];
        if moves {
            let address = free_address();
            configure(node, address, &address.to_string());
        }
        node.kill();
        node.restart();
        add_customer(node, &format!("round-{round}"));
        assert!(fleet.nodes.iter().all(|node| node.metric(CLONES_REFUSED) == 0.0));
    }
}

#[test]
fn hosts_find_each_other_through_the_one_that_has_kept_its_address() {
    let mut fleet = Fleet::start(5);
    // The one that stays misses a change, so that it cannot be elected.
    fleet.nodes[4].kill();
    add_customer(&fleet.nodes[0], "before");
    fleet.await_same_state();
    let moved: Vec<SocketAddr> = (0..4).map(|_| free_address()).collect();
    for (node, address) in fleet.nodes.iter_mut().zip(&moved) {
        node.kill();
        configure(node, *address, &address.to_string());
    }
    fleet.nodes.iter_mut().for_each(Node::begin);
    fleet.nodes.iter_mut().for_each(Node::await_ready);
    add_customer(&fleet.nodes[4], "after");
    eventually("the new addresses in the hosts table", SOON, || {
        let members = &fleet.status(4)["members"];
        moved.iter().enumerate().all(|(index, at)| members[index]["address"] == at.to_string())
    });
}

#[test]
fn hosts_that_advertise_names_find_each_other_when_all_have_new_addresses() {
    let zone = |ip: &str| format!("mx1 A {ip}\nmx2 A {ip}\nmx3 A {ip}\n");
    let mut names = NameServer::start(Software::Bind, &[("pods.test", &zone("127.0.0.1"))]);
    let dns = Some(names.address());
    let setup = |name| Setup { dns, ..on_loopback(name) };
    let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
    let name_of = |node: &Node| format!("{}.pods.test:{}", node.name(), node.cluster().port());
    let restart_at = |fleet: &mut Fleet, ip: [u8; 4]| {
        for node in &mut fleet.nodes {
            node.kill();
            configure(node, (ip, node.cluster().port()).into(), &name_of(node));
        }
        fleet.nodes.iter_mut().for_each(Node::begin);
        fleet.nodes.iter_mut().for_each(Node::await_ready);
    };
    restart_at(&mut fleet, [127, 0, 0, 1]);
    eventually("the names in the hosts table", SOON, || {
        let members = &fleet.status(0)["members"];
        fleet.nodes.iter().enumerate().all(|(at, node)| members[at]["address"] == name_of(node))
    });
    fleet.await_same_state();

    // DNS follows only when the hosts run again.
    restart_at(&mut fleet, [127, 0, 0, 2]);
    names.replace("pods.test", &zone("127.0.0.2"));
    add_customer(&fleet.nodes[0], "after");
    fleet.await_same_state();

    let (new, secret) = (Node::stopped(&setup("mx4")), token(&fleet.nodes[0], "mx4"));
    let join = |peer: &str| new.offline(&["cluster", "join", "--peer", peer], &secret);
    assert_fails(&join("typo.pods.test:4190"), "typo.pods.test has no address");
    assert_succeeds("a join by name", &join(&name_of(&fleet.nodes[1])));
}
