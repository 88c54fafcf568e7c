//! With a recipient list, every node rejects all other recipients without asking the customer's
//! server.

use std::path::PathBuf;

use serde_json::Value;

use crate::support::fleet::{assert_fails, assert_succeeds};
use crate::support::node::Node;
use crate::support::process::stderr;
use crate::support::sink::Sink;
use crate::support::{SOON, eventually, scratch};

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
fn a_file_with_invalid_lines_changes_nothing() {
    let node = Node::start();
    let folder = scratch();
    let good = write(&folder, "good.txt", "jane\n");
    let bad = write(&folder, "bad.txt", "jane\nja ne\n# fine\nbob@other.test\n");
    let patterns: String = (0..300).map(|n| format!("p{n}-*\n")).collect();
    let patterns = write(&folder, "patterns.txt", &patterns);
    node.admin(&["customer", "add", "acme", "--contact", "ops@acme.test"]);
    let add = ["domain", "add", "acme.test", "--customer", "acme", "--route", "mx"];
    let assert_fails = |words: &[&str], expected: &str| {
        let done = node.try_admin(words);
        let printed = String::from_utf8_lossy(&done.stderr).into_owned();
        assert_eq!(done.status.code(), Some(1), "{printed}");
        assert!(printed.contains(expected), "{printed:?} does not contain {expected:?}");
    };
    assert_fails(&[&add[..], &["--recipients", &bad]].concat(), "line 2: ja ne");
    assert_eq!(node.json(&["domain", "list"]), serde_json::json!([]));
    node.admin(&[&add[..], &["--recipients", &good]].concat());
    let before = node.json(&["domain", "show", "acme.test"]);
    let set = |file| ["domain", "set", "acme.test", "--recipients", file];
    assert_fails(&set(&bad), "line 2: ja ne");
    let foreign = write(&folder, "foreign.txt", "bob@other.test OK\njane@acme.test 550 gone\n");
    assert_fails(&set(&foreign), "the list has no recipient of acme.test");
    assert_fails(&set("/nowhere"), "cannot read /nowhere");
    assert_fails(&set(&patterns), "at most 200 patterns");
    assert_fails(&["domain", "set", "nobody.test", "--no-recipients"], "there is no domain");
    let old = ["--expect-version", "1", "domain", "set", "acme.test", "--no-recipients"];
    assert_fails(&old, "was changed in the meantime");
    assert_eq!(node.json(&["domain", "show", "acme.test"]), before);
}

#[test]
fn an_empty_recipient_list_needs_confirmation() {
    let node = Node::start();
    let folder = scratch();
    let empty = write(&folder, "empty.txt", "# to be filled in\n\n");
    node.admin(&["customer", "add", "acme", "--contact", "ops@acme.test"]);
    let add = ["domain", "add", "acme.test", "--customer", "acme", "--route", "127.0.0.1:9"];
    let set = ["domain", "set", "acme.test"];
    let assert_fails = |words: &[&str], file: &str| {
        let done = node.try_admin(&[words, &["--recipients", file]].concat());
        let printed = String::from_utf8_lossy(&done.stderr).into_owned();
        assert_eq!(done.status.code(), Some(1), "{printed}");
        for words in ["nothing was changed", "is empty", "--no-recipients", "--allow-empty"] {
            assert!(printed.contains(words), "{printed:?} does not contain {words:?}");
        }
    };
    assert_fails(&add, &empty);
    assert_eq!(node.json(&["domain", "list"]), serde_json::json!([]));
    node.admin(&add);
    assert_fails(&set, &empty);
    assert_fails(&set, "/dev/null");
    assert!(list(&node).is_null());
    assert!(answer(&node, "jane@acme.test").starts_with("250 "));
    node.admin(&[&set[..], &["--recipients", &empty, "--allow-empty"]].concat());
    assert_eq!(list(&node)["addresses"], 0);
    assert!(answer(&node, "jane@acme.test").starts_with("550 5.1.1"));
    assert!(answer(&node, "postmaster@acme.test").starts_with("250 "));
}

