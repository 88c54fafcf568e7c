//! Disks that come back older, shorter or empty lose no mail, and duplicates are marked.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::fixtures::copies::{
    MESSAGES, Queue, await_line, count, data, deferring, deliver, queued, sum,
};
use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::process::output;
use crate::support::sink::{Sink, Step};
use crate::support::{SOON, eventually, free_address};

const ROLLBACKS: &str = "mxfleet_disk_rollbacks_total";

/// An image of a running host's disk, as a hypervisor takes it.
fn snapshot(node: &mut Node) -> PathBuf {
    let (data, image) = (data(node), node.folder().join("image"));
    node.process().signal("STOP");
    output("cp", &["-a", "--sparse=always", data.to_str().unwrap(), image.to_str().unwrap()]);
    node.process().signal("CONT");
    image
}

fn revert(node: &mut Node, image: &Path) {
    node.kill();
    std::fs::remove_dir_all(data(node)).unwrap();
    std::fs::rename(image, data(node)).unwrap();
}

/// Drain a host until it is retired.
fn drain(queue: &Queue, name: &str, through: usize) {
    let node = &queue.fleet.nodes[through];
    eventually("a leader", SOON, || node.try_admin(&["host", "drain", name]).status.success());
    eventually("the drain", 2 * SOON, || node.json(&["host", "show", name])["state"] == "retired");
}

#[test]
fn a_host_that_is_reverted_to_a_snapshot_loses_nothing_and_repeats_nothing() {
    let mut queue = Queue::start(3);
    queue.send(1, 1..=10);
    let image = snapshot(&mut queue.fleet.nodes[1]);
    queue.deliver_once(&[1], 10);
    queue.await_copies(&[0, 2], 0);
    // Only a parked record or a later heartbeat shows the holders that the host had synced a message.
    let parked = || sum(&queue.nodes(&[0, 2]), |node| count(node, "updated"));
    let before = parked();
    queue.send(1, 11..=MESSAGES);
    eventually("the parked records", SOON, || parked() >= before + (MESSAGES - 10) as f64);
    revert(&mut queue.fleet.nodes[1], &image);
    queue.begin(1);
    queue.deliver_once(&[0, 1, 2], MESSAGES);
    await_line(&queue.fleet.nodes[1], "the disk of this host has gone back in time");
    assert_eq!(queue.fleet.nodes[1].metric(ROLLBACKS), 1.0);
}

/// Two hosts, and a server that does not answer the final dot while the flag is set.
fn with_stalling_server() -> (Queue, Arc<AtomicBool>) {
    let stalls = Arc::new(AtomicBool::new(false));
    let (is_down, is_stalling) = (Arc::new(AtomicBool::new(true)), Arc::clone(&stalls));
    let defer = deferring(&is_down).script.unwrap();
    let server = Sink::scripted(move |step| {
        while matches!(step, Step::Dot) && is_stalling.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(20));
        }
        defer(step)
    });
    (Queue::with(2, server, is_down), stalls)
}

/// The image is what a power loss leaves: the holder has learned of a result before its sync.
#[test]
fn a_result_that_a_crash_has_lost_is_not_reported_as_a_rollback() {
    let (mut queue, stalls) = with_stalling_server();
    stalls.store(true, Ordering::Relaxed);
    queue.open();
    queue.send(0, 1..=1);
    eventually("the attempt", SOON, || queue.server.open() == 1);
    let image = snapshot(&mut queue.fleet.nodes[0]);
    stalls.store(false, Ordering::Relaxed);
    let is_released = || count(&queue.fleet.nodes[1], "released") > 0.0;
    eventually("the end", SOON, is_released);
    revert(&mut queue.fleet.nodes[0], &image);
    queue.begin(0);
    queue.deliver_once(&[0], 1);
    assert_eq!(queue.fleet.nodes[0].metric(ROLLBACKS), 0.0);
}

#[test]
fn mail_from_a_drained_host_survives_an_empty_spool_and_a_damaged_record() {
    let mut queue = Queue::start(4);
    queue.send(0, 1..=MESSAGES);
    drain(&queue, "mx1", 1);
    let host = (1..4).max_by_key(|host| queue.fleet.nodes[*host].queued()).unwrap();
    let node = &mut queue.fleet.nodes[host];
    node.kill();
    std::fs::remove_dir_all(data(node).join("spool")).unwrap();
    std::fs::create_dir_all(data(node).join("copies/ended")).unwrap();
    std::fs::write(data(node).join("copies/ended/00000000"), [7; 160]).unwrap();
    queue.begin(host);
    queue.deliver_once(&[1, 2, 3], MESSAGES);
    assert_eq!(queue.fleet.nodes[host].metric("mxfleet_ended_records_damaged_total"), 10.0);
}

#[test]
fn mail_from_a_host_that_is_switched_off_survives_the_rollback_of_its_receiver() {
    let mut queue = Queue::start(4);
    queue.fleet.nodes[0].admin(&["settings", "set", "host.lost_after", "10s"]);
    queue.send(0, 1..=MESSAGES);
    queue.await_copies(&[1, 2, 3], MESSAGES);
    let copies = |host: &usize| queue.fleet.nodes[*host].metric("mxfleet_message_copies");
    let holder = (1..4).max_by(|one, other| copies(one).total_cmp(&copies(other))).unwrap();
    let image = snapshot(&mut queue.fleet.nodes[holder]);
    drain(&queue, "mx1", 1);
    queue.fleet.nodes[0].terminate();
    revert(&mut queue.fleet.nodes[holder], &image);
    queue.begin(holder);
    eventually("the takeover", 2 * SOON, || queued(&queue.nodes(&[1, 2, 3])) == MESSAGES);
    queue.deliver_once(&[1, 2, 3], MESSAGES);
}

#[test]
fn a_drain_does_not_rely_on_a_damaged_copy() {
    let mut queue = Queue::start(2);
    queue.send(0, 1..=10); // the last one is large, so its text is not read with its envelope
    queue.fleet.nodes[1].terminate();
    for file in std::fs::read_dir(data(&queue.fleet.nodes[1]).join("spool")).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "seg") {
            let file = std::fs::File::options().write(true).open(path).unwrap();
            file.write_all_at(b"damaged", 100_000).unwrap();
        }
    }
    queue.begin(1);
    drain(&queue, "mx1", 1);
    queue.deliver_once(&[1], 10);
}

#[test]
fn a_takeover_marks_no_message_whose_server_never_accepted_a_connection() {
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].serve("acme.test", &free_address().to_string());
    fleet.nodes[0].admin(&["settings", "set", "spool.copies", "require"]);
    (1..=MESSAGES).for_each(|number| deliver(&fleet.nodes[0], number, &["jane@acme.test"]));
    let parked = || sum(&[&fleet.nodes[1], &fleet.nodes[2]], |node| count(node, "updated"));
    eventually("the promises not to send them", SOON, || parked() >= MESSAGES as f64);
    fleet.nodes[0].kill();
    let others = [&fleet.nodes[1], &fleet.nodes[2]];
    let retire = ["host", "retire", "mx1", "--force"];
    eventually("a leader", SOON, || others[0].try_admin(&retire).status.success());
    let taken_over = || sum(&others, |node| count(node, "taken_over"));
    eventually("the takeover", SOON, || taken_over() >= MESSAGES as f64);
    assert_eq!(sum(&others, |node| count(node, "possible_duplicate")), 0.0);
}
