//! Takeovers at awkward moments, and with further failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::support::dns::{NameServer, Software};
use crate::support::fixtures::copies::{
    MESSAGES, count, deferring, deliver, deliveries, queued, sum,
};
use crate::support::fixtures::incidents::TEXT;
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup};
use crate::support::pages::Visitor;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually, free_address};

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

    eventually("the takeover in `host show`", SOON, || {
        let shown = three.admin(&["host", "show", "mx1"]);
        shown.contains("took over 1 queued message from mx1")
            && shown.contains("1 may arrive twice")
    });
    // That concerns the operators. The public is told only whether mail flows.
    Visitor::operator(three, "read-only").get("/hosts/mx1").says("Takeovers");
    Visitor::at(three.http(), "").get("/").says("Availability").lacks("took over");
}

/// Five hosts. The first has queued messages, and the second their copies.
struct Queue {
    fleet: Fleet,
    server: Sink,
    is_down: Arc<AtomicBool>,
}

impl Queue {
    fn start() -> Self {
        let is_down = Arc::new(AtomicBool::new(true));
        let (server, fleet) = (Sink::with(deferring(&is_down)), Fleet::start(5));
        let one = &fleet.nodes[0];
        one.serve("acme.test", &server.route());
        one.admin(&["settings", "set", "spool.copies", "require"]);
        (1..=MESSAGES).for_each(|number| deliver(one, number, &["late@acme.test"]));
        let queue = Self { fleet, server, is_down };
        eventually("all copies", SOON, || queue.copies(&[1, 2, 3, 4]) == MESSAGES as f64);
        queue
    }

    fn nodes(&self, indexes: &[usize]) -> Vec<&Node> {
        indexes.iter().map(|index| &self.fleet.nodes[*index]).collect()
    }

    fn copies(&self, indexes: &[usize]) -> f64 {
        sum(&self.nodes(indexes), |node| node.metric("mxfleet_message_copies"))
    }

    /// Kill the second host, wait until others have its copies, and kill the first host.
    fn lose_owner_without_holder(&mut self) {
        self.fleet.nodes[1].kill();
        eventually("new copies", SOON, || self.copies(&[2, 3, 4]) == MESSAGES as f64);
        self.fleet.nodes[0].kill();
    }

    fn restart(&mut self, index: usize) {
        self.fleet.nodes[index].begin();
        self.fleet.nodes[index].await_ready();
    }

    /// Let these hosts deliver their mail, and check that each message has arrived once.
    fn deliver_once(&self, indexes: &[usize]) {
        self.is_down.store(false, Ordering::Relaxed);
        self.nodes(indexes).iter().for_each(|node| node.deliver_all(SOON));
        let all = (1..=MESSAGES).map(|number| ((Some(number), "late@acme.test".to_owned()), 1));
        assert_eq!(deliveries(&self.server), all.collect(), "each message once");
    }
}

/// Longer than a holder needs to find a lost owner, and to ask a host that hangs.
const TAKEOVER: Duration = Duration::from_secs(6);

#[test]
fn of_two_holders_that_take_over_at_the_same_time_one_delivers() {
    let mut queue = Queue::start();
    queue.lose_owner_without_holder();
    queue.restart(1);
    // Both wait for this host, so that their takeovers overlap.
    queue.fleet.nodes[4].process().signal("STOP");
    retire(&queue.fleet.nodes[2], "mx1");
    std::thread::sleep(TAKEOVER);
    queue.fleet.nodes[4].process().signal("CONT");
    eventually("the takeover", SOON, || queued(&queue.nodes(&[1, 2, 3, 4])) >= MESSAGES);
    queue.deliver_once(&[1, 2, 3, 4]);
}

