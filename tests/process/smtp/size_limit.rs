//! A domain has the size limit of its server.

use crate::support::node::Node;
use crate::support::sink::Sink;
use crate::support::{SOON, message};

#[test]
fn a_message_that_is_too_large_for_one_domain_is_rejected_only_for_that_one() {
    let (node, sink) = (Node::start(), Sink::start());
    node.serve("small.test", &sink.route());
    node.serve("large.test", &sink.route());
    node.admin(&["domain", "set", "small.test", "--message-size-max", "100KiB"]);
    let mut client = node.client();
    client.command("MAIL FROM:<a@sender.test> SIZE=200000");
    assert!(client.command("RCPT TO:<jane@small.test>").is(552, "5.3.4"));
    assert_eq!(client.command("RCPT TO:<jane@large.test>").code, 250);

    let replies = node.client().envelope("a@sender.test", &["joe@small.test", "joe@large.test"]);
    assert!(replies[2].is(452, "4.5.3"), "{replies:?}");
    let send = |to, bytes| node.client().deliver("a@sender.test", &[to], &message::text(1, bytes));
    assert!(send("joe@small.test", 102_000).is(552, "5.3.4"));
    assert_eq!(send("joe@small.test", 101_000).code, 250);
    assert!(sink.await_count(1, SOON)[0].text.len() <= 100 << 10, "also with our fields");
    assert_eq!(send("joe@large.test", 200_000).code, 250);
}
