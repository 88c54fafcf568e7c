//! Messages are copied to a second host before they are acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::fixtures::copies::{MESSAGES, await_line, count, deliver};
use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};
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

#[test]
fn a_host_answers_others_until_its_last_transaction_has_ended() {
    let is_hanging = Arc::new(AtomicBool::new(false));
    let hanging = Arc::clone(&is_hanging);
    let server = Sink::scripted(move |step| {
        if matches!(step, Step::Rcpt(to) if to.contains("slow")) {
            hanging.store(true, Ordering::Relaxed);
            eventually("the end of the test", SOON, || !hanging.load(Ordering::Relaxed));
        }
        Action::Default
    });
    let mut fleet = Fleet::start(2);
    fleet.nodes[0].serve("acme.test", &server.route());
    fleet.nodes[0].admin(&["settings", "set", "spool.copies", "require"]);
    fleet.await_same_state();
    let [one, two] = &mut fleet.nodes[..] else { panic!("two nodes") };
    deliver(two, 1, &["slow@acme.test"]);
    eventually("the delivery", SOON, || is_hanging.load(Ordering::Relaxed));
    two.process().signal("TERM");
    await_line(two, "shutting down");
    deliver(one, 2, &["info@acme.test"]); // it needs a copy on the host that stops
    is_hanging.store(false, Ordering::Relaxed);
    eventually("the stop", SOON, || !two.is_running());
}
