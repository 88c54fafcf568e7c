//! A host whose disk hangs goes on answering other hosts, so that operators learn the cause. If the
//! disk does not recover, other hosts deliver its mail.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;

use crate::support::disk::Disk;
use crate::support::fixtures::broken_directory;
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::Setup;
use crate::support::process::stderr;
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use crate::support::{SOON, eventually, free_address};

/// Three hosts, of which the last has its data on `disk`.
fn fleet_with(disk: &Disk, limits: &[(&'static str, String)]) -> Fleet {
    let victim = Setup {
        data_dir: Some(disk.path().join("data")),
        limits: [limits, &[("disk_reserve_bytes", "\"8MiB\"".into())]].concat(),
        // A single write on this thread would silence the host.
        wrapper: vec!["env".into(), "TOKIO_WORKER_THREADS=1".into()],
        ..on_loopback("mx3")
    };
    Fleet::with(&[on_loopback("mx1"), on_loopback("mx2"), victim])
}

#[test]
fn other_hosts_deliver_the_mail_of_a_host_whose_disk_keeps_hanging() {
    let (disk, server) = (Disk::ext4(256), free_address());
    let fleet = fleet_with(&disk, &[("disk_hang_timeout", "\"10s\"".into())]);
    let (healthy, victim) = (&fleet.nodes[0], &fleet.nodes[2]);
    victim.admin(&["settings", "set", "host.lost_after", "10s"]);
    victim.admin(&["settings", "set", "spool.copies", "require"]);
    victim.serve("acme.test", &server.to_string());
    let send = || victim.client().deliver("a@b.test", &["jane@acme.test"], b"x\r\n").code;
    eventually("a message with a copy", SOON, || send() == 250);

    let _frozen = disk.freeze();
    healthy.try_admin(&["doctor"]); // writes to the spool, as new mail would
    let log = || std::fs::read_to_string(victim.log()).unwrap();
    eventually("the exit", SOON, || log().contains("limits.disk_hang_timeout"));
    let customer = Sink::with(SinkOptions { listen: Some(server), ..SinkOptions::default() });
    eventually("the delivery of the copy", 3 * SOON, || {
        healthy.try_admin(&["queue", "retry", "--all"]);
        customer.count() == 1
    });
}

#[test]
fn a_host_with_one_core_reports_a_disk_that_hangs_during_deliveries_and_a_change() {
    let disk = Disk::ext4(256);
    let fleet = fleet_with(&disk, &[]);
    let (healthy, victim) = (&fleet.nodes[0], &fleet.nodes[2]);
    let (gate, arrived) = (Arc::new(RwLock::new(())), Arc::new(AtomicUsize::new(0)));
    let customer = slow_server(Arc::clone(&gate), Arc::clone(&arrived));
    victim.serve("acme.test", &customer.route());
    let closed = gate.write();
    for to in ["jane@acme.test", "junk@acme.test"] {
        assert_eq!(victim.client().deliver("a@b.test", &[to], b"x\r\n").code, 250);
    }
    eventually("a delivery", SOON, || arrived.load(Ordering::Relaxed) > 0);

    let frozen = disk.freeze();
    drop(closed);
    healthy.admin(&["customer", "add", "bolt", "--contact", "it@bolt.test"]);
    let found = String::from_utf8(healthy.try_admin(&["doctor"]).stdout).unwrap();
    let is_named = |line: &str| line.contains("  mx3: ") && line.contains("disk");
    assert!(found.lines().any(is_named), "{found}");

    drop(frozen);
    victim.await_empty_queue(SOON);
    assert_eq!(customer.count(), 1);
}

#[test]
fn a_change_that_outlasts_its_command_says_so_and_is_completed() {
    let (disk, (customer, is_broken)) = (Disk::ext4(256), broken_directory::server());
    let fleet = fleet_with(&disk, &[]);
    let (healthy, victim) = (&fleet.nodes[0], &fleet.nodes[2]);
    victim.serve("acme.test", &customer.route());
    is_broken.store(true, Ordering::SeqCst);
    assert_eq!(victim.client().deliver("", &["jane@acme.test"], b"x\r\n").code, 250);
    eventually("the failure", SOON, || !healthy.json(&["queue", "list", "--failed"])[0].is_null());
    is_broken.store(false, Ordering::SeqCst);

    let frozen = disk.freeze();
    let answer = stderr(&healthy.try_admin(&["queue", "retry", "--failed", "--all"]));
    assert!(answer.contains("mx3 did not answer within 55 seconds; if it runs, it"), "{answer}");

    drop(frozen);
    customer.await_count(1, SOON);
    victim.await_empty_queue(SOON);
    assert!(healthy.json(&["queue", "list", "--failed"])[0].is_null());
    assert_eq!(customer.count(), 1);
}

/// A server that counts each recipient in `arrived`, and replies once `gate` is unlocked.
fn slow_server(gate: Arc<RwLock<()>>, arrived: Arc<AtomicUsize>) -> Sink {
    Sink::scripted(move |step| {
        let Step::Rcpt(to) = step else { return Action::Default };
        arrived.fetch_add(1, Ordering::Relaxed);
        drop(gate.read());
        match to.contains("junk") {
            true => Action::Reply("550 5.1.1 no such user".into()),
            false => Action::Default,
        }
    })
}