#[test]
fn single_recipients_are_shown_added_and_removed() {
    let sink = Sink::start();
    let node = Node::start();
    let folder = scratch();
    node.serve("acme.test", &sink.route());
    let change =
        |words: &[&str]| node.try_admin(&[&["domain", "recipients", "acme.test"], words].concat());
    let none = change(&["--add", "jane"]);
    assert!(stderr(&none).contains("has no recipient list"), "{none:?}");
    assert!(answer(&node, "bob@acme.test").starts_with("250 "), "everybody is still accepted");
    let file = write(&folder, "users.txt", "jane\nsales-*\n");
    node.admin(&["domain", "set", "acme.test", "--recipients", &file]);
    assert!(answer(&node, "bob@acme.test").starts_with("550 "));
    let done = change(&["--add", "Bob@acme.test", "--remove", "sales-*"]);
    assert!(stderr(&done).contains("2 recipients of acme.test added or removed"), "{done:?}");
    assert_eq!(
        node.json(&["domain", "recipients", "acme.test"]),
        serde_json::json!(["bob", "jane"])
    );
    assert!(answer(&node, "bob@acme.test").starts_with("250 "));
    assert!(answer(&node, "sales-eu@acme.test").starts_with("550 "));
    for (words, why) in [
        (&["--remove", "eve"][..], "eve is not on the recipient list"),
        (&["--remove", "bob", "--remove", "jane"], "would be empty"),
        (&["--add", "x@other.test"], "is not in acme.test"),
    ] {
        let refused = change(words);
        assert!(!refused.status.success() && stderr(&refused).contains(why), "{refused:?}");
    }
    assert_eq!(list(&node)["addresses"], 2);
}

#[test]
fn a_repeated_upload_does_not_block_others() {
    let (node, folder) = (Node::start(), scratch());
    node.serve("acme.test", "127.0.0.1:9");
    let list = write(&folder, "list", "jane\n");
    let set = ["--request-id", "7", "domain", "set", "acme.test", "--recipients", &list];
    // More often than uploads may be open.
    for _ in 0..20 {
        node.admin(&set);
    }
    node.admin(&set[2..]);
}

#[test]
fn a_list_that_drops_many_entries_or_a_pattern_in_use_needs_force() {
    let (sink, node, folder) = (Sink::start(), Node::start(), scratch());
    node.serve("acme.test", &sink.route());
    let users = |range: std::ops::Range<u32>| range.map(|n| format!("u{n}\n")).collect::<String>();
    let set = |text: &str| {
        node.try_admin(&[
            "domain",
            "set",
            "acme.test",
            "--recipients",
            &write(&folder, "list", text),
        ])
    };
    let all = format!("{}sales-*\nold-*\nu50+*\n", users(0..97));
    assert_succeeds("the first list", &set(&all));
    let to = ["u3+x@acme.test", "Sales-EU@acme.test", "u50+x@acme.test"];
    assert_eq!(node.client().deliver("a@sender.test", &to, b"\r\n").code, 250);
    eventually("the recipients are named", SOON, || {
        let refused = set(&users(1000..1200));
        assert_fails(&refused, "drops 100 of 100 entries");
        stderr(&refused).contains("received mail recently: sales-eu, u3, u50.")
    });
    assert_fails(&set(&format!("{}sales-*\n", users(10..97))), "drops 11 of 100 entries");
    assert_fails(&set(&users(0..97)), "drops 2 of 100 entries, including sales-*");
    assert_succeeds("a wider pattern", &set(&format!("{}s*\n", users(9..97))));

    let file = write(&folder, "fleet.toml", "[domains.\"acme.test\"]\nrecipients_file = \"few\"\n");
    write(&folder, "few", "u9@acme.test OK\nu9@bolt.test OK\n");
    assert_fails(&node.try_admin(&["apply", &file]), "working addresses");
    let forced = stderr(&node.try_admin(&["apply", &file, "--force", "acme.test"]));
    assert!(forced.contains("left out: 1 address of another domain (line 2"), "{forced}");
    assert_succeeds("a small list", &set("jane\n"));
}
