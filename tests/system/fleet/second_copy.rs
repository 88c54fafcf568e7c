//! Ordinary operations leave no message on one disk unnoticed.

use std::time::Duration;

use crate::support::fixtures::copies::{
    MESSAGES, Queue, await_line, count, deliver, lose, queued, sum,
};
use crate::support::fleet::assert_fails;
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

const UNCOPIED: &str = "mxfleet_messages_accepted_without_copy_total";

fn ok_to_stop(through: &Node, name: &str) {
    through.admin(&["host", "ok-to-stop", name, "--wait", "30s"]);
}

#[test]
fn mail_without_a_copy_is_counted_at_once_and_keeps_its_host_from_being_stopped() {
    let mut queue = Queue::start(3);
    queue.fleet.nodes[0].admin(&["settings", "set", "spool.copies", "prefer"]);
    ok_to_stop(&queue.fleet.nodes[0], "mx1");
    queue.fleet.nodes[1].kill();
    eventually("the missing vote", SOON, || {
        let output = queue.fleet.nodes[0].try_admin(&["host", "ok-to-stop", "mx1"]).stderr;
        String::from_utf8_lossy(&output).contains("no quorum without it, because mx2 is down")
    });
    queue.fleet.nodes[2].kill();
    queue.send(0, 1..=3);
    let one = &queue.fleet.nodes[0];
    assert_eq!((one.metric(UNCOPIED), one.metric("mxfleet_messages_without_copy")), (3.0, 3.0));
    assert_fails(&one.try_admin(&["host", "ok-to-stop", "mx1"]), "3 messages are on no other");

    (1..3).for_each(|host| queue.begin(host));
    ok_to_stop(&queue.fleet.nodes[1], "mx1");
    queue.send(0, 4..=MESSAGES);
    assert_eq!(
        queue.fleet.nodes[0].metric(UNCOPIED),
        3.0,
        "the restarted hosts get copies at once"
    );
    lose(&mut queue, 0, 1);
    queue.deliver_once(&[1, 2], MESSAGES);
}

#[test]
fn a_host_that_was_frozen_asks_the_fleet_before_it_delivers() {
    let mut queue = Queue::start(3);
    for (name, value) in [("host.lost_after", "10s"), ("spool.isolation_wait", "15s")] {
        queue.fleet.nodes[0].admin(&["settings", "set", name, value]);
    }
    queue.fleet.nodes[0].admin(&["settings", "set", "queue.retry_min", "30s"]);
    queue.send(0, 1..=10);
    // A message that is not parked at the freeze would be sent, as a marked duplicate.
    eventually("the first attempts", SOON, || {
        let list = queue.fleet.nodes[0].json(&["queue", "list"]);
        list.as_array().unwrap().iter().all(|entry| entry["recipients"][0]["attempts"] == 1)
    });
    std::thread::sleep(Duration::from_secs(3)); // they are parked after another second
    let updated = || sum(&queue.nodes(&[1, 2]), |node| count(node, "updated"));
    eventually("their states", SOON, || updated() >= 10.0);
    queue.fleet.nodes[0].process().signal("STOP");
    let others = queue.nodes(&[1, 2]);
    let taken_over = || sum(&others, |node| count(node, "taken_over"));
    eventually("the takeover", 2 * SOON, || taken_over() >= 10.0);
    std::thread::sleep(Duration::from_secs(25)); // the wait would be over, and the mail is due
    queue.open();
    queue.fleet.nodes[0].process().signal("CONT");
    await_line(&queue.fleet.nodes[0], "this host has returned");
    queue.deliver_once(&[0, 1, 2], 10);
}

#[test]
fn a_drain_goes_on_when_its_receiver_is_lost() {
    const MANY: u64 = 200;
    let mut queue = Queue::start(4);
    queue.fleet.nodes[0].admin(&["settings", "set", "host.lost_after", "10s"]);
    queue.send(0, 1..=MANY);
    queue.await_copies(&[1, 2, 3], MANY);
    let copies = |host: &usize| queue.fleet.nodes[*host].metric("mxfleet_message_copies");
    let receiver = (1..4).max_by(|one, other| copies(one).total_cmp(&copies(other))).unwrap();
    // It takes calls, so messages are handed over to it, but it never answers.
    let survivors: Vec<usize> = (0..4).filter(|host| *host != receiver).collect();
    queue.fleet.nodes[0].admin(&["host", "drain", "mx1"]);
    queue.fleet.nodes[receiver].process().signal("STOP");
    eventually("the transfer", 4 * SOON, || queued(&queue.nodes(&survivors[1..])) == MANY);
    queue.deliver_once(&survivors, MANY);
}

