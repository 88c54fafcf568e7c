//! Callouts reject unknown recipients before the message is sent. When a callout fails, mail is
//! accepted.

use crate::support::fixtures::callout::{callout, rcpt, server, times};
use crate::support::fleet::Fleet;
use crate::support::{SOON, eventually};

#[test]
fn one_callout_makes_every_node_reject_an_unknown_recipient() {
    let (sink, asked) = server(|local| local == "jane");
    let fleet = Fleet::start(3);
    callout(&fleet.nodes[0], &sink);
    for node in &fleet.nodes {
        let verify = || node.json(&["domain", "list"])[0]["verify"] == "callout";
        eventually("the domain at every node", SOON, verify);
    }
    let [first, second, third] = &fleet.nodes[..] else { panic!("three nodes") };
    let refused = "550 5.1.1 <Bob@ACME.test>... no such user here";
    assert_eq!(rcpt(first, "Bob@ACME.test"), refused);
    assert!(rcpt(first, "jane@acme.test").starts_with("250 "));
    assert!(rcpt(first, "postmaster@acme.test").starts_with("250 "), "a postmaster is known");
    for node in [second, third] {
        eventually("what was answered at every node", SOON, || {
            let check = |to| node.json(&["explain", "rcpt", to])["check"].clone();
            check("bob@acme.test") == "callout" && check("jane@acme.test") == "all"
        });
        assert_eq!(rcpt(node, "Bob@ACME.test"), refused);
        assert!(rcpt(node, "jane@acme.test").starts_with("250 "));
    }
    assert_eq!((times(&asked, "bob"), times(&asked, "jane")), (1, 1), "asked once");
    assert_eq!(times(&asked, "postmaster"), 0);
    let probes = || asked.lock().iter().filter(|l| l.ends_with("-nobody")).count();
    eventually("a name that nobody has", SOON, || probes() == 1);
    // The rejection does not list the recipient, and an operator can repeat the callout.
    assert_eq!(
        second.json(&["blacklist", "show", "bob@acme.test"])["rejections"],
        serde_json::json!([])
    );
    second.admin(&["blacklist", "remove", "bob@acme.test"]);
    eventually("a question", SOON, || {
        third.json(&["explain", "rcpt", "bob@acme.test"])["accepted"] == true
    });
    assert_eq!(rcpt(third, "Bob@ACME.test"), refused);
    assert_eq!(times(&asked, "bob"), 2);
    // Deliveries continue.
    let text = b"Subject: hello\r\n\r\nhello\r\n";
    assert_eq!(third.client().deliver("a@sender.test", &["jane@acme.test"], text).code, 250);
    sink.await_count(1, SOON);
    assert_eq!(sink.count(), 1, "questions are no messages");
    // A change of the domain discards the results of callouts.
    second.admin(&["domain", "set", "acme.test", "--verify", "off"]);
    for node in &fleet.nodes {
        eventually("no questions", SOON, || rcpt(node, "bob@acme.test").starts_with("250 "));
    }
}
