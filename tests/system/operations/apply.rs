//! `export` and `apply`: the desired state in a file.

use std::fmt::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::support::fixtures::apply::{EVERYTHING, apply, audit, changed, outcome, write};
use crate::support::fleet::Fleet;
use crate::support::node::{Node, PROGRAM};
use crate::support::{SOON, eventually};

#[test]
fn an_export_recreates_the_fleet_and_a_second_apply_changes_nothing() {
    let mut fleet = Fleet::start(3);
    assert_ne!(changed(&fleet.nodes[1], EVERYTHING), 0);
    let exported = fleet.nodes[2].admin(&["export"]);
    assert_eq!(exported, EVERYTHING);
    fleet.await_same_state();
    let seen = |node: &Node| (audit(node), node.json(&["domain", "list"]));
    let before = seen(&fleet.nodes[0]);
    for options in [&["--dry-run"][..], &[], &["--prune"]] {
        let done = apply(&fleet.nodes[0], &exported, options);
        assert_eq!(outcome(&done), (0, "nothing differs\n".to_owned()));
    }
    assert_eq!(seen(&fleet.nodes[0]), before);
}

fn many(count: usize) -> String {
    (0..count).fold("[customers.acme]\n".to_owned(), |mut text, number| {
        let list = if number % 100 == 0 { "recipients = [\"jane\"]" } else { "" };
        let values = format!("customer = \"acme\"\nroute = \"mx\"\n{list}");
        writeln!(text, "[domains.\"d{number}.test\"]\n{values}").unwrap();
        text
    })
}

#[test]
fn an_interrupted_apply_can_be_repeated_on_another_host() {
    const COUNT: usize = 5100;
    let mut fleet = Fleet::start(3);
    let [one, two, three] = &fleet.nodes[..] else { panic!("three nodes") };
    let mut first = Command::new(PROGRAM);
    first.arg("--admin").arg(one.socket()).args(["apply", &write(one, &many(COUNT))]);
    let mut first = first.stderr(Stdio::null()).spawn().unwrap();
    eventually("the first part", 10 * SOON, || {
        assert!(first.try_wait().unwrap().is_none_or(|status| status.success()), "apply failed");
        std::thread::sleep(Duration::from_millis(200)); // leave the processor to the check
        one.try_admin(&["domain", "show", "d0.test"]).status.success()
    });
    first.kill().unwrap();
    first.wait().unwrap();
    // The part that the first host has received may still be on its way.
    eventually("the rest", 10 * SOON, || apply(two, &many(COUNT), &[]).status.success());
    assert_eq!(changed(three, &many(COUNT)), 0);
    assert_eq!(three.json(&["domain", "list"]).as_array().unwrap().len(), COUNT);
    let records = three.json(&["cluster", "audit", "--limit", "10000"]);
    let is_addition = |record: &&Value| {
        record["what"].as_str().unwrap().starts_with("domain add ") && record["refused"].is_null()
    };
    assert_eq!(records.as_array().unwrap().iter().filter(is_addition).count(), COUNT);
    let (head, why) = three.post("Content-Type: application/json\r\n", r#"{"call":"domain_list"}"#);
    assert!(head.contains(" 422 ") && why.contains("`limit`"), "never a part for all: {why}");
    fleet.await_same_state();
}

#[test]
fn a_large_apply_shows_its_progress_on_a_terminal() {
    let node = Node::start();
    let (socket, file) = (node.socket(), write(&node, &many(1499)));
    let command = format!("{PROGRAM} --admin {} apply {file}", socket.display());
    let terminal = Command::new("script").args(["-qec", &command, "/dev/null"]).output().unwrap();
    let shown = String::from_utf8_lossy(&terminal.stdout);
    for words in ["1000 of 1500 checked", "1000 of 1500 changes made", "1500 added"] {
        assert!(shown.contains(words), "{shown}");
    }
}
