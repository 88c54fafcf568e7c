//! Bugs that all hosts have, injected with `MXFLEET_FAILPOINT`: other mail keeps flowing, and the
//! runbooks repair the fleet.

use std::time::Duration;

use crate::support::fixtures::copies::deliver;
use crate::support::fixtures::restarts::{configure, restart};
use crate::support::fleet::{Fleet, assert_fails, on_loopback};
use crate::support::load::{Load, Plan, tally};
use crate::support::node::{Node, Setup, http_get};
use crate::support::sink::Sink;
use crate::support::{SOON, eventually, free_address};

const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";
const HELD: &str = "held as a poison message";

fn with_failpoint(name: &str, failpoint: &str) -> Setup {
    let wrapper = vec!["env".into(), format!("MXFLEET_FAILPOINT={failpoint}")];
    Setup { wrapper, ..on_loopback(name) }
}

/// Three hosts with a failpoint, each of which receives mail for acme.test all the time.
struct Busy {
    fleet: Fleet,
    server: Sink,
    loads: Vec<Load>,
}

impl Busy {
    /// The numbers of each host's messages begin at a multiple of this.
    const NUMBERS: u64 = 1_000_000;

    fn start(failpoint: &str) -> Self {
        let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(|n| with_failpoint(n, failpoint)));
        let server = Sink::start();
        fleet.nodes[0].serve("acme.test", &server.route());
        fleet.await_same_state();
        let load = |(at, node): (u64, &Node)| {
            let (first, pause) = (at * Self::NUMBERS, Duration::from_millis(100));
            let plan = Plan { first, connections: 2, pause, ..Plan::to("jane@acme.test") };
            Load::start(node.smtp(), &plan)
        };
        let loads = (0..).zip(&fleet.nodes).map(load).collect();
        Self { fleet, server, loads }
    }

    /// Wait until each of these hosts has accepted and delivered more mail.
    fn await_flow(&self, hosts: &[usize]) {
        let counts = |host: usize| {
            let mut delivered = 0;
            self.server.each(|message| {
                delivered += usize::from(message.number().unwrap() / Self::NUMBERS == host as u64);
            });
            (self.loads[host].count(), delivered)
        };
        for &host in hosts {
            let before = counts(host);
            eventually(&format!("mail through mx{}", host + 1), SOON, || {
                let now = counts(host);
                now.0 > before.0 + 5 && now.1 > before.1 + 5
            });
        }
    }

    fn assert_nothing_is_lost(mut self) {
        let refused: Vec<_> = self.loads.iter().flat_map(Load::refused).collect();
        assert!(refused.iter().all(|reply| reply.code == 421), "{refused:?}");
        let acked: Vec<_> = self.loads.into_iter().flat_map(Load::stop).collect();
        for node in &mut self.fleet.nodes {
            if node.is_running() {
                node.deliver_all(SOON);
            }
        }
        eventually("all mail", SOON, || tally(&acked, &self.server, |_| 600).lost.is_empty());
    }
}

#[test]
fn mail_flows_after_a_command_has_panicked_and_the_runbook_repairs_the_fleet() {
    let mut busy = Busy::start("apply=fatal");
    let add = |node: &Node, id| node.try_admin(&["customer", "add", id, "--contact", "a@a.test"]);
    let has_stopped = |node: &Node| node.metric("mxfleet_raft_stopped") == 1.0;
    busy.fleet.nodes[0].serve("down.test", &free_address().to_string());
    deliver(&busy.fleet.nodes[0], 1, &["queued@down.test"]);

    assert!(!add(&busy.fleet.nodes[0], "fatal").status.success());
    // The last host may never learn that the command was committed.
    let stopped = || busy.fleet.nodes.iter().filter(|node| has_stopped(node)).count();
    eventually("the end of the quorum", SOON, || stopped() >= 2);
    busy.await_flow(&[0, 1, 2]);
    let node = busy.fleet.nodes.iter().find(|node| has_stopped(node)).unwrap();
    let status = node.admin(&["cluster", "status"]);
    assert!(status.contains("fatal") && status.contains("runbook RaftStopped"), "{status}");
    let (code, health) = http_get(node.http(), "/readyz").unwrap();
    assert!(code == 200 && health.contains("Raft has stopped"), "{code} {health}");
    assert_fails(&add(node, "bolt"), "Raft has stopped on this host");

    for node in &mut busy.fleet.nodes {
        node.kill();
        node.restart();
    }
    eventually("the same failure", SOON, || busy.fleet.nodes.iter().any(has_stopped));
    busy.await_flow(&[0, 1, 2]);

    // ops/runbooks/RaftStopped.md
    for (is_set, customer) in [(true, "bolt"), (false, "cask")] {
        for node in &mut busy.fleet.nodes {
            configure(node, "cluster", "skip_failed_commands", is_set);
            restart(node);
        }
        busy.fleet.await_leader();
        eventually("a change", SOON, || add(&busy.fleet.nodes[1], customer).status.success());
        busy.fleet.await_same_state();
        let has_saved =
            |node: &Node| node.metric("mxfleet_raft_snapshot_duration_seconds_count") > 0.0;
        eventually("snapshots", SOON, || !is_set || busy.fleet.nodes.iter().all(has_saved));
    }
    assert!(!busy.fleet.nodes.iter().any(has_stopped));
    assert!(!busy.fleet.nodes[2].admin(&["customer", "list"]).contains("fatal"));
    let returned = Sink::start();
    busy.fleet.nodes[0].admin(&["domain", "set", "down.test", "--route", &returned.route()]);
    busy.assert_nothing_is_lost();
    assert_eq!(returned.count(), 1);
}

