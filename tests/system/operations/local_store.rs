//! The local store remembers which bounces were processed. Whatever happens to it, the node starts
//! and relays mail.

use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::support::disk::Disk;
use crate::support::node::{Node, Setup};
use crate::support::process::output;
use crate::support::sink::Sink;
use crate::support::{Rng, SOON, eventually};

const BOUNCE: &str = "From: MAILER-DAEMON@mail.bravo.test\r\nMIME-Version: 1.0\r\n\
    Content-Type: multipart/report; report-type=delivery-status; boundary=b\r\n\r\n\
    --b\r\nContent-Type: message/delivery-status\r\n\r\nReporting-MTA: dns; bravo.test\r\n\r\n\
    Final-Recipient: rfc822; full@bravo.test\r\nAction: failed\r\nStatus: 5.2.2\r\n\r\n--b--\r\n";
const PROCESSED: &str = "mxfleet_dsns_received_total{result=\"other_permanent\"}";

/// A node that relays for bravo.test, which has VERP enabled.
struct World {
    node: Node,
    bravo: Sink,
    store: PathBuf,
    disk: Disk,
}

impl World {
    fn new() -> Self {
        let bravo = Sink::start();
        let disk = Disk::memory(64);
        let data_dir = disk.path().join("data");
        let store = data_dir.join("store");
        let limits = [("disk_reserve_bytes", "4194304"), ("segment_bytes", "1048576")];
        let node = Node::with(&Setup {
            data_dir: Some(data_dir),
            limits: limits.map(|(name, value)| (name, value.to_owned())).to_vec(),
            ..Setup::default()
        });
        node.serve("bravo.test", &bravo.route());
        node.admin(&["domain", "set", "bravo.test", "--return-path", "verp"]);
        Self { node, bravo, store, disk }
    }

    /// Relay a message. Returns its VERP return path.
    fn relay(&self) -> String {
        let before = self.bravo.count();
        let reply = self.node.client().deliver("s@client.test", &["full@bravo.test"], b"\r\nx\r\n");
        assert_eq!(reply.code, 250, "{reply:?}");
        self.bravo.await_count(before + 1, SOON).pop().unwrap().from().to_owned()
    }

    fn bounce(&self, path: &str) {
        assert_eq!(self.node.client().deliver("", &[path], BOUNCE.as_bytes()).code, 250);
    }

    /// Send a bounce. Returns whether it was processed, and not ignored.
    fn is_processed(&self, path: &str) -> bool {
        let before = self.node.metric(PROCESSED);
        self.bounce(path);
        self.node.await_empty_queue(SOON);
        self.node.metric(PROCESSED) > before
    }

    /// The store remembers a new fact.
    #[track_caller]
    fn assert_works(&self) {
        let path = self.relay();
        assert!(self.is_processed(&path) && !self.is_processed(&path));
    }

    /// Start with a mounted store that `spoil` makes unusable. Mail flows, and a bounce waits.
    fn assert_relays_without_store(&mut self, spoil: impl FnOnce(&mut Self)) {
        let failures = |world: &Self| world.log().matches("cannot use the local store").count();
        // The log is complete only while the node is stopped.
        let (mut before, start) = (0, Instant::now());
        self.restart(|world| {
            before = failures(world);
            spoil(world);
        });
        self.bounce(&self.relay());
        self.node.await_log("the local store is unavailable");
        self.relay();
        self.restart(|world| _ = output("umount", &[text(&world.store)]));
        let attempts = (failures(self) - before) as u64;
        assert!((1..=1 + start.elapsed().as_secs() / 60).contains(&attempts), "one a minute");
        self.node.deliver_all(SOON);
        assert_eq!(self.node.metric(PROCESSED), 1.0);
        self.assert_works();
    }

