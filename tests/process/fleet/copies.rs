//! Messages are copied to a second host before they are acknowledged.

use crate::support::fixtures::copies::{MESSAGES, count, deliver};
use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::sink::Sink;
use crate::support::{SOON, eventually};

#[test]
fn a_copy_is_deleted_after_delivery() {
    let (server, fleet) = (Sink::start(), Fleet::start(2));
    let [one, two] = &fleet.nodes[..] else { panic!("two nodes") };
    one.serve("acme.test", &server.route());
    one.admin(&["settings", "set", "spool.copies", "prefer"]);
    (1..=MESSAGES).for_each(|number| deliver(one, number, &["info@acme.test"]));
    assert!(count(one, "stored") >= MESSAGES as f64);
    eventually("all copies are deleted", SOON, || count(two, "released") >= MESSAGES as f64);
    eventually("none is left", SOON, || two.metric("mxfleet_message_copies") == 0.0);
    assert_eq!(server.count() as u64, MESSAGES);
}

#[test]
fn without_a_second_host_mail_is_accepted_only_if_copies_are_optional() {
    let (server, node) = (Sink::start(), Node::start());
    node.serve("acme.test", &server.route());
    node.admin(&["settings", "set", "spool.copies", "require"]);
    let refused = node.client().deliver("a@sender.test", &["info@acme.test"], b"Subject: x\r\n");
    assert_eq!(refused.code, 451, "{refused:?}");
    node.admin(&["settings", "set", "spool.copies", "prefer"]);
    deliver(&node, 1, &["info@acme.test"]);
    node.await_empty_queue(SOON);
    assert_eq!(server.received().iter().filter_map(|m| m.number()).collect::<Vec<_>>(), [1]);
}