#[test]
fn a_host_that_returns_learns_what_a_removed_host_has_taken_over() {
    let mut queue = Queue::start();
    queue.fleet.nodes[0].admin(&["settings", "set", "host.lost_after", "10s"]);
    queue.fleet.nodes[0].kill();
    let others = queue.nodes(&[1, 2, 3, 4]);
    eventually("the takeover", SOON, || queued(&others) == MESSAGES);
    queue.deliver_once(&[1, 2, 3, 4]);
    eventually("the releases", SOON, || queue.copies(&[1, 2, 3, 4]) == 0.0);

    queue.fleet.nodes[1].kill();
    retire(&queue.fleet.nodes[2], "mx2");
    let remove = ["cluster", "remove", "mx2", "--force"];
    eventually("its removal", SOON, || queue.fleet.nodes[2].try_admin(&remove).status.success());
    queue.restart(0);
    let is_lost = || queue.fleet.nodes[2].admin(&["host", "list"]).contains("lost");
    eventually("the return", SOON, || !is_lost());
    queue.deliver_once(&[0]);
}

#[test]
fn the_last_host_delivers_new_mail_at_once_and_copied_mail_after_the_isolation_wait() {
    let is_down = Arc::new(AtomicBool::new(true));
    let (server, mut fleet) = (Sink::with(deferring(&is_down)), Fleet::start(3));
    let [one, two, three] = &fleet.nodes[..] else { panic!("three nodes") };
    one.serve("acme.test", &server.route());
    one.admin(&["settings", "set", "queue.retry_min", "1h"]);
    deliver(one, 1, &["late@acme.test"]);
    let first = one.json(&["queue", "list"])[0]["id"].as_str().unwrap().to_owned();
    eventually("the result", SOON, || sum(&[two, three], |node| count(node, "updated")) > 0.0);
    one.admin(&["settings", "set", "spool.isolation_wait", "30s"]);
    fleet.nodes[1..].iter_mut().for_each(Node::kill);

    let one = &fleet.nodes[0];
    is_down.store(false, Ordering::Relaxed);
    // The host notices after 3 s that it is alone, and takes messages out of its queue after 10 s.
    std::thread::sleep(Duration::from_secs(4));
    one.retry_all();
    deliver(one, 2, &["late@acme.test"]);
    let numbers = || server.received().iter().filter_map(|one| one.number()).collect::<Vec<_>>();
    server.await_count(1, SOON);
    assert_eq!(numbers(), [2], "the others may be taking over the first one");
    let complaint = |arguments: &[&str]| {
        let arguments = [&["queue", "--host", one.name()], arguments].concat();
        String::from_utf8(one.try_admin(&arguments).stderr).unwrap()
    };
    eventually("the suspension", SOON, || one.admin(&["queue", "list"]).contains("isolated"));
    assert!(complaint(&["delete", &first]).contains("contact with the fleet"));
    eventually("the end of the wait", 3 * SOON, || {
        !one.admin(&["queue", "list"]).contains("isolated")
    });
    one.deliver_all(SOON);
    assert_eq!(numbers(), [2, 1]);
    assert_eq!(count(one, "possible_duplicate"), 1.0, "only the first one is marked");
}

#[test]
fn mail_that_is_taken_over_late_still_gets_its_delay_warning() {
    // Only an authenticated sender is warned.
    let spf = "@ TXT \"v=spf1 ip4:127.0.0.1 -all\"";
    let dns = NameServer::start(Software::Bind, &[("sender.test", spf)]);
    let setup = |name| Setup { dns: Some(dns.address()), ..on_loopback(name) };
    let (mut fleet, senders) = (Fleet::with(&["mx1", "mx2", "mx3"].map(setup)), Sink::start());
    let one = &fleet.nodes[0];
    one.serve("dead.test", &free_address().to_string());
    one.serve("sender.test", &senders.route());
    one.admin(&["settings", "set", "spool.copies", "require"]);
    fleet.await_same_state();
    let send = |node: &Node| node.client().deliver("a@sender.test", &["b@dead.test"], TEXT).code;
    assert_eq!(send(&fleet.nodes[0]), 250);
    fleet.nodes[0].kill();
    // The other hosts warn about younger messages first.
    assert_eq!([1, 2].map(|index| send(&fleet.nodes[index])), [250; 2]);
    let soon = ["settings", "set", "queue.warn_after", "1s"];
    eventually("a leader", SOON, || fleet.nodes[1].try_admin(&soon).status.success());
    senders.await_count(2, SOON);
    retire(&fleet.nodes[1], "mx1");
    senders.await_count(3, SOON);
}
