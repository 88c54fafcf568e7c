//! Nodes are killed at every system call that writes. Acknowledged messages are delivered, and only
//! a kill around the final dot duplicates one.

use std::time::{Duration, Instant};

use crate::support::fixtures::crash::{at_once, relay, settle};
use crate::support::load::{Load, Plan};
use crate::support::node::Node;
use crate::support::process::with_fault;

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
