//! Leaders are killed and the quorum is lost. Acknowledged changes survive, and mail continues.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::support::fleet::{Fleet, assert_fails};
use crate::support::node::Node;
use crate::support::process::{stderr, with_clock_shifted_by};
use crate::support::sink::{Action, Sink, Step};
use crate::support::smtp::Reply;
use crate::support::writer::{Writer, customers};
use crate::support::{SOON, eventually, message};

const KILLS: usize = 6;

#[test]
fn killed_leaders_lose_no_acknowledged_write_and_repeat_none() {
    let mut fleet = Fleet::start(3);
    let writer = Writer::start(&fleet.nodes, "w");
    let mut pauses = Vec::new();
    for _ in 0..KILLS {
        let leader = fleet.await_leader();
        let before = writer.count();
        eventually("a write", SOON, || writer.count() > before);
        fleet.nodes[leader].kill();
        let killed = Instant::now();
        eventually("a write without the old leader", SOON, || {
            writer.resumed_after(killed).is_some()
        });
        pauses.push(writer.resumed_after(killed).unwrap());
        fleet.nodes[leader].restart();
    }
    let count = writer.count();
    let present = writer.stop();
    pauses.sort();
    println!(
        "{count} writes acknowledged; without a leader for {:?} (median), {:?} at most",
        pauses[KILLS / 2],
        pauses[KILLS - 1]
    );
    fleet.await_same_state();
    for node in &fleet.nodes {
        assert_eq!(customers(node, "w"), present, "{}", node.name());
    }
}

/// The reply to RCPT.
fn rcpt(node: &Node, recipient: &str) -> Reply {
    node.client().envelope("a@sender.test", &[recipient]).swap_remove(1)
}

/// Without a quorum, mail for known domains is accepted and delivered. Other domains get a
/// temporary rejection, since they may have been added meanwhile.
fn relays(node: &Node, sink: &Sink, number: u64) {
    let text = message::text(number, 600);
    eventually("a refusal that is not final", SOON, || {
        rcpt(node, "user@elsewhere.test").is(450, "4.3.2")
    });
    assert!(node.is_ready(), "a load balancer must not take every host out");
    let mut client = node.client();
    let reply = client.deliver(&message::sender(number), &["user@acme.test"], &text);
    assert_eq!(reply.code, 250, "{reply:?}");
    eventually("the message at the customer's server", SOON, || {
        sink.received().iter().any(|received| received.number() == Some(number))
    });
}

fn a_change_fails(node: &Node, customer: &str) {
    let done = node.try_admin(&["customer", "add", customer, "--contact", "ops@acme.test"]);
    assert_fails(&done, "no quorum");
    assert_fails(&done, "nothing was changed");
    // Other hosts may know the customer.
    let done = node.try_admin(&["domain", "add", "new.test", "--customer", "new", "--route", "mx"]);
    assert_fails(&done, "no quorum");
}

#[test]
fn the_last_node_of_three_relays_mail_and_rejects_changes() {
    let sink = Sink::start();
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].serve("acme.test", &sink.route());
    for node in &fleet.nodes {
        let known = || node.json(&["domain", "list"]).as_array().unwrap().len() == 1;
        eventually("the domain everywhere", SOON, known);
    }
    // The leader is killed, and one follower hangs.
    let leader = fleet.await_leader();
    let (silent, survivor) = ((leader + 1) % 3, (leader + 2) % 3);
    fleet.nodes[silent].process().signal("STOP");
    fleet.nodes[leader].kill();
    // The killed leader may have logged the change, so its outcome is unknown unless the node
    // already knows that there is no leader.
    let done = fleet.nodes[survivor].try_admin(&["customer", "remove", "nobody"]);
    let words = stderr(&done);
    let honest = ["unknown; retry with the same request ID", "nothing was changed"];
    assert!(!done.status.success() && honest.iter().any(|h| words.contains(h)), "{words}");
    relays(&fleet.nodes[survivor], &sink, 1);
    eventually("no leader", SOON, || fleet.status(survivor)["leader"].is_null());
    a_change_fails(&fleet.nodes[survivor], "never");

    fleet.nodes[silent].kill();
    a_change_fails(&fleet.nodes[survivor], "never");
    relays(&fleet.nodes[survivor], &sink, 2);

    // After a restart, only the last applied state is available.
    fleet.nodes[survivor].kill();
    fleet.nodes[survivor].restart();
    relays(&fleet.nodes[survivor], &sink, 3);
    a_change_fails(&fleet.nodes[survivor], "never");
    let status = fleet.status(survivor);
    assert!(status["leader"].is_null(), "{status:#}");

    fleet.nodes[leader].restart();
    fleet.nodes[silent].restart();
    fleet.await_leader();
    fleet.await_same_state();
    assert!(customers(&fleet.nodes[leader], "never").is_empty());
    fleet.nodes[survivor].admin(&["customer", "add", "now", "--contact", "ops@acme.test"]);
}

