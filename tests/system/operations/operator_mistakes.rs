//! A dangerous change needs a confirmation on a terminal.

use crate::support::node::{Node, PROGRAM};
use crate::support::process::attempt_with;

#[test]
fn a_short_queue_lifetime_needs_a_confirmation() {
    let node = Node::start();
    let socket = node.socket();
    let command = format!("{PROGRAM} --admin {} settings set queue.lifetime 1s", socket.display());
    let words = ["script", "-qec", &command, "/dev/null"].map(str::to_owned);
    let shown = String::from_utf8(attempt_with(&words, "n\n").stdout).unwrap();
    assert!(shown.contains("Continue?") && shown.contains("nothing was changed"), "{shown}");
    assert_eq!(node.admin(&["settings", "get", "queue.lifetime"]).trim(), "5d");
}
