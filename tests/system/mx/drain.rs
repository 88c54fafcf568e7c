//! A drained host transfers its queue to the others. Despite crashes nothing is lost or duplicated.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::support::fleet::{Fleet, assert_fails};
use crate::support::load::{Load, Plan, tally};
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually};
use serde_json::Value;

/// How long a drain may take here.
const DRAIN: Duration = Duration::from_secs(600);

/// Messages queued on the host; 100,000 are asked for before a release.
fn messages() -> u64 {
    std::env::var("MXFLEET_DRAIN_MESSAGES").map_or(2000, |count| count.parse().unwrap())
}

/// A customer's server that takes mail once it is open.
fn customer() -> (Sink, Arc<AtomicBool>) {
    let open = Arc::new(AtomicBool::new(false));
    let is_open = Arc::clone(&open);
    let sink = Sink::scripted(move |step| match step {
        Step::Rcpt(_) if !is_open.load(Ordering::SeqCst) => Action::Reply("450 4.2.1 later".into()),
        _ => Action::Default,
    });
    (sink, open)
}

fn bytes(number: u64) -> usize {
    if number.is_multiple_of(97) { 300_000 } else { 600 }
}

fn host(node: &Node, name: &str) -> Value {
    node.json(&["host", "show", name])
}

/// A node of the fleet that answers, and is not the first.
fn other(fleet: &Fleet) -> &Node {
    fleet.nodes[1..].iter().find(|node| node.is_ready()).unwrap()
}

fn left(fleet: &Fleet) -> Option<u64> {
    host(other(fleet), "mx1")["drain"]["mail_left"].as_u64()
}

