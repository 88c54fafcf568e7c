//! After a crash, possible duplicates are marked.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::fixtures::copies::{count, data, deliver};
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually, free_address};

const MARK: &str = "may have delivered it already";

fn marks(node: &Node) -> usize {
    std::fs::read_to_string(node.delivery_log()).unwrap().matches(MARK).count()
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