/// Queue a message for poison@bolt.test on the first host, and let it end the node.
fn poison(fleet: &mut Fleet, server: &Sink) -> String {
    let node = &mut fleet.nodes[0];
    node.serve("bolt.test", &server.route());
    node.admin(&["domain", "set", "bolt.test", "--copies", "require"]);
    // Otherwise the node might end before it has replied.
    configure(node, "delivery", "paused", true);
    restart(node);
    let mut reply = node.client().command("NOOP");
    eventually("a holder", SOON, || {
        reply = node.client().deliver("a@sender.test", &["poison@bolt.test"], TEXT);
        reply.code == 250
    });
    configure(node, "delivery", "paused", false);
    assert!(node.terminate().success());
    crash(node);
    reply.line().rsplit(' ').next().unwrap().to_owned()
}

fn crash(node: &mut Node) {
    node.begin();
    eventually("a crash", SOON, || !node.is_running());
}

fn assert_only_poison(node: &Node, id: &str) {
    assert!(node.await_log(HELD).contains(id));
    assert_eq!(node.metric(&format!("mxfleet_spool_poison_message{{id=\"{id}\"}}")), 1.0);
    eventually("one held message", SOON, || {
        node.metric("mxfleet_spool_messages{state=\"held\"}") == 1.0
    });
    eventually("the log and the trace", SOON, || {
        let log = std::fs::read_to_string(node.log()).unwrap();
        let trace = node.try_admin(&["trace", id]).stdout;
        log.lines().any(|line| line.contains(HELD) && line.contains(id))
            && String::from_utf8_lossy(&trace).contains(HELD)
    });
}

#[test]
fn a_message_that_ends_the_node_three_times_is_held_and_the_runbook_delivers_it() {
    let (mut busy, server) = (Busy::start("deliver=poison"), Sink::start());
    let id = poison(&mut busy.fleet, &server);
    crash(&mut busy.fleet.nodes[0]);
    crash(&mut busy.fleet.nodes[0]);
    busy.fleet.nodes[0].restart();
    assert_only_poison(&busy.fleet.nodes[0], &id);
    busy.await_flow(&[0, 1, 2]);

    // ops/runbooks/PoisonMessage.md, with a program that no longer has the bug.
    busy.fleet.nodes[0].wrapper.clear();
    restart(&mut busy.fleet.nodes[0]);
    busy.await_flow(&[0]);
    assert_eq!(server.count(), 0);
    busy.fleet.nodes[0].admin(&["queue", "release", &id]);
    server.await_count(1, SOON);
    busy.assert_nothing_is_lost();
}

#[test]
fn the_holder_of_a_poison_message_continues_the_count() {
    let (mut busy, server) = (Busy::start("deliver=poison"), Sink::start());
    let id = poison(&mut busy.fleet, &server);
    // The owner reports two crashes before its third one.
    crash(&mut busy.fleet.nodes[0]);
    crash(&mut busy.fleet.nodes[0]);
    let others = &mut busy.fleet.nodes[1..];
    eventually("the crash of the holder", SOON, || {
        others[0].try_admin(&["host", "retire", "mx1", "--force"]);
        !others.iter_mut().all(Node::is_running)
    });
    let holder = others.iter_mut().position(|node| !node.is_running()).unwrap();
    others[holder].restart();
    assert_only_poison(&others[holder], &id);
    others[holder].admin(&["queue", "delete", &id, "--yes", "--host", others[holder].name()]);
    busy.await_flow(&[1, 2]);
}

#[test]
fn a_panic_in_a_session_ends_only_that_session() {
    let (fleet, server) = (Fleet::with(&[with_failpoint("mx1", "receive=poison")]), Sink::start());
    let node = &fleet.nodes[0];
    node.serve("acme.test", &server.route());
    let mut other = node.client();
    assert!(node.client().deliver("a@sender.test", &["poison@acme.test"], TEXT).is_closed());
    assert_eq!(other.deliver("a@sender.test", &["jane@acme.test"], TEXT).code, 250);
    assert_eq!(server.await_count(1, SOON)[0].to(), ["jane@acme.test"]);
    assert_eq!(node.metric("mxfleet_panics_total"), 1.0);
}
