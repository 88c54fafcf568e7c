//! Full disks, failed syncs and exhausted file descriptors cause temporary rejections, never a
//! false acknowledgement. The node recovers without a restart.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::support::disk::Disk;
use crate::support::load::{Acked, Load, Plan, tally};
use crate::support::node::{Node, Setup};
use crate::support::process::with_fault;
use crate::support::sink::{Action, Sink, Step};
use crate::support::smtp::Smtp;
use crate::support::{Rng, SOON, eventually};

const USER: &str = "user@acme.test";
const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";

fn relay(setup: &Setup) -> (Node, Sink) {
    let sink = Sink::start();
    let node = Node::with(setup);
    node.serve("acme.test", &sink.route());
    (node, sink)
}

fn small_spool(data_dir: Option<std::path::PathBuf>) -> Setup {
    let limits = [("disk_reserve_bytes", "4194304"), ("segment_bytes", "1048576")];
    let limits = limits.map(|(name, value)| (name, value.to_owned())).to_vec();
    Setup { data_dir, limits, ..Setup::default() }
}

/// Whether the node accepts a message on a new connection.
fn takes_mail(node: &Node) -> bool {
    let Ok(mut client) = Smtp::open(node.smtp()) else { return false };
    client.reply().code == 220
        && client.command("EHLO client.test").code == 250
        && client.deliver("s@client.test", &[USER], TEXT).code == 250
}

/// Acknowledged messages arrive, also after a kill and a restart.
fn assert_all_arrive(node: &mut Node, sink: &Sink, acked: &[Acked]) {
    node.kill();
    node.restart();
    node.await_empty_queue(SOON);
    let tally = tally_numbered(acked, sink);
    assert!(tally.is_empty(), "lost: {tally:?}");
}

fn tally_numbered(acked: &[Acked], sink: &Sink) -> Vec<u64> {
    let mut others = 0;
    sink.each(|received| others += usize::from(received.number().is_none()));
    println!("{} acknowledged, {others} of other kinds", acked.len());
    tally(acked, sink, |_| 600).lost
}

#[test]
fn a_full_disk_is_a_temporary_failure_until_there_is_room() {
    let mut disk = Disk::memory(24);
    let (mut node, sink) = relay(&small_spool(Some(disk.path().join("data"))));
    let load = Load::start(node.smtp(), &Plan::to(USER));
    eventually("a load", SOON, || load.count() > 50);
    disk.fill();
    eventually("refusals", SOON, || load.refused().len() > 50);
    for reply in load.refused() {
        assert!(reply.is(452, "4.3.1"), "{reply:?}");
    }
    assert!(!node.is_ready(), "a node that takes no mail is not ready");
    let taken = load.count();
    disk.free();
    eventually("mail again", SOON, || load.count() > taken + 50);
    assert!(node.is_ready());
    let acked = load.stop();
    assert_all_arrive(&mut node, &sink, &acked);
}

#[test]
fn a_disk_without_free_inodes_is_a_temporary_failure_until_there_are_some() {
    let mut disk = Disk::ext4_for(200, 64);
    let (mut node, sink) = relay(&small_spool(Some(disk.path().join("data"))));
    let load = Load::start(node.smtp(), &Plan::to(USER));
    eventually("a load", SOON, || load.count() > 50);
    disk.fill_with_files();
    eventually("refusals", SOON, || load.refused().len() > 50);
    for reply in load.refused() {
        assert!([451, 452].contains(&reply.code), "{reply:?}");
    }
    eventually("a node that takes no mail and is not ready", SOON, || {
        // A deleted segment frees its inode.
        disk.fill_with_files();
        !node.is_ready()
    });
    // The replicated state needs no new file.
    node.admin(&["customer", "add", "bravo", "--contact", "ops@bravo.test"]);
    let taken = load.count();
    disk.free();
    eventually("mail again", SOON, || load.count() > taken + 50);
    assert!(node.is_ready());
    for words in ["cannot create a segment of the spool", "created a new segment"] {
        eventually(words, SOON, || node.process().output().contains(words));
    }
    let acked = load.stop();
    assert_all_arrive(&mut node, &sink, &acked);
}

