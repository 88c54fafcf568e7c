//! Disks that come back older, shorter or empty lose no mail, and duplicates are marked.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::copies::{MESSAGES, count, deferring, deliver, deliveries, queued, sum};
use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::process::output;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually, free_address};

const MARK: &str = "may have delivered it already";
const ROLLBACKS: &str = "mxfleet_disk_rollbacks_total";

/// A fleet, and a server that defers mail while it is down.
pub(super) struct Queue {
    pub(super) fleet: Fleet,
    server: Sink,
    is_down: Arc<AtomicBool>,
}

impl Queue {
    pub(super) fn start(hosts: usize) -> Self {
        let is_down = Arc::new(AtomicBool::new(true));
        let (server, mut fleet) = (Sink::with(deferring(&is_down)), Fleet::start(hosts));
        fleet.nodes[0].serve("acme.test", &server.route());
        fleet.nodes[0].admin(&["settings", "set", "spool.copies", "require"]);
        fleet.nodes[0].admin(&["settings", "set", "queue.retry_min", "1h"]);
        fleet.await_same_state();
        Self { fleet, server, is_down }
    }

    /// Let a host accept these messages, which wait.
    pub(super) fn send(&self, host: usize, numbers: impl Iterator<Item = u64>) {
        numbers.for_each(|number| deliver(&self.fleet.nodes[host], number, &["late@acme.test"]));
    }

    pub(super) fn nodes(&self, hosts: &[usize]) -> Vec<&Node> {
        hosts.iter().map(|host| &self.fleet.nodes[*host]).collect()
    }

    pub(super) fn await_copies(&self, hosts: &[usize], copies: u64) {
        eventually("the copies", SOON, || {
            sum(&self.nodes(hosts), |node| node.metric("mxfleet_message_copies")) == copies as f64
        });
    }

    pub(super) fn begin(&mut self, host: usize) {
        self.fleet.nodes[host].begin();
        self.fleet.nodes[host].await_ready();
    }

    pub(super) fn open(&self) {
        self.is_down.store(false, Ordering::Relaxed);
    }

    /// Let these hosts deliver their mail, and check that each message has arrived once.
    pub(super) fn deliver_once(&self, hosts: &[usize], messages: u64) {
        self.open();
        eventually("all messages", SOON, || {
            self.nodes(hosts).into_iter().for_each(Node::retry_all);
            self.server.count() as u64 >= messages && queued(&self.nodes(hosts)) == 0
        });
        let all = (1..=messages).map(|number| ((Some(number), "late@acme.test".to_owned()), 1));
        assert_eq!(deliveries(&self.server), all.collect(), "each message once");
        self.is_down.store(true, Ordering::Relaxed);
    }
}

fn data(node: &Node) -> PathBuf {
    node.folder().join("data")
}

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

/// Wait for a line in the log of a node.
pub(super) fn await_line(node: &Node, words: &str) {
    eventually(words, SOON, || std::fs::read_to_string(node.log()).unwrap().contains(words));
}

/// Drain a host until it is retired.
fn drain(queue: &Queue, name: &str, through: usize) {
    let node = &queue.fleet.nodes[through];
    eventually("a leader", SOON, || node.try_admin(&["host", "drain", name]).status.success());
    eventually("the drain", 2 * SOON, || node.json(&["host", "show", name])["state"] == "retired");
}

fn marks(node: &Node) -> usize {
    std::fs::read_to_string(node.delivery_log()).unwrap().matches(MARK).count()
}

#[test]
fn a_host_that_is_reverted_to_a_snapshot_loses_nothing_and_repeats_nothing() {
    let mut queue = Queue::start(3);
    queue.send(1, 1..=10);
    let image = snapshot(&mut queue.fleet.nodes[1]);
    queue.deliver_once(&[1], 10);
    queue.await_copies(&[0, 2], 0);
    queue.send(1, 11..=MESSAGES);
    revert(&mut queue.fleet.nodes[1], &image);
    queue.begin(1);
    queue.deliver_once(&[0, 1, 2], MESSAGES);
    assert!(queue.fleet.nodes[1].metric(ROLLBACKS) > 0.0);
    await_line(&queue.fleet.nodes[1], "the disk of this host has gone back in time");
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
fn a_holder_that_was_away_deletes_what_has_ended_although_the_owner_has_restarted() {
    let mut queue = Queue::start(2);
    queue.send(0, 1..=MESSAGES);
    queue.fleet.nodes[1].kill();
    queue.deliver_once(&[0], MESSAGES);
    // Each restart begins a segment, so the spool forgets the results.
    for _ in 0..2 {
        queue.fleet.nodes[0].terminate();
        queue.begin(0);
    }
    queue.begin(1);
    eventually("the release", SOON, || count(&queue.fleet.nodes[1], "released") == MESSAGES as f64);
    queue.deliver_once(&[0, 1], MESSAGES);
    assert_eq!(queue.fleet.nodes[0].metric(ROLLBACKS), 0.0);
}

#[test]
fn after_a_crash_only_messages_that_were_being_sent_are_marked() {
    let hangs = Arc::new(AtomicBool::new(true));
    let hanging = Arc::clone(&hangs);
    let server = Sink::scripted(move |step| {
        while matches!(step, Step::Dot) && hanging.load(Ordering::Relaxed) {
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        Action::Default
    });
    let mut node = Node::start();
    node.serve("acme.test", &server.route());
    node.serve("down.test", &free_address().to_string());
    (2..=5).for_each(|number| deliver(&node, number, &["jane@down.test"]));
    deliver(&node, 1, &["jane@acme.test"]);
    let running = data(&node).join("copies/running.json");
    let recorded = || std::fs::read_to_string(&running).unwrap();
    eventually("both attempts", SOON, || server.open() == 1 && recorded().contains("down.test"));
    std::thread::sleep(std::time::Duration::from_secs(3)); // the journal is shortened meanwhile
    for (crashes, has_rebooted) in [(1, false), (2, true)] {
        node.kill();
        if has_rebooted {
            let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
            std::fs::write(&running, recorded().replace(boot.trim(), "earlier")).unwrap();
            for journal in ["sending.0", "sending.1"] {
                std::fs::remove_file(data(&node).join("copies").join(journal)).unwrap();
            }
        }
        node.begin();
        node.await_ready();
        eventually("the mark", SOON, || marks(&node) >= crashes);
        assert_eq!(count(&node, "possible_duplicate"), 1.0);
        eventually("the next attempt", SOON, || recorded().contains("down.test"));
    }
    hangs.store(false, Ordering::Relaxed);
    let id = node.json(&["queue", "list", "--domain", "down.test"])[0]["id"].clone();
    assert!(!node.admin(&["trace", id.as_str().unwrap()]).contains(MARK));
    assert_eq!(marks(&node), 2);
}

#[test]
fn a_takeover_marks_no_message_whose_server_never_accepted_a_connection() {
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].serve("acme.test", &free_address().to_string());
    fleet.nodes[0].admin(&["settings", "set", "spool.copies", "require"]);
    (1..=MESSAGES).for_each(|number| deliver(&fleet.nodes[0], number, &["jane@acme.test"]));
    fleet.nodes[0].kill();
    let others = [&fleet.nodes[1], &fleet.nodes[2]];
    let retire = ["host", "retire", "mx1", "--force"];
    eventually("a leader", SOON, || others[0].try_admin(&retire).status.success());
    let taken_over = || sum(&others, |node| count(node, "taken_over"));
    eventually("the takeover", SOON, || taken_over() >= MESSAGES as f64);
    assert_eq!(sum(&others, |node| count(node, "possible_duplicate")), 0.0);
}
