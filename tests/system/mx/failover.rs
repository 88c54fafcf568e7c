//! The MX names of a lost host move by themselves in Knot, and return.

use std::time::Duration;

use crate::support::dns::{DnsOptions, NameServer, Software, tsig_key};
use crate::support::eventually;
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup};

const NAMES: [&str; 3] = ["mx-a.relay.test", "mx-b.relay.test", "mx-c.relay.test"];
/// Detection, failover and DNS on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

fn address(host: usize) -> String {
    format!("127.0.0.1{host}")
}

/// Three hosts with one name each, and a customer for each pair of names.
fn fleet() -> (Fleet, NameServer) {
    let key = tsig_key("mxfleet");
    let options = DnsOptions { key: Some(key.clone()), copies: None };
    let server = NameServer::with(Software::Knot, &[("relay.test", "www A 127.0.0.99")], &options);
    let setup = |name| Setup { tsig_key: Some(key.clone()), ..on_loopback(name) };
    let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
    fleet.await_voters(3);
    let node = &fleet.nodes[0];
    for (name, value) in [
        ("mx.zone", "relay.test"),
        ("mx.dns_primary", &server.address().to_string()),
        ("mx.ttl_during_move", "1s"),
        ("mx.ttl", "2s"),
        ("host.lost_after", "10s"),
        ("mx.failover_after", "2s"),
    ] {
        node.admin(&["settings", "set", name, value]);
    }
    for host in 1..=3 {
        node.admin(&["host", "set", &format!("mx{host}"), "--address", &address(host)]);
    }
    for (name, host) in NAMES.iter().zip(1..) {
        node.admin(&["name", "add", name, "--host", &format!("mx{host}")]);
    }
    for name in NAMES {
        eventually(name, TIMEOUT, || node.json(&["name", "show", name])["state"] == "active");
    }
    for (customer, [one, other]) in [("ab", [0, 1]), ("bc", [1, 2]), ("ac", [0, 2])] {
        node.admin(&["customer", "add", customer, "--contact", "ops@example.test"]);
        let names = format!("{},{}", NAMES[one], NAMES[other]);
        node.admin(&["customer", "set", customer, "--names", &names]);
    }
    (fleet, server)
}

fn await_wait(node: &Node, name: &str, words: &str) {
    eventually(words, TIMEOUT, || {
        node.json(&["name", "show", name])["waits_for"].as_str().is_some_and(|t| t.contains(words))
    });
}

#[test]
fn the_name_of_a_killed_leader_leaves_and_returns() {
    let (mut fleet, server) = fleet();
    let lost = fleet.await_leader();
    let (name, home, other) = (NAMES[lost], address(lost + 1), (lost + 1) % 3);
    fleet.nodes[lost].kill();
    eventually("the name leaves", TIMEOUT, || server.ask(name, "A") != home);
    let node = &fleet.nodes[other];
    await_wait(node, name, &format!("mx{} to recover", lost + 1));
    let mut addresses = NAMES.map(|name| server.ask(name, "A")).to_vec();
    addresses.sort();
    addresses.dedup();
    assert_eq!(addresses.len(), 2, "{addresses:?}");
    let list = node.admin(&["name", "list"]);
    assert!(list.contains("warning: 1 customer will have two MX names on mx"), "{list}");
    assert_eq!(node.metric("mxfleet_customers_on_one_host"), 1.0);
    let plan = node.admin(&["name", "rebalance", "--dry-run"]);
    assert!(plan.contains("gets no MX name now: it does not answer"), "{plan}");

    fleet.nodes[lost].begin();
    eventually("the name returns", TIMEOUT, || server.ask(name, "A") == home);
    let node = &fleet.nodes[other];
    eventually("it is active", TIMEOUT, || node.json(&["name", "show", name])["state"] == "active");
    assert_eq!(node.metric("mxfleet_customers_on_one_host"), 0.0);
    assert_eq!(server.ask("www.relay.test", "A"), "127.0.0.99");
    fleet.await_same_state();
}

#[test]
fn a_host_without_a_quorum_takes_no_names() {
    let (mut fleet, server) = fleet();
    fleet.nodes[0].admin(&["settings", "set", "mx.failover_after", "1h"]);
    fleet.nodes[2].kill();
    await_wait(&fleet.nodes[0], NAMES[2], "its failover from lost host mx3 at");
    fleet.nodes[0].admin(&["settings", "set", "mx.failover_after", "20s"]);
    fleet.nodes[1].kill();
    await_wait(&fleet.nodes[0], NAMES[2], "a quorum");
    assert_eq!(NAMES.map(|name| server.ask(name, "A")), [1, 2, 3].map(address));
    fleet.nodes[1].begin();
    eventually("the name leaves", TIMEOUT, || server.ask(NAMES[2], "A") != address(3));
}
