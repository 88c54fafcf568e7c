//! The power fails under load, and no acknowledged message is lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::support::disk::Disk;
use crate::support::eventually;
use crate::support::load::{Load, Plan, tally};
use crate::support::node::{Node, Setup};
use crate::support::sink::{Action, Sink};

const ROUNDS: u64 = 6;
/// A timeout for steps that take no time.
const LONG: Duration = Duration::from_secs(30);

#[test]
fn power_cuts_lose_no_acknowledged_message() {
    let stuck = Arc::new(AtomicBool::new(false));
    let sink = stuck_while(&stuck);
    let disk = Disk::ext4(400);
    let setup = Setup {
        data_dir: Some(disk.path().join("data")),
        limits: vec![
            ("disk_reserve_bytes", "16777216".into()),
            ("segment_bytes", "4194304".into()),
        ],
        ..Setup::default()
    };
    let mut node = Node::with(&setup);
    node.serve("acme.test", &sink.route());
    let mut before_cut = Vec::new();
    let mut cuts = Vec::new();
    for round in 0..ROUNDS {
        // In every other round the customer's server hangs, so that all messages are in the spool.
        stuck.store(round % 2 == 1, Ordering::SeqCst);
        let plan = Plan { first: round * 1_000_000, ..Plan::to("user@acme.test") };
        let load = Load::start(node.smtp(), &plan);
        std::thread::sleep(Duration::from_millis(1500));
        eventually("a load", LONG, || load.count() > 50);
        let cut = disk.cut_power();
        node.kill();
        // The server accepts messages that the killed node had sent completely.
        stuck.store(false, Ordering::SeqCst);
        eventually("the dead node's mail is taken", LONG, || sink.open() == 0);
        cuts.push(cut..=Instant::now());
        let mut acked = load.stop();
        acked.retain(|acked| acked.at < cut);
        println!("round {round}: {} acknowledged before the cut", acked.len());
        assert!(acked.len() > 20, "there was a load");
        before_cut.extend(acked);
        disk.power_on();
        node.restart();
    }
    node.await_empty_queue(Duration::from_secs(120));
    let tally = tally(&before_cut, &sink, |_| 600);
    println!(
        "{} acknowledged, {} lost, {} duplicated",
        before_cut.len(),
        tally.lost.len(),
        tally.duplicated.len()
    );
    tally.assert_duplicates_only_around_final_dot(&cuts);
    node.terminate();
}

/// A sink that hangs while `stuck` is set.
fn stuck_while(stuck: &Arc<AtomicBool>) -> Sink {
    let stuck = Arc::clone(stuck);
    Sink::scripted(move |_| {
        while stuck.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(5));
        }
        Action::Default
    })
}
