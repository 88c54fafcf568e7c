//! After a crash, possible duplicates are marked.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::support::fixtures::copies::{count, deliver};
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
    let dots = Arc::new(AtomicUsize::new(0));
    let (hanging, seen) = (Arc::clone(&hangs), Arc::clone(&dots));
    let server = Sink::scripted(move |step| {
        seen.fetch_add(usize::from(matches!(step, Step::Dot)), Ordering::Relaxed);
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
    for crashes in [1, 2] {
        eventually("the attempt, and the promise not to send the others", SOON, || {
            dots.load(Ordering::Relaxed) == crashes
                && (crashes > 1 || count(&node, "parked") >= 4.0)
        });
        node.admin(&["queue", "release", "--domain", "down.test"]); // this syncs the spool
        node.kill();
        node.begin();
        node.await_ready();
        eventually("the mark", SOON, || marks(&node) >= crashes);
        assert_eq!(count(&node, "possible_duplicate"), 1.0);
    }
    hangs.store(false, Ordering::Relaxed);
    let id = node.json(&["queue", "list", "--domain", "down.test"])[0]["id"].clone();
    assert!(!node.admin(&["trace", id.as_str().unwrap()]).contains(MARK));
    assert_eq!(marks(&node), 2);
}
