//! Nodes are killed at random moments and at every system call that writes. Acknowledged messages
//! are delivered, and only a kill around the final dot duplicates one.

use std::time::{Duration, Instant};

use crate::support::Rng;
use crate::support::load::{Load, Plan, Stop, tally};
use crate::support::node::{Node, Setup};
use crate::support::process::with_fault;
use crate::support::sink::Sink;

/// Timeout for delivering the queue after the last restart.
const DRAIN: Duration = Duration::from_secs(120);

/// Lives in the test of random kills.
const ROUNDS: usize = 30;

fn relay() -> (Node, Sink) {
    let sink = Sink::start();
    let setup = Setup {
        // With small segments, kills also hit the creation and deletion of segments.
        limits: vec![("segment_bytes", "1048576".into()), ("disk_reserve_bytes", "1".into())],
        ..Setup::default()
    };
    let node = Node::with(&setup);
    node.serve("acme.test", &sink.route());
    (node, sink)
}

/// A kill, which takes no time.
fn at_once() -> Stop {
    let now = Instant::now();
    now..=now
}

/// Let the node deliver its queue, then compare.
fn settle(mut node: Node, sink: &Sink, load: Load, stops: &[Stop], bytes: fn(u64) -> usize) {
    let acked = load.stop();
    node.await_empty_queue(DRAIN);
    let tally = tally(&acked, sink, bytes);
    println!(
        "{} stops, {} acknowledged, {} lost, {} duplicated",
        stops.len(),
        acked.len(),
        tally.lost.len(),
        tally.duplicated.len()
    );
    assert!(acked.len() > stops.len(), "there was a load");
    tally.assert_duplicates_only_around_final_dot(stops);
    assert!(node.terminate().success());
}

#[test]
fn kills_at_random_moments_lose_nothing() {
    let (mut node, sink) = relay();
    let bytes = |number| if number % 50 == 0 { 200_000 } else { 600 };
    let plan = Plan { bytes, ..Plan::to("user@acme.test") };
    let load = Load::start(node.smtp(), &plan);
    let mut rng = Rng::new(0x6d78);
    let mut stops = Vec::new();
    for round in 1..=ROUNDS {
        // Some lives are long enough to show that deliveries are recorded.
        let life_ms = if round % 6 == 0 { 2000 } else { 50 + rng.roll() % 350 };
        std::thread::sleep(Duration::from_millis(life_ms));
        node.kill();
        stops.push(at_once());
        node.restart();
    }
    settle(node, &sink, load, &stops, bytes);
}

/// A system call that a node has not made in this time, and while it accepted this number of
/// messages, will not come.
const STEP: Duration = Duration::from_millis(2500);
const MESSAGES: usize = 100;

/// System calls that write, and the number of kills at each.
const STEPS: &[(&str, usize)] = &[
    ("fdatasync,fsync", 24),
    ("pwrite64,pwritev,pwritev2", 12),
    ("openat", 12),
    ("rename,renameat,renameat2", 4),
    ("unlink,unlinkat", 4),
    ("fallocate", 6),
    ("ftruncate", 4),
];

#[test]
fn a_kill_at_each_step_to_the_disk_loses_nothing() {
    let (mut node, sink) = relay();
    let bytes = |number| if number % 20 == 0 { 100_000 } else { 600 };
    let load = Load::start(node.smtp(), &Plan { bytes, ..Plan::to("user@acme.test") });
    let mut stops = Vec::new();
    let mut at_sync = 0;
    for &(calls, times) in STEPS {
        for step in 1..=times {
            node.kill();
            stops.push(at_once());
            // The node is killed when a thread makes one of these calls for the `step`-th time.
            node.wrapper = with_fault(calls, &format!("signal=KILL:when={step}"));
            node.begin();
            let died = dies_under(&mut node, &load);
            at_sync += usize::from(died && calls.starts_with("fdatasync"));
            if !died {
                break; // this life has no such step any more, nor will the next
            }
            stops.push(at_once());
        }
    }
    node.kill();
    stops.push(at_once());
    node.wrapper.clear();
    node.restart();
    println!("{at_sync} lives ended at a sync");
    assert!(at_sync >= 12, "the kills hit: {at_sync}");
    settle(node, &sink, load, &stops, bytes);
}

/// Whether the node ends before it has accepted many messages.
fn dies_under(node: &mut Node, load: &Load) -> bool {
    let (accepted, start) = (load.count(), Instant::now());
    while load.count() < accepted + MESSAGES || start.elapsed() < STEP {
        if !node.process().is_running() {
            return true;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    false
}