    fn restart(&mut self, meanwhile: impl FnOnce(&mut Self)) {
        assert!(!self.log().contains("panicked"), "{}", self.log());
        assert!(self.node.terminate().success());
        eventually("the end of the child process", SOON, || self.child().is_none());
        meanwhile(self);
        self.node.restart();
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.node.log()).unwrap()
    }

    /// The ID of the process that serves the store.
    fn child(&self) -> Option<String> {
        let words = format!("mxfleet\0local-store\0--\0{}\0", self.store.display());
        let mut processes = std::fs::read_dir("/proc").unwrap().flatten();
        let child = processes.find(|process| {
            std::fs::read(process.path().join("cmdline")).is_ok_and(|line| line == words.as_bytes())
        });
        child?.file_name().into_string().ok()
    }

    /// Give the store a file system of its own, so that the spool is not affected by it.
    fn mount(&self, disk: &Disk) {
        let folder = disk.path().join("store");
        std::fs::create_dir(&folder).unwrap();
        std::fs::create_dir(&self.store).unwrap();
        output("mount", &["--bind", text(&folder), text(&self.store)]);
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn facts_survive_a_crash_and_contain_no_address() {
    let mut world = World::new();
    assert!(!world.store.exists(), "it is created at its first use");
    let path = world.relay();
    assert!(world.is_processed(&path));
    output("kill", &["-KILL", &world.child().unwrap()]);
    assert!(!world.is_processed(&path));
    world.node.kill();
    eventually("the end of the child process", SOON, || world.child().is_none());
    world.node.restart();
    assert!(!world.is_processed(&path));

    for file in files(&world.store) {
        let content = String::from_utf8_lossy(&std::fs::read(&file).unwrap()).to_lowercase();
        assert!(!content.contains("full@") && !content.contains(".test"), "{}", file.display());
    }
}

/// Otherwise a crash in between would let a second copy of the bounce count again.
#[test]
fn a_bounce_counts_as_a_rejection_only_after_the_store_has_it() {
    let (world, own) = (World::new(), Disk::ext4(16));
    world.mount(&own);
    world.assert_works();
    let (node, path) = (&world.node, world.relay());
    let rejections = || node.metric("mxfleet_blacklist_events_total{kind=\"rejected\"}");
    let frozen = own.freeze();
    let unknown = BOUNCE.replace("5.2.2", "5.1.1");
    assert_eq!(node.client().deliver("", &[&path], unknown.as_bytes()).code, 250);
    // The notification of the sender is the last step before the store is written.
    eventually("the second notification", SOON, || {
        node.notifications(&["--to", "full@bravo.test"]).len() == 2
    });
    assert_eq!(rejections(), 0.0);
    drop(frozen);
    node.await_empty_queue(SOON);
    assert_eq!(rejections(), 1.0);
    output("umount", &["--lazy", text(&world.store)]);
}

#[test]
fn a_damaged_store_is_replaced() {
    let mut world = World::new();
    world.assert_works();
    let mut rng = Rng::new(1);
    let damages: [fn(&mut Vec<u8>, &mut Rng); 4] = [
        |bytes, rng| bytes.truncate(rng.below(bytes.len().min(2000))),
        |bytes, rng| bytes.fill_with(|| rng.roll().to_le_bytes()[0]),
        |bytes, _| bytes.iter_mut().skip(20).for_each(|byte| *byte = 0xff),
        |bytes, rng| bytes.iter_mut().filter(|_| rng.below(40) == 0).for_each(|byte| *byte ^= 4),
    ];
    for name in ["conf", "db", "snap"] {
        for damage in damages {
            // sled writes a snapshot when it opens an existing store.
            output("kill", &["-KILL", &world.child().unwrap()]);
            world.assert_works();
            world.restart(|world| {
                let mut files = files(&world.store).into_iter();
                let file = files.find(|file| text(file).contains(&format!("store/{name}")));
                let file = file.unwrap();
                let mut bytes = std::fs::read(&file).unwrap();
                damage(&mut bytes, &mut rng);
                std::fs::write(file, bytes).unwrap();
            });
            world.assert_works();
        }
    }
    world.restart(|world| {
        std::fs::remove_dir_all(&world.store).unwrap();
        std::fs::write(&world.store, "a file instead of the folder").unwrap();
    });
    world.assert_works();
    eventually("a warning", SOON, || world.log().contains("deleting the unusable local store"));
}

#[test]
fn without_a_writable_store_mail_is_relayed_and_bounces_wait() {
    let (mut world, own) = (World::new(), Disk::memory(8));
    world.mount(&own);
    world.assert_works();
    world.assert_relays_without_store(|world| {
        output("mount", &["-o", "remount,bind,ro", text(&world.store)]);
    });
}

#[test]
fn when_the_disk_of_the_store_fills_mail_is_relayed_and_bounces_wait() {
    let (mut world, mut own) = (World::new(), Disk::memory(8));
    world.mount(&own);
    world.assert_works();
    own.fill();
    // The last block of the file still has some room.
    let is_deferred = |_| {
        world.bounce(&world.relay());
        let has_failed = || {
            let log = std::fs::read_to_string(world.node.delivery_log()).unwrap();
            log.contains("the local store is unavailable")
        };
        eventually("a result", SOON, || has_failed() || world.node.queued() == 0);
        has_failed()
    };
    assert!((0..200).any(is_deferred));
    world.node.admin(&["queue", "delete", "--all", "--yes"]);
    world.assert_relays_without_store(|_| own.fill());
}

#[test]
fn a_node_with_a_store_starts_on_a_full_disk_and_recovers() {
    let mut world = World::new();
    world.assert_works();
    world.node.kill();
    world.disk.fill();
    world.node.begin();
    let node = &world.node;
    eventually("the node", SOON, || node.try_admin(&["queue", "summary"]).status.success());
    world.disk.free();
    world.node.await_ready();
    world.relay();
    world.restart(|_| ());
    world.assert_works();
}
