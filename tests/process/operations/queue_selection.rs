//! The queue commands select by sender, recipient and client.

use std::os::unix::fs::FileExt as _;

use crate::support::node::Node;
use crate::support::sink::{Sink, SinkOptions};
use crate::support::{SOON, eventually, free_address};

#[test]
fn only_the_selected_mail_is_removed() {
    let (mut node, address) = (Node::start(), free_address());
    node.serve("acme.test", &address.to_string());
    for (from, to) in [
        ("bomb@junk.test", &["bob@acme.test"][..]),
        ("", &["jane@acme.test"]),
        ("a@partner.test", &["Bob@acme.test", "john@acme.test"]),
    ] {
        assert_eq!(node.client().deliver(from, to, b"Subject: x\r\n\r\nx\r\n").code, 250);
    }
    let count = |node: &Node, options: &[&str]| {
        node.json(&[&["queue", "list"], options].concat()).as_array().unwrap().len()
    };
    for (options, expected) in [
        (&["--from", "BOMB@junk.test"][..], 1),
        (&["--from", "@partner.test"], 1),
        (&["--from", "<>"], 1),
        (&["--to", "bob@acme.test"], 2),
        (&["--to", "bob@acme.test", "--from", "junk.test", "--domain", "acme.test"], 1),
        (&["--client", "127.0.0.0/8"], 3),
        (&["--client", "192.0.2.1"], 0),
    ] {
        assert_eq!(count(&node, options), expected, "{options:?}");
    }
    for wrong in [&["--client", "x"][..], &["--from", ""], &["--all", "--to", "a@b.test"], &[]] {
        assert!(!node.try_admin(&[&["queue", "delete", "--yes"], wrong].concat()).status.success());
    }
    assert_eq!(node.json(&["queue", "hold", "--from", "<>"])["changed"], 1);
    // A message is busy while it probes the server.
    eventually("the removal", SOON, || {
        node.json(&["queue", "delete", "--to", "bob@acme.test", "--yes"])["busy"] == 0
    });
    assert_eq!((count(&node, &[]), count(&node, &["--to", "bob@acme.test"])), (2, 0));
    node.restart();
    let server = Sink::with(SinkOptions { listen: Some(address), ..SinkOptions::default() });
    node.admin(&["queue", "retry", "--from", "partner.test"]);
    assert_eq!(server.await_count(1, SOON)[0].to(), ["john@acme.test"]);
    eventually("only the held message", SOON, || count(&node, &[]) == 1);
}

#[test]
fn removing_the_mail_of_a_domain_spares_the_recipients_of_others() {
    let node = Node::start();
    for domain in ["acme.test", "other.test"] {
        node.serve(domain, &free_address().to_string());
    }
    let to = ["jane@acme.test", "joe@other.test"];
    assert_eq!(node.client().deliver("a@list.test", &to, b"Subject: x\r\n\r\nx\r\n").code, 250);
    eventually("the removal", SOON, || {
        node.json(&["queue", "delete", "--domain", "acme.test", "--yes"])["changed"] == 1
    });
    let count = |to| node.json(&["queue", "list", "--to", to]).as_array().unwrap().len();
    eventually("only the other recipient", SOON, || to.map(count) == [0, 1]);
    let notes = || String::from_utf8(node.try_admin(&["stats"]).stderr).unwrap();
    eventually("the count of the removal", SOON, || notes().contains("removed: 1\n"));
}

#[test]
fn a_damaged_message_stops_no_command_for_the_others() {
    let mut node = Node::start();
    node.serve("acme.test", &free_address().to_string());
    for name in ["first", "second", "third"] {
        let (to, text) = (format!("{name}@acme.test"), format!("Subject: {name}\r\n\r\nx\r\n"));
        assert_eq!(node.client().deliver("a@list.test", &[&to], text.as_bytes()).code, 250);
    }
    // After this, only the commands read the messages, and only from the disk.
    node.admin(&["queue", "hold", "--all"]);
    node.restart();
    let count = || node.json(&["queue", "list"]).as_array().unwrap().len();
    eventually("the recovery", SOON, || count() == 3);
    for (name, command, expected) in [
        ("first", &["queue", "list"][..], "third@acme.test"),
        ("second", &["queue", "release", "--all"], "1 message released"),
    ] {
        damage(&node, &format!("Subject: {name}"));
        let output = node.try_admin(command);
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(printed.contains(expected) && printed.contains("left out"), "{printed}");
    }
}

/// Overwrites the first byte of `text` in the files of the spool.
fn damage(node: &Node, text: &str) {
    let files = std::fs::read_dir(node.folder().join("data/spool")).unwrap();
    for path in files.map(|file| file.unwrap().path()).filter(|path| path.is_file()) {
        let bytes = std::fs::read(&path).unwrap();
        let mut windows = bytes.windows(text.len()).take(100_000); // the rest is preallocated
        if let Some(offset) = windows.position(|window| window == text.as_bytes()) {
            let file = std::fs::File::options().write(true).open(path).unwrap();
            file.write_all_at(b"?", offset as u64).unwrap();
        }
    }
}