#[test]
fn a_clock_that_is_ten_days_ahead_after_a_restart_expires_nothing() {
    let is_busy = Arc::new(AtomicBool::new(true));
    let busy = Arc::clone(&is_busy);
    let sink = Sink::scripted(move |step| match step {
        Step::Rcpt(_) if busy.load(Ordering::SeqCst) => Action::Reply("450 4.2.1 busy".to_owned()),
        _ => Action::Default,
    });
    for (number, size) in [(1, 1), (2, 3)] {
        is_busy.store(true, Ordering::SeqCst);
        let mut fleet = Fleet::start(size);
        let host = (fleet.await_leader() + 1) % size;
        let node = &mut fleet.nodes[host];
        node.serve("acme.test", &sink.route());
        for (name, value) in [("queue.retry_min", "1s"), ("queue.retry_max", "1s")] {
            node.admin(&["settings", "set", name, value]);
        }
        let text = message::text(number, 600);
        let reply = node.client().deliver(&message::sender(number), &["user@acme.test"], &text);
        assert_eq!(reply.code, 250, "{reply:?}");
        node.kill();
        node.wrapper = with_clock_shifted_by("+10d");
        node.restart();
        // Both expiry and retries run once a second.
        let log = || std::fs::read_to_string(node.delivery_log()).unwrap();
        let tries = || log().matches("status=deferred").count();
        let before = tries();
        eventually("attempts", SOON, || tries() >= before + 4 || node.queued() == 0);
        assert_eq!(node.queued(), 1, "{}", log());
        is_busy.store(false, Ordering::SeqCst);
        eventually("the message at the customer's server", SOON, || {
            sink.received().iter().any(|received| received.number() == Some(number))
        });
    }
}

#[test]
fn a_new_route_applies_on_every_node() {
    let (old, new) = (Sink::start(), Sink::start());
    let fleet = Fleet::start(3);
    fleet.nodes[0].serve("acme.test", &old.route());
    let know = |route: &str| {
        fleet.nodes.iter().all(|node| {
            let domain = node.try_admin(&["--output", "json", "domain", "show", "acme.test"]);
            String::from_utf8_lossy(&domain.stdout).contains(route)
        })
    };
    eventually("the domain everywhere", SOON, || know(&old.route()));
    fleet.nodes[1].admin(&["domain", "set", "acme.test", "--route", &new.route()]);
    let mut clients: Vec<_> = fleet.nodes.iter().map(Node::client).collect();
    eventually("the route everywhere", SOON, || know(&new.route()));
    for (number, client) in (1..).zip(&mut clients) {
        let text = message::text(number, 600);
        let reply = client.deliver(&message::sender(number), &["user@acme.test"], &text);
        assert_eq!(reply.code, 250, "{reply:?}");
    }
    new.await_count(3, SOON);
    assert_eq!(old.count(), 0);
}

#[test]
fn a_normal_restart_logs_no_errors() {
    let mut fleet = Fleet::start(3);
    for _ in 0..3 {
        let host = (fleet.await_leader() + 1) % 3;
        fleet.nodes[host].terminate();
        std::thread::sleep(Duration::from_secs(1)); // the others call it meanwhile
        fleet.nodes[host].restart();
    }
    fleet.await_same_state();
    for node in &fleet.nodes {
        let log = std::fs::read_to_string(node.log()).unwrap();
        for error in [" ERROR ", "refused on the cluster port"] {
            assert!(!log.contains(error), "{}: {log}", node.name());
        }
    }
}