/// Messages in the queue when the disk becomes full.
const WAITING: usize = 20;

/// A node on this disk with a queue for a customer's server that is closed until `open` is set.
fn with_queue(disk: &Disk) -> (Node, Sink, Arc<AtomicBool>) {
    let open = Arc::new(AtomicBool::new(false));
    let is_open = Arc::clone(&open);
    let sink = Sink::scripted(move |step| match step {
        Step::Connect if !is_open.load(Ordering::Relaxed) => {
            Action::Reply("421 4.3.2 closed".into())
        }
        _ => Action::Default,
    });
    let node = Node::with(&small_spool(Some(disk.path().join("data"))));
    node.serve("acme.test", &sink.route());
    for setting in ["queue.retry_min", "queue.retry_max"] {
        node.admin(&["settings", "set", setting, "1s"]);
    }
    let mut client = node.client();
    for _ in 0..WAITING {
        assert_eq!(client.deliver("s@client.test", &[USER], TEXT).code, 250);
    }
    (node, sink, open)
}

fn answers(node: &Node) -> bool {
    node.try_admin(&["queue", "summary"]).status.success()
}

/// Restart a node several times on a full disk. It delivers its queue and recovers when there is
/// space.
fn starts_on_a_full_disk(mut disk: Disk, fill: fn(&mut Disk)) {
    let (mut node, sink, open) = with_queue(&disk);
    node.kill();
    for _ in 0..4 {
        // Use the space that the last run freed.
        fill(&mut disk);
        node.begin();
        eventually("the admin socket of a node that starts", SOON, || answers(&node));
        node.kill();
    }
    fill(&mut disk);
    node.begin();
    eventually("the admin socket", SOON, || answers(&node));
    let reply = node.client().deliver("s@client.test", &[USER], TEXT);
    assert!([451, 452].contains(&reply.code), "{reply:?}");
    open.store(true, Ordering::Relaxed);
    sink.await_count(WAITING, SOON);
    disk.free();
    node.await_ready();
    node.admin(&["customer", "add", "bravo", "--contact", "ops@bravo.test"]);
    eventually("mail again", SOON, || takes_mail(&node));
    node.kill();
    node.restart();
    assert_eq!(node.json(&["customer", "list"]).as_array().unwrap().len(), 2);
}

#[test]
fn a_node_that_starts_on_a_full_disk_delivers_its_queue_and_starts_again_later() {
    starts_on_a_full_disk(Disk::ext4(64), Disk::fill);
}

#[test]
fn a_node_that_starts_without_free_inodes_delivers_its_queue_and_starts_again_later() {
    starts_on_a_full_disk(Disk::ext4_for(200, 64), Disk::fill_with_files);
}

#[test]
fn the_trace_can_be_searched_on_a_full_disk() {
    let mut disk = Disk::ext4(64);
    let (mut node, _sink, _open) = with_queue(&disk);
    let find = |node: &Node| node.json(&["trace", "--to", USER])["rows"].as_array().unwrap().len();
    assert_eq!(find(&node), WAITING);
    node.terminate();
    disk.fill();
    node.begin();
    eventually("the admin socket", SOON, || answers(&node));
    assert_eq!(find(&node), WAITING);
}

#[test]
fn a_raft_log_without_space_stops_neither_deliveries_nor_the_node() {
    let mut disk = Disk::ext4(64);
    let (mut node, sink, open) = with_queue(&disk);
    node.admin(&["customer", "add", "bravo", "--contact", "ops@bravo.test"]);
    let route = sink.route();
    node.admin(&["domain", "add", "bravo.test", "--customer", "bravo", "--route", &route]);
    disk.fill();
    let (list, mut rng) = (node.folder().join("recipients"), Rng::new(1));
    let mut refused = String::new();
    let mut change = |node: &Node| {
        let mut recipients = String::new();
        for _ in 0..20_000 {
            writeln!(recipients, "{:016x}{:016x}@bravo.test", rng.roll(), rng.roll()).unwrap();
        }
        std::fs::write(&list, recipients).unwrap();
        let list = list.to_str().unwrap();
        let output =
            node.try_admin(&["domain", "set", "bravo.test", "--recipients", list, "--force"]);
        refused = String::from_utf8(output.stderr).unwrap();
        output.status.success()
    };
    let changes = (0..100).take_while(|_| change(&node)).count();
    assert!((1..100).contains(&changes), "{changes} changes before the log was full: {refused}");
    let process = node.process().id();
    assert!(answers(&node));
    open.store(true, Ordering::Relaxed);
    // The retry interval has grown in the meantime.
    node.retry_all();
    sink.await_count(WAITING, SOON);
    disk.free();
    eventually("changes again", SOON, || change(&node));
    assert!(node.is_running() && node.process().id() == process, "it is the same process");
}

