//! Refused calls are recorded, and customer links end with their token.

use serde_json::{Value, json};

use super::{api, curl, customer_link, operator, run, text};
use crate::support::node::Node;

fn audit(node: &Node, kind: &str) -> Vec<Value> {
    node.json(&["cluster", "audit", "--all", "--kind", kind]).as_array().unwrap().clone()
}

#[test]
fn calls_beyond_a_role_are_refused_and_recorded() {
    let node = Node::start();
    node.serve("acme.test", "192.0.2.1:25");
    node.serve("bolt.test", "198.51.100.2:25");
    run(&node, "domain add other.test --alias-of acme.test");
    let overlap = json!({"name": "it.acme.test", "alias_of": "bolt.test", "allow_overlap": true});
    for (role, call, body, status) in [
        ("support", "domain/recipients", json!({"name": "acme.test", "remove": ["jane"]}), 403),
        ("provisioning", "domain/hand-over", json!({"name": "acme.test"}), 403),
        ("provisioning", "domain/add", overlap, 403),
        ("provisioning", "domain/set", json!({"name": "acme.test", "customer": "bolt"}), 409),
        ("customer:bolt", "domain/show", json!({"name": "acme.test"}), 404),
    ] {
        let name = call.replace('/', "-");
        assert_eq!(
            api(&node, &operator(&node, &name, role).0, call, &body).status,
            status,
            "{call}"
        );
        let record = &audit(&node, "denied")[0];
        assert!(
            text(record, "actor").starts_with(&name) && text(record, "what").contains("acme.test")
        );
        assert!(record["refused"].is_string());
    }
}

#[test]
fn a_new_token_ends_the_customer_links_of_the_old_one() {
    let node = Node::start();
    node.serve("acme.test", "192.0.2.1:25");
    let link = customer_link(&node, &operator(&node, "jane", "support").0, "acme");
    assert_eq!(curl(node.http(), &link, &[]).status, 200);
    run(&node, "operator token jane");
    assert_eq!(curl(node.http(), &link, &[]).status, 404);
}
