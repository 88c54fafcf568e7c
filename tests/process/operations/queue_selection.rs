//! The queue commands select by sender, recipient and client.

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
}
