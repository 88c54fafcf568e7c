//! `export` and `apply`: the desired state in a file.

use std::fmt::Write as _;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::fleet::{Fleet, assert_fails};
use crate::support::node::{Node, PROGRAM};
use crate::support::{SOON, eventually};

/// A file as `export` prints it, in which every value differs from its default.
const EVERYTHING: &str = include_str!("../../data/everything.toml");
const ACME: &str =
    "[customers.acme]\n[domains.\"acme.test\"]\ncustomer = \"acme\"\nroute = \"mx\"\n";

fn write(node: &Node, text: &str) -> String {
    let file = node.folder().join("fleet.toml");
    std::fs::write(&file, text).unwrap();
    file.display().to_string()
}

fn apply(node: &Node, text: &str, options: &[&str]) -> Output {
    node.try_admin(&[&["apply", &write(node, text)], options].concat())
}

/// The exit code and what was printed.
fn outcome(done: &Output) -> (i32, String) {
    let printed = [&done.stdout, &done.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    (done.status.code().unwrap(), printed.concat())
}

fn changed(node: &Node, text: &str) -> Value {
    node.json(&["apply", &write(node, text)])["changed"].clone()
}

fn audit(node: &Node) -> Value {
    node.json(&["cluster", "audit", "--limit", "1000"])
}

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

#[test]
fn the_file_has_every_field_of_domains_and_customers() {
    let node = Node::start();
    changed(&node, EVERYTHING);
    let exported = node.admin(&["export"]);
    let observed =
        ["recipient_list", "workarounds", "ownership", "mta_sts_check", "incident", "maintenance"];
    for (subject, name, others) in [
        ("domain", "acme.test", [&["name", "version"], &observed[..]].concat()),
        // The fleet assigns MX names.
        ("customer", "acme", vec!["id", "version", "names"]),
    ] {
        let shown = node.json(&[subject, "show", name]);
        for field in shown.as_object().unwrap().keys().filter(|key| !others.contains(&key.as_str()))
        {
            assert!(exported.contains(&format!("\n{field} = ")), "the file lacks {field}");
        }
    }
}

#[test]
fn a_dry_run_prints_the_difference_and_changes_nothing() {
    let node = Node::start();
    changed(&node, &format!("{ACME}recipients = [\"bob\", \"jane\"]\n"));
    let (before, exported) = (audit(&node), node.admin(&["export"]));
    let text = format!(
        "{ACME}tls = \"require\"\nrecipients = [\"Jane@acme.test\", \"joe\"]\n\
         [domains.\"Bücher.test\"]\ncustomer = \"acme\"\nroute = \"mail.acme.test\"\n\
         [settings]\nqueue.lifetime = \"10d\"\n"
    );
    let expected = "~ setting queue.lifetime: 5d -> 10d\n\
        ~ domain acme.test\n    tls: opportunistic -> require\n    \
        recipients: add joe; remove bob\n\
        + domain Bücher.test\n    customer: acme\n    route: mail.acme.test:25\n\
        1 to add, 2 to change, 0 to remove\n";
    assert_eq!(outcome(&apply(&node, &text, &["--dry-run"])), (3, expected.to_owned()));
    assert_eq!((audit(&node), node.admin(&["export"])), (before, exported));
    assert_eq!(changed(&node, &text), 3);
    let records = audit(&node).to_string();
    assert!(records.contains("\"domain set acme.test --tls require; "), "{records}");
}

#[test]
fn nothing_is_deleted_without_prune() {
    let node = Node::start();
    let rules = "blocked_senders = [\"ours.test\"]\n";
    changed(&node, &format!("{ACME}{rules}[customers.old]\n"));
    node.admin(&["domain", "add", "old.test", "--customer", "old", "--route", "mx"]);
    node.admin(&["domain", "set", "acme.test", "--block-sender", "theirs.test", "--xclient", "on"]);
    let field = |name: &str| node.json(&["domain", "show", "acme.test"])[name].clone();
    let with_rules = format!("{ACME}{rules}");
    assert_eq!(changed(&node, &with_rules), 0);
    assert_fails(&apply(&node, ACME, &["--prune"]), "removes 1 customer and 1 domain");
    assert_fails(&apply(&node, "", &["--prune", "--yes"]), "has no domain");
    node.admin(&["domain", "show", "old.test"]);

    assert_eq!(outcome(&apply(&node, ACME, &["--prune", "--yes"])).0, 0);
    assert_fails(&node.try_admin(&["customer", "show", "old"]), "no customer old");
    assert_eq!(field("blocked_senders"), json!(["ours.test", "theirs.test"]), "not mentioned");
    assert_eq!(outcome(&apply(&node, &with_rules, &["--prune", "--yes"])).0, 0);
    assert_eq!((field("blocked_senders"), field("xclient")), (json!(["ours.test"]), json!(true)));
}

#[test]
fn all_errors_of_a_file_are_named_with_their_lines_and_nothing_is_changed() {
    let node = Node::start();
    let (before, lines) = (
        audit(&node),
        [
            ("[settings]", ""),
            ("\"queue.lifetime\" = \"soon\"", "queue.lifetime must be a duration"),
            ("\"queue.nothing\" = \"1\"", "there is no setting queue.nothing"),
            ("[customers.acme]", ""),
            ("contacts = \"it@example.test\"", "expected a list"),
            ("[domains.\"good.test\"]", ""),
            ("customer = \"acme\"", ""),
            ("route = \"mx\"", ""),
            ("[domains.\"bad.test\"]", ""),
            ("customer = \"nobody\"", "there is no customer nobody"),
            ("route = \"a.test:0\"", "is not a port"),
            ("connections_max = 5000", "1 to 1000"),
            ("xclinet = true", "did you mean xclient?"),
            ("blacklist = \"no\"", "expected a boolean"),
            ("recipients_file = \"absent.txt\"", "cannot read"),
            ("[domains.\"GOOD.test\"]", "good.test is in the file twice"),
            ("[domains.\"new.test\"]", "needs a customer"),
            ("[domains.other.test]", "needs quotes"),
            ("[domain]", "did you mean domains?"),
        ],
    );
    let text: Vec<&str> = lines.iter().map(|(line, _)| *line).collect();
    let (code, printed) = outcome(&apply(&node, &text.join("\n"), &[]));
    assert_eq!(code, 1, "{printed}");
    for (number, (_, expected)) in (1..).zip(lines) {
        let found = printed.lines().find(|line| line.starts_with(&format!("line {number}: ")));
        assert_eq!(found.is_some(), !expected.is_empty(), "line {number}: {printed}");
        assert!(found.unwrap_or_default().contains(expected), "line {number}: {printed}");
    }
    assert_eq!(audit(&node), before);
}

#[test]
fn settings_that_limit_each_other_are_applied_in_any_order() {
    let node = Node::start();
    for [min, max] in [["20h", "22h"], ["1s", "2s"]] {
        let text =
            format!("[settings]\nqueue.retry_min = \"{min}\"\nqueue.retry_max = \"{max}\"\n");
        assert_eq!(changed(&node, &text), 2);
    }
}

#[test]
fn a_key_in_a_setting_is_not_exported() {
    let node = Node::start();
    node.admin(&["settings", "set", "filter.dns_lists", "abcdefghijklmnop.zen.lists.test"]);
    let (_, printed) = outcome(&node.try_admin(&["export"]));
    assert!(printed.contains("filter.dns_lists is left out"), "{printed}");
    assert!(!printed.contains("abcdefgh"), "{printed}");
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
