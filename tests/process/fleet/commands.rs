//! Changes of the replicated state: retries and refusals.

use crate::support::fleet::{Fleet, assert_fails};
use crate::support::node::Node;

fn add<'a>(id: &'a str, name: &'a str) -> [&'a str; 7] {
    ["customer", "add", id, "--contact", "ops@acme.test", "--name", name]
}

#[test]
fn a_retried_request_is_applied_once_on_any_node() {
    let fleet = Fleet::start(3);
    let with_id = |node: usize, words: &[&str]| {
        let id = ["--request-id", "c0ffee"];
        fleet.nodes[node].json(&[&id[..], words].concat())
    };
    let first = with_id(0, &add("acme", "Acme"));
    assert_eq!(first["changed"], 1);
    let version = fleet.nodes[0].json(&["customer", "show", "acme"])["version"].clone();
    for node in [1, 2, 0] {
        assert_eq!(with_id(node, &add("acme", "Acme")), first, "the same answer");
    }
    assert_eq!(fleet.nodes[2].json(&["customer", "show", "acme"])["version"], version);
    // Another command with the same ID fails.
    let other = ["--request-id", "c0ffee", "customer", "remove", "acme"];
    assert_fails(&fleet.nodes[1].try_admin(&other), "this request ID was used for another change");
    fleet.nodes[2].json(&["customer", "show", "acme"]);
    // Without the ID it is a new request and fails.
    assert_fails(&fleet.nodes[1].try_admin(&add("acme", "Acme")), "acme");
}

#[test]
fn a_refused_request_stays_refused_when_another_one_has_set_its_values() {
    let node = Node::start();
    node.serve("acme.test", "127.0.0.1:2525");
    for domain in ["b.test", "c.test"] {
        node.admin(&["domain", "add", domain, "--alias-of", "acme.test"]);
    }
    let change = ["domain", "set", "b.test", "--alias-of", "c.test"];
    let refused = [&["--request-id", "c0ffee"][..], &change].concat();
    assert_fails(&node.try_admin(&refused), "itself an alias");
    node.admin(&["domain", "set", "c.test", "--route", "127.0.0.1:2525"]);
    node.admin(&change);
    assert_fails(&node.try_admin(&refused), "itself an alias");
}

#[test]
fn a_change_beyond_the_budget_is_refused_before_it_is_proposed() {
    let fleet = Fleet::start(1);
    let node = &fleet.nodes[0];
    node.serve("acme.test", "127.0.0.1:9");
    node.admin(&["settings", "set", "customer.budget_mib", "1"]);
    let file = node.folder().join("recipients");
    let lines: Vec<String> = (0..30_000).map(|n| format!("{n:050}@acme.test")).collect();
    std::fs::write(&file, lines.join("\n")).unwrap();
    let done =
        node.try_admin(&["domain", "set", "acme.test", "--recipients", file.to_str().unwrap()]);
    assert_fails(&done, "its budget of 1 MiB");
    // The state machine records all that it refuses.
    assert!(!node.admin(&["cluster", "audit"]).contains("recipients"));
}
