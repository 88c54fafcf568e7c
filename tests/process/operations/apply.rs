//! `export` and `apply`: the desired state in a file.

use serde_json::json;

use crate::support::fixtures::apply::{EVERYTHING, apply, audit, changed, outcome};
use crate::support::fleet::assert_fails;
use crate::support::node::Node;

const ACME: &str =
    "[customers.acme]\n[domains.\"acme.test\"]\ncustomer = \"acme\"\nroute = \"mx\"\n";

#[test]
fn the_file_has_every_field_of_domains_and_customers() {
    let node = Node::start();
    changed(&node, EVERYTHING);
    let exported = node.admin(&["export"]);
    let observed = [
        "source",
        "recipient_list",
        "workarounds",
        "ownership",
        "mta_sts_check",
        "incident",
        "second_incident",
        "second_recipient_list",
        "maintenance",
        "uncounted_rejection",
    ];
    for (subject, name, others) in [
        ("domain", "acme.test", [&["name", "version"], &observed[..]].concat()),
        // The fleet assigns MX names, and only a contact can unsubscribe.
        ("customer", "acme", vec!["id", "version", "names", "unsubscribed"]),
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
fn an_endless_file_is_refused() {
    let node = Node::start();
    changed(&node, ACME);
    let list = ["domain", "set", "acme.test", "--recipients", "/dev/zero"];
    for command in [&["apply", "/dev/zero"][..], &list] {
        assert_fails(&node.try_admin(command), "a file must be smaller than 128 MiB");
    }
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
    assert_fails(&apply(&node, "", &["--prune", "--yes"]), "would reject 2 of 2 domains");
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
