//! Takeovers at awkward moments, and with further failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use rustix::process::{Pid, Signal, kill_process};

use super::copies::{MESSAGES, count, deferring, deliver, deliveries, queued, sum};
use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

/// Let the other hosts deliver the mail of this one.
fn retire(through: &Node, name: &str) {
    let retire = ["host", "retire", name, "--force"];
    eventually("a leader", SOON, || through.try_admin(&retire).status.success());
}

#[test]
fn a_waiting_message_is_named_if_its_host_is_lost_as_soon_as_it_has_sent_it() {
    // The process that the server kills when it has a message. Before, it defers all.
    let victim = Arc::new(AtomicI32::new(0));
    let pid = Arc::clone(&victim);
    let server = Sink::scripted(move |step| match step {
        Step::Rcpt(_) if pid.load(Ordering::SeqCst) == 0 => Action::Reply("450 4.2.1 later".into()),
        Step::Dot => {
            if let pid @ 1.. = pid.swap(-1, Ordering::SeqCst) {
                kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
            }
            Action::Default
        }
        _ => Action::Default,
    });
    let mut fleet = Fleet::start(3);
    let pid = fleet.nodes[0].process().id().cast_signed();
    let [one, two, three] = &fleet.nodes[..] else { panic!("three nodes") };
    one.serve("acme.test", &server.route());
    one.admin(&["settings", "set", "queue.retry_min", "1h"]);
    one.admin(&["settings", "set", "spool.copies", "require"]);
    deliver(one, 1, &["late@acme.test"]);
    let others = [two, three];
    eventually("the first result", SOON, || sum(&others, |node| count(node, "updated")) > 0.0);

    victim.store(pid, Ordering::SeqCst);
    one.try_admin(&["queue", "retry", "--all", "--host", "mx1"]); // it may not reply any more
    server.await_count(1, SOON);
    retire(two, "mx1");
    eventually("the takeover", SOON, || sum(&others, |node| count(node, "taken_over")) == 1.0);
    let named = || sum(&others, |node| count(node, "possible_duplicate"));
    eventually("the possible duplicate", SOON, || named() == 1.0);
}
