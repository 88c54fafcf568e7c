//! The audit log of rules about senders and clients.

use crate::support::node::Node;

#[test]
fn a_change_of_rules_that_changes_nothing_leaves_no_record() {
    let node = Node::start();
    let changed = |words: &[&str]| node.json(&[&["sender"], words].concat())["changed"].clone();
    assert_eq!(changed(&["block", "b.test", "192.0.2.9/24", "a.test"]), 3);
    let audit = || node.admin(&["cluster", "audit"]).matches("sender ").count();
    assert_eq!(changed(&["block", "B.test.", "192.0.2.0/24"]), 0);
    assert_eq!(changed(&["forget", "c.test"]), 0);
    assert!(!node.try_admin(&["sender", "allow", "a.test", "not a pattern"]).status.success());
    assert_eq!(audit(), 1);
    let page = node.json(&["sender", "list", "--after", "192.0.2.0/24", "--limit", "1"]);
    assert_eq!(page, serde_json::json!([{ "pattern": "a.test", "rule": "block" }]));
}
