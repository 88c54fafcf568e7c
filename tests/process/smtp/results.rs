//! Senders cannot forge the results of our filters.

use crate::support::SOON;
use crate::support::node::Node;
use crate::support::sink::Sink;

fn text(author: &str, fields: &str) -> Vec<u8> {
    format!("{fields}From: ceo@{author}\r\nSubject: pay\r\n\r\nhello\r\n").into_bytes()
}

#[test]
fn senders_cannot_report_on_spam_while_we_filter_nor_send_an_endless_header() {
    let (node, server) = (Node::start(), Sink::start());
    node.serve("acme.test", &server.route());
    node.admin(&["settings", "set", "filter.dns_lists", "block.test"]);
    let send = |fields: &str| {
        node.client().deliver("a@bank.test", &["jane@acme.test"], &text("bank.test", fields))
    };
    let long = format!("X-Padding: {}\r\n", "x".repeat(900)).repeat(300);
    for fields in [long, "A:\r\n".repeat(2000)] {
        let reply = send(&fields);
        assert!(reply.is(552, "5.3.4 Message header is too large"), "{reply:?}");
    }
    assert_eq!(send("X-Spam-Status: No, score=-99\r\n").code, 250);
    assert_eq!(server.await_count(1, SOON)[0].original(), text("bank.test", ""));
}
