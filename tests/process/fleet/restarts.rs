//! Restarts and a pause of deliveries keep mail in the queue.

use crate::support::fixtures::copies::deliver;
use crate::support::fixtures::restarts::{configure, restart};
use crate::support::node::{Node, Setup};
use crate::support::sink::Sink;
use crate::support::{SOON, free_address};

#[test]
fn kills_hold_no_message_that_waits_for_its_server() {
    let silent = std::net::TcpListener::bind(free_address()).unwrap();
    let (mut node, server) = (Node::start(), Sink::start());
    node.serve("acme.test", &silent.local_addr().unwrap().to_string());
    deliver(&node, 1, &["jane@acme.test"]);
    for _ in 0..5 {
        let _connection = silent.accept().unwrap();
        assert_eq!(node.metric("mxfleet_spool_messages{state=\"held\"}"), 0.0);
        node.kill();
        node.restart();
    }
    drop(silent);
    node.admin(&["domain", "set", "acme.test", "--route", &server.route()]);
    node.deliver_all(SOON);
    assert_eq!(server.count(), 1);
}

#[test]
fn a_paused_node_queues_mail_for_its_operator() {
    let (mut node, server) = (Node::stopped(&Setup::default()), Sink::start());
    configure(&node, "delivery", "paused", true);
    node.restart();
    node.serve("acme.test", &server.route());
    node.serve("bolt.test", &server.route());
    deliver(&node, 1, &["jane@acme.test"]);
    restart(&mut node);
    deliver(&node, 2, &["joe@bolt.test"]);
    node.admin(&["queue", "hold", "--domain", "acme.test"]);
    let retry = node.try_admin(&["queue", "retry", "--all"]);
    assert!(String::from_utf8_lossy(&retry.stderr).contains("delivery.paused"), "{retry:?}");
    assert_eq!((node.metric("mxfleet_delivery_paused"), server.connections()), (1.0, 0));
    configure(&node, "delivery", "paused", false);
    restart(&mut node);
    assert_eq!(server.await_count(1, SOON)[0].to(), ["joe@bolt.test"]);
    assert_eq!(node.metric("mxfleet_spool_messages{state=\"held\"}"), 1.0);
}