#[test]
fn a_failed_sync_acknowledges_nothing_and_the_node_recovers() {
    for error in ["EIO", "ENOSPC"] {
        let fault = failing("fdatasync,fsync,sync_file_range", error);
        heals_after(&fault, |node| {
            assert!(node.metric("mxfleet_spool_fsync_errors_total") >= 1.0, "it is counted");
        });
    }
}

#[test]
fn a_failed_write_acknowledges_nothing_and_the_node_recovers() {
    for error in ["ENOSPC", "EIO"] {
        heals_after(&failing("pwrite64,pwritev,pwritev2", error), |_| ());
    }
}

#[test]
fn a_node_whose_disk_keeps_failing_exits() {
    let disk = Disk::ext4(64);
    let (mut node, _sink, _open) = with_queue(&disk);
    disk.cut_power();
    assert!(!node.try_admin(&["settings", "set", "queue.lifetime", "3d"]).status.success());
    eventually("the exit", 2 * SOON, || !node.is_running());
    assert!(node.process().output().contains("the spool has failed"));
}

/// Let a few of these calls fail in each thread.
fn failing(calls: &str, error: &str) -> Vec<String> {
    with_fault(calls, &format!("error={error}:when=30..33"))
}

/// Under load, the fault causes temporary rejections, and then the node recovers.
fn heals_after(fault: &[String], check: impl Fn(&Node)) {
    let (mut node, sink) = relay(&small_spool(None));
    node.terminate();
    node.wrapper = fault.to_vec();
    node.restart();
    let load = Load::start(node.smtp(), &Plan::to(USER));
    eventually("a refusal", SOON, || !load.refused().is_empty());
    for reply in load.refused() {
        assert!([451, 452].contains(&reply.code), "{reply:?}");
    }
    let taken = load.count();
    eventually("mail again", SOON, || load.count() > taken + 20);
    check(&node);
    let acked = load.stop();
    node.wrapper.clear();
    assert_all_arrive(&mut node, &sink, &acked);
}

#[test]
fn without_free_files_the_node_waits_instead_of_spinning() {
    let (mut node, sink) = relay(&Setup::default());
    let mut old = node.client();
    let id = node.process().id().to_string();
    let files = std::fs::read_dir(format!("/proc/{id}/fd")).unwrap().count();
    let limit = files + 12;
    crate::support::process::output(
        "prlimit",
        &["--pid", &id, &format!("--nofile={limit}:{limit}")],
    );
    let clients: Vec<Smtp> = (0..100).map(|_| Smtp::open(node.smtp()).unwrap()).collect();
    let (start, ticks) = (Instant::now(), node.process().cpu_ticks());
    // The time over which the CPU is measured.
    std::thread::sleep(Duration::from_secs(2));
    let busy = node.process().cpu_ticks() - ticks;
    let elapsed = u64::try_from(start.elapsed().as_millis() / 10).unwrap();
    assert!(busy * 4 < elapsed, "{busy} of {elapsed} ticks on the CPU while starved");
    let reply = old.deliver("s@client.test", &[USER], TEXT);
    assert!(reply.code == 250 || reply.code / 100 == 4, "a session goes on: {reply:?}");
    drop(clients);
    eventually("mail again", SOON, || takes_mail(&node));
    // Deliveries need files too, and had none.
    node.await_empty_queue(Duration::from_secs(60));
    assert!(sink.count() >= 1);
}
