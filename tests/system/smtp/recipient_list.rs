//! With a recipient list, every node rejects all other recipients without asking the customer's
//! server.

use std::path::PathBuf;

use serde_json::Value;

use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::sink::Sink;
use crate::support::{SOON, eventually, scratch};

const NAMES: usize = 100_000;

fn write(folder: &tempfile::TempDir, name: &str, text: &str) -> String {
    let path: PathBuf = folder.path().join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn answer(node: &Node, to: &str) -> String {
    node.client().envelope("a@sender.test", &[to])[1].line()
}

fn list(node: &Node) -> Value {
    node.json(&["domain", "show", "acme.test"])["recipient_list"].clone()
}

#[test]
fn recipients_missing_from_a_long_list_are_rejected_on_every_node() {
    let sink = Sink::start();
    let mut fleet = Fleet::start(3);
    let folder = scratch();
    let mut text = "# Everybody here\n\nsales-*\n*+lists@ACME.test\n".to_owned();
    (0..NAMES).for_each(|n| text.push_str(&format!("User.{n}\n")));
    let file = write(&folder, "users.txt", &text);
    let first = &fleet.nodes[0];
    first.admin(&["customer", "add", "acme", "--contact", "ops@acme.test"]);
    let route = sink.route();
    let add = ["domain", "add", "acme.test", "--customer", "acme", "--route", &route];
    first.admin(&[&add[..], &["--recipients", &file]].concat());
    for node in &fleet.nodes {
        eventually("the list at every node", SOON, || {
            let row = list(node);
            (&row["addresses"], &row["patterns"]) == (&NAMES.into(), &2.into())
        });
        for to in ["user.99999@acme.test", "USER.0@Acme.Test", "sales-eu@acme.test"] {
            assert!(answer(node, to).starts_with("250 "), "{to}");
        }
        for to in ["x+lists@acme.test", "Postmaster@acme.test"] {
            assert!(answer(node, to).starts_with("250 "), "{to}");
        }
        assert_eq!(
            answer(node, "User.100000@acme.test"),
            "550 5.1.1 <User.100000@acme.test>... no such user here"
        );
    }
    let explained = fleet.nodes[1].json(&["explain", "rcpt", "nobody@acme.test"]);
    assert_eq!(explained["check"], "recipient_list");
    let metric = "mxfleet_policy_decisions_total{check=\"recipient_list\",decision=\"reject\"}";
    assert_eq!(fleet.nodes[2].metric(metric), 1.0);

    // A new list replaces the old one atomically, also on a node that was down.
    let version = list(&fleet.nodes[0])["version"].as_u64().unwrap();
    fleet.nodes[2].kill();
    let file = write(&folder, "fewer.txt", "jane\n");
    fleet.nodes[1].admin(&["domain", "set", "acme.test", "--recipients", &file, "--force"]);
    fleet.nodes[2].restart();
    for node in &fleet.nodes {
        eventually("the new list", SOON, || list(node)["addresses"] == 1);
        assert!(list(node)["version"].as_u64().unwrap() > version);
        assert!(answer(node, "user.1@acme.test").starts_with("550 "));
        assert!(answer(node, "jane@acme.test").starts_with("250 "));
    }
    fleet.nodes[0].admin(&["domain", "set", "acme.test", "--no-recipients"]);
    for node in &fleet.nodes {
        eventually("everybody", SOON, || answer(node, "user.1@acme.test").starts_with("250 "));
        assert!(list(node).is_null());
    }
}