/// Wait until this percentage of the queue is transferred.
fn await_share(fleet: &Fleet, percent: u64) {
    let mark = messages() - messages() * percent / 100;
    let start = Instant::now();
    while left(fleet).is_none_or(|left| left > mark) {
        assert!(start.elapsed() < DRAIN, "{percent}%: {:?} left", left(fleet));
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_drain_survives_crashes_of_the_drained_node_and_the_leader() {
    drain_with_crashes("off", |shares| {
        assert!(shares.iter().all(|share| *share > messages() / 8), "spread by load: {shares:?}");
    });
}

#[test]
fn a_drain_that_uses_copies_survives_the_same_crashes() {
    drain_with_crashes("prefer", |shares| {
        // Most copies are on one host. The others received the rest during the crashes, and copies
        // while that host was slow.
        assert!(shares.iter().max() > Some(&(messages() * 2 / 5)), "{shares:?}");
    });
}

fn drain_with_crashes(copies: &str, check: impl Fn(&[u64])) {
    let (sink, open) = customer();
    let mut fleet = Fleet::start(4);
    fleet.nodes[1].admin(&["settings", "set", "spool.copies", copies]);
    fleet.await_same_state();
    for name in ["queue.retry_min", "queue.retry_max"] {
        fleet.nodes[1].admin(&["settings", "set", name, "1h"]);
    }
    fleet.nodes[1].serve("acme.test", &sink.route());
    let pause = Duration::ZERO;
    let plan = Plan { bytes, pause, end: messages(), ..Plan::to("user@acme.test") };
    let acked = Load::start(fleet.nodes[0].smtp(), &plan).finish();
    assert_eq!(fleet.nodes[0].queued(), messages());
    let start = Instant::now();
    fleet.nodes[1].admin(&["host", "drain", "mx1", "--deadline", "1h"]);
    await_share(&fleet, 10);
    let greeting = Smtp::open(fleet.nodes[0].smtp()).unwrap().reply();
    assert!(greeting.is(421, "4.3.2"), "{greeting:?}");
    fleet.nodes[0].kill();
    fleet.nodes[0].begin();
    await_share(&fleet, 40);
    let leader = fleet.await_leader();
    fleet.nodes[leader].kill();
    fleet.nodes[leader].begin();
    await_share(&fleet, 60);
    fleet.nodes[0].kill();
    fleet.nodes[0].begin();
    eventually("the host is retired", DRAIN, || host(other(&fleet), "mx1")["state"] == "retired");
    println!("{} messages in {:?}", messages(), start.elapsed());
    assert_eq!(fleet.nodes[0].queued(), 0);
    eventually("the greeting of a retired host", SOON, || {
        Smtp::open(fleet.nodes[0].smtp()).unwrap().reply().is(521, "5.3.2")
    });
    let status = fleet.status(1);
    let members = status["members"].as_array().unwrap();
    let mx1 = members.iter().find(|member| member["name"] == "mx1").unwrap();
    assert_eq!(mx1["role"], "learner", "it votes no more: {status:#}");
    // What was about to be handed over when somebody died is decided a moment later.
    let (mut shares, retired) = (Vec::new(), Instant::now());
    while shares.iter().sum::<u64>() != messages() {
        assert!(retired.elapsed() < 4 * SOON, "not each message is in one queue: {shares:?}");
        std::thread::sleep(Duration::from_millis(500));
        shares = fleet.nodes[1..].iter().map(Node::queued).collect();
    }
    check(&shares);
    open.store(true, Ordering::SeqCst);
    for node in &fleet.nodes[1..] {
        node.deliver_all(DRAIN);
    }
    let tally = tally(&acked, &sink, bytes);
    assert_eq!((tally.lost.len(), tally.duplicated.len()), (0, 0));
}

#[test]
fn messages_keep_their_attempts_and_a_cancelled_drain_can_be_repeated() {
    let (sink, open) = customer();
    let fleet = Fleet::start(2);
    let (one, two) = (&fleet.nodes[0], &fleet.nodes[1]);
    two.serve("acme.test", &sink.route());
    let plan = Plan { connections: 1, end: 3, ..Plan::to("user@acme.test") };
    let acked = Load::start(one.smtp(), &plan).finish();
    let entries = |node: &Node| node.json(&["queue", "list", "--host", node.name()]);
    eventually("an attempt of each", SOON, || {
        let entries = entries(one);
        let tried = |entry: &Value| entry["recipients"][0]["attempts"] == 1;
        entries.as_array().unwrap().len() == 3 && entries.as_array().unwrap().iter().all(tried)
    });
    let held = entries(one)[1]["id"].as_str().unwrap().to_owned();
    one.admin(&["queue", "hold", &held]);
    let before = entries(one);
    two.admin(&["host", "drain", "mx1"]);
    eventually("all messages at the other host", SOON, || {
        entries(two).as_array().unwrap().len() == 3
    });
    let after = entries(two);
    for (old, new) in before.as_array().unwrap().iter().zip(after.as_array().unwrap()) {
        for key in ["id", "received_at", "mail_from", "client", "bytes"] {
            assert_eq!(old[key], new[key], "{key}");
        }
        for key in ["attempts", "dsn", "last_reply"] {
            assert_eq!(old["recipients"][0][key], new["recipients"][0][key], "{key}");
        }
        assert_eq!(new["held"], new["id"] == held.as_str(), "a hold goes along");
    }
    // Back again, and out again: at any point.
    two.admin(&["host", "resume", "mx1"]);
    eventually("mx1 takes mail again", SOON, || one.is_ready());
    let more = Plan { first: 3, end: 5, ..plan };
    let mut acked = [acked, Load::start(one.smtp(), &more).finish()].concat();
    acked.sort_by_key(|acked| acked.number);
    two.admin(&["host", "drain", "mx1"]);
    // Watching again works during the drain and after it.
    let shown = two.try_admin(&["host", "drain", "mx1", "--watch"]);
    let words = crate::support::process::stderr(&shown);
    assert!(shown.status.success() || words.contains("was retired at"), "{words}");
    eventually("mx1 is retired", SOON, || host(two, "mx1")["state"] == "retired");
    assert_eq!(two.queued(), 5);
    open.store(true, Ordering::SeqCst);
    two.admin(&["queue", "release", &held]);
    two.deliver_all(SOON);
    let tally = tally(&acked, &sink, |_| 600);
    assert_eq!((tally.lost.len(), tally.duplicated.len()), (0, 0));
}

#[test]
fn a_drained_leader_gives_up_leadership_and_shows_its_progress() {
    let mut fleet = Fleet::start(3);
    let leader = fleet.await_leader();
    let (name, other) = (format!("mx{}", leader + 1), (leader + 1) % 3);
    let node = &fleet.nodes[other];
    // A terminal for standard error: the bar is for people.
    let command = format!(
        "{} --admin {} host drain {name} --deadline 1h",
        env!("CARGO_BIN_EXE_mxfleet"),
        node.socket().display()
    );
    let shown = crate::support::process::output("script", &["-qec", &command, "/dev/null"]);
    assert!(shown.contains(&format!("{name} [")), "{shown}");
    assert!(shown.contains(&format!("{name} is empty and retired")), "{shown}");
    let status = fleet.status(other);
    assert_ne!(status["leader"], name.as_str(), "it leads no more: {status:#}");
    assert!(status["leader"].is_string(), "{status:#}");
    assert_eq!(status["members"][leader]["role"], "learner", "its vote was taken: {status:#}");
    // Through the host that led: it knows who leads now.
    fleet.nodes[leader].admin(&["customer", "add", "later", "--contact", "a@later.test"]);
}

#[test]
fn a_drain_that_would_break_the_quorum_is_rejected() {
    let mut fleet = Fleet::start(3);
    let leader = fleet.await_leader();
    let (victim, drained) = ((leader + 1) % 3, (leader + 2) % 3);
    fleet.nodes[victim].kill();
    let (name, down) = (format!("mx{}", drained + 1), format!("mx{} is down", victim + 1));
    let start = Instant::now();
    while fleet.status(leader)["members"][victim]["state"] != "down" {
        assert!(start.elapsed() < SOON, "the leader misses the dead node");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_fails(&fleet.nodes[leader].try_admin(&["host", "drain", &name]), &down);
    assert_fails(&fleet.nodes[leader].try_admin(&["host", "retire", &name, "--force"]), &down);
    assert_eq!(host(&fleet.nodes[leader], &name)["state"], "in service");
}

#[test]
fn a_voter_stays_until_the_quorum_does_not_need_it() {
    let mut fleet = Fleet::start(3);
    // mx1 is emptied once mx2 is lost, which was up when that was asked for.
    fleet.nodes[0].kill();
    eventually("a leader without mx1", SOON, || {
        fleet.nodes[2].try_admin(&["host", "drain", "mx1", "--deadline", "2s"]).status.success()
    });
    fleet.nodes[1].kill();
    fleet.nodes[0].begin();
    let three = &fleet.nodes[2];
    let waits_for = |name: &str| {
        let done = three.try_admin(&["host", "show", name, "--output", "json"]);
        let row: Value = serde_json::from_slice(&done.stdout).unwrap_or_default();
        let drain = &row["drain"];
        let is_empty = drain["step"] == "votes" && drain["mail_left"] == 0;
        if is_empty { drain["waits_for"].as_str().unwrap().to_owned() } else { String::new() }
    };
    eventually("mx1 is empty, and its vote waits for mx2", SOON, || {
        waits_for("mx1").starts_with("mx2 to answer")
    });
    assert_fails(&three.try_admin(&["host", "retire", "mx1"]), "still a voter");
    // Long enough for the leader to have taken its vote many times.
    std::thread::sleep(Duration::from_secs(3));
    let table = three.admin(&["host", "show", "mx1"]);
    assert!(table.contains("mxfleet host retire mx2 --force"), "{table}");
    assert!(table.contains("LATE (deadline"), "{table}");
    assert_eq!(host(three, "mx1")["drain"]["late"], true);
    assert_eq!(three.metric("mxfleet_drains_overdue"), 1.0);
    three.admin(&["customer", "add", "later", "--contact", "a@later.test"]);
    fleet.nodes[1].begin();
    let three = &fleet.nodes[2];
    eventually("it goes on by itself", SOON, || host(three, "mx1")["state"] == "retired");
    assert_eq!(host(three, "mx1")["vote_waits_for"], Value::Null);
    assert_eq!(three.metric("mxfleet_drains_overdue"), 0.0);
    three.admin(&["customer", "add", "last", "--contact", "a@last.test"]);
}
