//! Address extensions and alias domains.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;

use crate::support::fleet::assert_fails;
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use crate::support::{SOON, eventually, free_address};

const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";

fn rcpt(node: &Node, to: &str) -> String {
    node.client().envelope("a@sender.test", &[to])[1].line()
}

fn send(node: &Node, to: &[&str]) {
    let reply = node.client().deliver("a@sender.test", to, TEXT);
    assert_eq!(reply.code, 250, "{to:?}: {reply:?}");
}

#[test]
fn a_mailbox_that_accepts_any_extension_needs_no_more_callouts() {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&asked);
    let sink = Sink::scripted(move |step| {
        let Step::Rcpt(to) = step else { return Action::Default };
        seen.lock().push((*to).to_owned());
        match ["<jane+", "<bob@", "<bob+one@"].iter().any(|start| to.starts_with(start)) {
            true => Action::Default,
            false => Action::Reply("550 5.1.1 User unknown".to_owned()),
        }
    });
    let node = Node::start();
    node.serve("acme.test", &sink.route());
    node.admin(&["domain", "set", "acme.test", "--verify", "callout"]);
    for (local, code) in [("bob+x", "550"), ("bob", "250"), ("bob+one", "250"), ("jane+1", "250")] {
        assert!(rcpt(&node, &format!("{local}@acme.test")).starts_with(code), "{local}");
    }
    eventually("the answer about any extension", SOON, || {
        node.json(&["explain", "rcpt", "jane+2@acme.test"])["check"] == "all"
    });
    assert!(rcpt(&node, "jane+2@acme.test").starts_with("250 "));
    assert!(rcpt(&node, "bob+y@acme.test").starts_with("550 "));
    assert!(!asked.lock().iter().any(|to| to.contains("jane+2")));
}

#[test]
fn mail_that_waits_while_its_domain_becomes_an_alias_is_rewritten() {
    let keywords = vec!["PIPELINING"];
    let (sink, node) = (Sink::with(SinkOptions { keywords, ..Default::default() }), Node::start());
    node.serve("acme.test", &sink.route());
    let nowhere = free_address().to_string();
    node.admin(&["domain", "add", "other.test", "--customer", "acme", "--route", &nowhere]);
    send(&node, &["jane@other.test"]);
    node.await_log("status=deferred");
    let set =
        |options: &[&str]| node.try_admin(&[&["domain", "set", "other.test"], options].concat());
    let both = ["--allow-sender", "shop.test", "--block-sender", "*@shop.test"];
    assert_fails(&set(&both), "shop.test cannot be both allowed and blocked");
    assert!(set(&both[..2]).status.success());
    let changed = set(&["--alias-of", "acme.test"]);
    let printed = String::from_utf8([changed.stdout, changed.stderr].concat()).unwrap();
    assert!(printed.contains("the options of other.test have no effect"), "{printed}");
    assert_eq!(sink.await_count(1, SOON)[0].rcpt, ["<jane@acme.test>"], "no DSN, no ORCPT");
}

#[test]
fn an_alias_moves_to_another_customer_only_together_with_its_target() {
    let node = Node::start();
    node.serve("z.test", "127.0.0.1:9");
    node.admin(&["customer", "add", "bolt", "--contact", "it@example.test"]);
    node.admin(&["domain", "add", "a.test", "--alias-of", "z.test"]);
    assert_fails(&node.try_admin(&["domain", "remove", "z.test"]), "remove a.test first");
    let moved = ["domain", "set", "z.test", "--customer", "bolt", "--route", "127.0.0.1:9"];
    assert_fails(&node.try_admin(&moved), "without its aliases");
    let file = node.folder().join("fleet.toml");
    let apply = |text: &str, options: &[&str]| {
        std::fs::write(&file, text).unwrap();
        node.try_admin(&[&["apply", file.to_str().unwrap()], options].concat())
    };
    let moved = "[domains.'z.test']\ncustomer = 'bolt'\n";
    assert_fails(&apply(moved, &[]), "must name the route");
    assert_fails(&apply(&format!("{moved}route = 'mx'"), &[]), "add a.test to the file");
    let wanted = node.admin(&["export"]).replace("customer = \"z\"", "customer = \"bolt\"");
    let shown = String::from_utf8(apply(&wanted, &["--dry-run"]).stdout).unwrap();
    assert!(shown.contains("a.test") && shown.contains("z.test"), "{shown}");
    assert!(apply(&wanted, &[]).status.success());
    assert_eq!(node.admin(&["export"]), wanted);

    node.admin(&["domain", "add", "*.z.test", "--customer", "bolt", "--route", "127.0.0.1:9"]);
    node.admin(&["domain", "add", "hr.z.test", "--alias-of", "z.test"]);
    let back = "[domains.'z.test']\ncustomer = 'z'\nroute = 'mx'\nallow_overlap = true\n\
                [domains.'a.test']\ncustomer = 'z'\nalias_of = 'z.test'\n\
                [domains.'hr.z.test']\ncustomer = 'z'\nalias_of = 'z.test'\n";
    assert_fails(&apply(back, &[]), "hr.z.test is below *.z.test");
    assert!(apply(&format!("{back}allow_overlap = true\n"), &[]).status.success());
    assert!(apply("", &["--prune", "--yes", "--force", "z.test,*.z.test"]).status.success());
    assert_eq!(node.json(&["domain", "list"]), json!([]));
}