#[test]
fn an_operator_ends_the_isolation_of_a_message_without_a_quorum() {
    let mut queue = Queue::start(3);
    queue.send(0, 1..=2);
    queue.fleet.nodes[1..].iter_mut().for_each(Node::kill);
    let one = &queue.fleet.nodes[0];
    await_line(one, "waits in isolation");
    queue.open();
    one.admin(&["queue", "retry", one.json(&["queue", "list"])[1]["id"].as_str().unwrap()]);
    assert_eq!(queue.server.await_count(1, SOON)[0].number(), Some(2));
    assert!(one.admin(&["queue", "list"]).contains("isolated"), "the other one still waits");
    queue.deliver_once(&[0], 2);
    assert_eq!(count(one, "possible_duplicate"), 2.0);
}

#[test]
fn a_lost_host_returns_while_the_one_that_has_taken_over_its_mail_is_down() {
    let mut queue = Queue::start(3);
    queue.fleet.nodes[0].admin(&["settings", "set", "host.lost_after", "10s"]);
    queue.send(0, 1..=1);
    // With a new copy, the third host would show the takeover to the one that returns.
    queue.fleet.nodes[0].admin(&["domain", "set", "acme.test", "--copies", "off"]);
    queue.fleet.nodes[0].terminate();
    let has_it = |host: &usize| count(&queue.fleet.nodes[*host], "taken_over") > 0.0;
    eventually("the takeover", 2 * SOON, || [1, 2].iter().any(has_it));
    let (holder, third) = if has_it(&1) { (1, 2) } else { (2, 1) };
    queue.fleet.nodes[third].admin(&["settings", "set", "host.lost_after", "1h"]);
    queue.fleet.nodes[holder].terminate();
    queue.begin(0); // with `require`, it is ready only when it can make copies
    await_line(&queue.fleet.nodes[0], "this host has returned");
    eventually("a holder", SOON, || queue.fleet.nodes[third].is_ready());
    for host in [0, third] {
        queue.fleet.nodes[host].admin(&["domain", "set", "acme.test", "--copies", "require"]);
    }
    queue.send(0, 2..=2);
    queue.send(third, 3..=3);
    let isolated = |node: &Node| node.admin(&["queue", "list"]).matches("isolated").count();
    assert_eq!(isolated(&queue.fleet.nodes[0]), 1);
    queue.begin(holder);
    eventually("the end of the isolation", SOON, || isolated(&queue.fleet.nodes[0]) == 0);
    queue.deliver_once(&[0, 1, 2], 3);
}

#[test]
fn a_command_warns_only_if_a_host_with_a_copy_is_down() {
    let mut queue = Queue::start(3);
    queue.send(0, 1..=1);
    queue.await_copies(&[1, 2], 1);
    let holder = if queue.fleet.nodes[1].metric("mxfleet_message_copies") > 0.0 { 1 } else { 2 };
    let owner = &queue.fleet.nodes[0];
    owner.admin(&["settings", "set", "host.lost_after", "10m"]);
    eventually("the first attempt", SOON, || count(owner, "parked") > 0.0);
    queue.fleet.nodes[3 - holder].kill();
    queue.fleet.nodes[0].admin(&["queue", "hold", "--all", "--host", "mx1"]);
    queue.fleet.nodes[holder].kill();
    let released = queue.fleet.nodes[0].try_admin(&["queue", "release", "--all", "--host", "mx1"]);
    assert_fails(&released, "has not reached every host with a copy");
}

#[test]
fn a_delivery_that_hangs_during_an_isolation_delays_no_other_recipient() {
    let (at_dot, dots) = std::sync::mpsc::channel();
    let hanging = Sink::scripted(move |step| {
        if matches!(step, Step::Dot) {
            let (resume, resumed) = std::sync::mpsc::channel::<()>();
            at_dot.send(resume).unwrap();
            let _ = resumed.recv(); // until the test ends
        }
        Action::Default
    });
    let mut queue = Queue::start(3);
    queue.fleet.nodes[0].serve("beta.test", &hanging.route());
    deliver(&queue.fleet.nodes[0], 1, &["late@acme.test", "jane@beta.test"]);
    let _hang = dots.recv_timeout(SOON).unwrap();
    queue.send(0, 2..=2);
    queue.fleet.nodes[1..].iter_mut().for_each(Node::kill);
    await_line(&queue.fleet.nodes[0], "waits in isolation");
    (1..3).for_each(|host| queue.begin(host));
    queue.open();
    eventually("both messages", SOON, || {
        queue.fleet.nodes[0].try_admin(&["queue", "retry", "--all"]);
        queue.server.received().len() == 2
    });
}
